//! Options of `client bench`.

use std::time::Duration;

use base::input;
use base::input::expiry::Expiry;
use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum, value_parser};
use model::limits::DEFAULT_MAX_VALUE_BYTES;

/// Limits on what the single load-generating thread is asked to handle.
const MAX_CONNECTIONS: u64 = 10_000;
const MAX_PIPELINE: u64 = 10_000;
/// Key numbers have 8 digits.
const MAX_KEYS: u64 = 100_000_000;
const MAX_VALUE_BYTES: u64 = 16 * DEFAULT_MAX_VALUE_BYTES as u64;

/// The kind of requests that a benchmark sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Operation {
    /// Sets of random keys.
    Set,
    /// Gets of random keys, one per request.
    Get,
    /// A mix of gets and sets in the configured ratio.
    Mix,
}

/// The parameters of a benchmark, as given to `client bench`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  client bench                                   sets over 50 connections for 10 s
  client bench --op get --connections 100
  client bench --op mix --ratio 0.9              nine gets for each set
  client bench --op mix --zipf 1.2 --ttls 1h:3,1d:1    hot keys, and mixed TTLs
  client bench --op set --rate 20000             fixed rate: latency as users see it
  client bench --server 127.0.0.1:11211 --json   measures a memcached
  client bench --redis --workload multi          transactions of two writes
  client bench --redis --workload script --keys 1    a script on one hot key

The benchmark uses its own keys, and deletes them at the end, even after Ctrl-C.

Without --rate, each connection waits for its answers. So a stall of the server also stops the load,
and the percentiles look better than users would see (coordinated omission). With --rate, latency
counts from the time at which a request was due.")]
pub struct Plan {
    /// Requests to send: `set`, `get`, or `mix` for both
    #[arg(long, value_enum, ignore_case = true, default_value_t = Operation::Set, hide_possible_values = true)]
    pub op: Operation,
    /// Fraction of requests that are gets with `--op mix`, from 0 to 1
    #[arg(long, default_value_t = 0.9, value_parser = float_in_range(0.0, 1.0), value_name = "SHARE")]
    pub ratio: f64,
    /// Number of connections
    #[arg(long, short = 'c', default_value_t = 50, value_parser = count(1, MAX_CONNECTIONS), value_name = "N")]
    pub connections: usize,
    /// Number of requests that each connection sends at once
    #[arg(long, short = 'p', default_value_t = 1, value_parser = count(1, MAX_PIPELINE), value_name = "N")]
    pub pipeline: usize,
    /// Size of each value, e.g. 100 or 4k
    #[arg(long, short = 'd', default_value_t = 100, value_parser = value_size, value_name = "SIZE")]
    pub value_size: usize,
    /// Number of distinct keys; each request picks one at random
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=MAX_KEYS), value_name = "N")]
    pub keys: u64,
    /// When the values expire: seconds, a time like 1h or 90d, a Unix time or a date; 0: never
    #[arg(long, default_value_t = 0, value_parser = exptime, value_name = "TIME")]
    pub exptime: u64,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = input::positive_duration, value_name = "TIME")]
    pub duration: Duration,
    /// Number of requests to measure, instead of a duration
    #[arg(long, short = 'n', conflicts_with = "duration", value_parser = value_parser!(u64).range(1..), value_name = "N")]
    pub requests: Option<u64>,
    /// How long to run the load before measuring [default: 1s, or none with --requests]
    #[arg(long, value_parser = input::positive_duration, value_name = "TIME")]
    pub warmup: Option<Duration>,
    /// Send this many requests per second instead of as many as possible
    #[arg(long, value_parser = float_in_range(0.1, 1e7), value_name = "N")]
    pub rate: Option<f64>,
    /// Set every key before measuring; this is the default if the load includes gets
    #[arg(long)]
    pub prefill: bool,
    /// Do not set the keys before measuring
    #[arg(long, conflicts_with = "prefill")]
    pub no_prefill: bool,
    /// Connect to all servers, not only to the leader
    #[arg(long)]
    pub spread: bool,
    /// Random seed, which is also part of the key names. Use different seeds for concurrent runs
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
    /// Keep the keys at the end, e.g. for another run with --no-prefill
    #[arg(long)]
    pub keep: bool,
    /// Use the Redis protocol, with either this store or a Redis server
    #[arg(long, conflicts_with = "exptime")]
    pub redis: bool,
    /// Whether to use the keys in order instead of at random.
    #[arg(skip)]
    pub sequential: bool,
    /// The label shown next to the progress bar.
    #[arg(skip = "bench")]
    pub label: &'static str,
}

/// Additional options for a benchmark that uses the Redis protocol.
#[derive(Args, Clone, Copy, Default, Debug)]
#[non_exhaustive]
pub struct RedisPlan {
    /// With --redis, the commands that make up a write
    #[arg(long, value_enum, ignore_case = true, default_value_t, requires = "redis")]
    pub workload: RedisWorkload,
    /// With --redis, the database to use
    #[arg(long, default_value_t = 0, value_name = "N", requires = "redis")]
    pub db: u8,
    /// With --redis, send `WAITAOF 1 1 0` with each write, to wait until it is on two disks
    #[arg(long, requires = "redis")]
    pub waitaof: bool,
    /// Send WAITAOF only after the write's reply arrives. Valkey needs this with few connections
    #[arg(long, requires = "waitaof", conflicts_with = "pipeline")]
    pub waitaof_after_reply: bool,
}

impl RedisPlan {
    /// Returns whether `WAITAOF` takes a separate round trip. It does not in a pipeline, such as
    /// during the prefill.
    pub(super) fn waits_after_reply(&self, plan: &Plan) -> bool {
        self.waitaof && self.waitaof_after_reply && plan.pipeline == 1
    }
}

/// The write commands of a Redis benchmark. Reads use `GET`, or `HGET` in the hash workload.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, ValueEnum)]
#[non_exhaustive]
pub enum RedisWorkload {
    /// SET
    #[default]
    String,
    /// HSET of one field
    Hash,
    /// INCR
    Incr,
    /// MULTI, two SETs and EXEC
    Multi,
    /// EVALSHA of a rate limiter
    Script,
}

impl RedisWorkload {
    /// Returns the name of these requests in the report.
    pub(super) fn name(self, operation: Operation) -> &'static str {
        match (self, operation) {
            (RedisWorkload::Hash, Operation::Get) => "hget",
            (RedisWorkload::String, _) | (_, Operation::Get | Operation::Mix) => operation.name(),
            (RedisWorkload::Hash, Operation::Set) => "hset",
            (RedisWorkload::Incr, Operation::Set) => "incr",
            (RedisWorkload::Multi, Operation::Set) => "multi",
            (RedisWorkload::Script, Operation::Set) => "script",
        }
    }
}

impl Operation {
    /// Returns the name used on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Operation::Set => "set",
            Operation::Get => "get",
            Operation::Mix => "mix",
        }
    }
}

impl Plan {
    /// Returns how long the load runs before measuring starts.
    pub fn warmup(&self) -> Duration {
        let default = if self.requests.is_some() { 0 } else { 1 };
        self.warmup.unwrap_or(Duration::from_secs(default))
    }

    /// Returns whether every key is set before measuring starts.
    pub fn is_filled(&self) -> bool {
        !self.no_prefill && (self.prefill || self.op != Operation::Set)
    }
}

fn count(min: u64, max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min..=max)
}

fn value_size(text: &str) -> Result<usize, String> {
    match input::size(text)? {
        bytes @ ..=MAX_VALUE_BYTES => Ok(bytes as usize),
        _ => Err(format!("it must be at most {}", input::format_exact_size(MAX_VALUE_BYTES))),
    }
}

fn exptime(text: &str) -> Result<u64, String> {
    Expiry::parse(text)?.exptime.try_into().map_err(|_| "that time has passed".to_owned())
}

/// Returns a parser for numbers within these inclusive bounds.
pub(super) fn float_in_range(min: f64, max: f64) -> impl Fn(&str) -> Result<f64, String> + Clone {
    move |text| {
        let number = text.parse().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("it must be between {min} and {max}"))
    }
}
