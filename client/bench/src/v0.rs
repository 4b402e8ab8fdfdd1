//! The load generator's options and report as they were in release b67f1a9, kept for compatibility.

#![expect(deprecated, reason = "this file provides them")]

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use serde::Serialize;

use super::options::{self, Operation};
use super::report::{Results, Tally};
use crate::progress::bar;

/// The condition that ends a benchmark run.
#[deprecated(note = "use `duration` and `requests` of `bench::Plan`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The run ends after this time, not counting the warm-up.
    Duration(Duration),
    /// The run ends after this many requests.
    Requests(u64),
}

/// The command-line options of a benchmark.
#[deprecated(note = "use `bench::Plan`")]
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    /// Requests to send
    #[arg(long, value_enum, default_value_t = Operation::Set)]
    pub op: Operation,
    /// Fraction of requests that are gets with `--op mix`, from 0 to 1
    #[arg(long, default_value_t = 0.9)]
    pub ratio: f64,
    /// Number of connections
    #[arg(long, short = 'c', default_value_t = 50)]
    pub connections: usize,
    /// Number of requests that each connection sends at once
    #[arg(long, short = 'p', default_value_t = 1)]
    pub pipeline: usize,
    /// Bytes per value
    #[arg(long, short = 'd', default_value_t = 100)]
    pub value_size: usize,
    /// Number of distinct keys; each request picks one at random
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = time, value_name = "TIME")]
    pub duration: Duration,
    /// Number of requests to measure, instead of a duration
    #[arg(long, short = 'n', conflicts_with = "duration")]
    pub requests: Option<u64>,
    /// How long to run the load before measuring [default: 1s, or none with --requests]
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub warmup: Option<Duration>,
    /// Send this many requests per second instead of as many as possible
    #[arg(long)]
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
    /// Seed for random keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Write the result as JSON to FILE, or with `-` to standard output instead of the text report
    #[arg(long, value_name = "FILE")]
    pub json: Option<String>,
}

/// The parameters of a benchmark. Its keys remain in the store afterward.
#[deprecated(note = "use `bench::Plan`")]
#[derive(Clone, Debug)]
pub struct Plan {
    /// The requests to send.
    pub operation: Operation,
    /// The fraction of requests that are gets in a mixed load.
    pub ratio: f64,
    /// The number of connections, at least 1.
    pub connections: usize,
    /// The number of requests that each connection sends at once, at least 1.
    pub pipeline: usize,
    /// The size of each value in bytes.
    pub value_size: usize,
    /// The number of keys.
    pub keys: u64,
    /// The condition that ends the run.
    pub limit: Limit,
    /// How long the load runs before measuring starts.
    pub warmup: Duration,
    /// The fixed rate in requests per second, or `None` to send as many as possible.
    pub rate: Option<f64>,
    /// Whether every key is set before measuring starts.
    pub prefill: bool,
    /// Whether the keys are used in order instead of at random.
    pub sequential: bool,
    /// The seed for random keys.
    pub seed: u64,
    /// The label shown next to the progress bar.
    pub label: &'static str,
}

impl BenchArgs {
    /// Validates the options and converts them to a plan.
    ///
    /// # Errors
    /// Fails if an option is out of range.
    pub fn plan(&self) -> Result<Plan, String> {
        let max_bytes = 16 * DEFAULT_MAX_VALUE_BYTES;
        for (option, value, min, max) in [
            ("connections", self.connections as f64, 1.0, 1e4),
            ("pipeline", self.pipeline as f64, 1.0, 1e4),
            ("keys", self.keys as f64, 1.0, 1e8),
            ("value-size", self.value_size as f64, 0.0, max_bytes as f64),
            ("ratio", self.ratio, 0.0, 1.0),
            ("rate", self.rate.unwrap_or(1.0), 0.1, 1e7),
            ("requests", self.requests.unwrap_or(1) as f64, 1.0, u64::MAX as f64),
        ] {
            if !(min..=max).contains(&value) {
                return Err(format!("--{option} must be between {min} and {max}, not {value}"));
            }
        }
        let warmup = Duration::from_secs(self.requests.is_none().into());
        Ok(Plan {
            operation: self.op,
            ratio: self.ratio,
            connections: self.connections,
            pipeline: self.pipeline,
            value_size: self.value_size,
            keys: self.keys,
            limit: self.requests.map_or(Limit::Duration(self.duration), Limit::Requests),
            warmup: self.warmup.unwrap_or(warmup),
            rate: self.rate,
            prefill: !self.no_prefill && (self.prefill || self.op != Operation::Set),
            sequential: false,
            seed: self.seed,
            label: self.op.name(),
        })
    }
}

impl From<&Plan> for options::Plan {
    fn from(plan: &Plan) -> Self {
        let (duration, requests) = match plan.limit {
            Limit::Duration(duration) => (duration, None),
            Limit::Requests(requests) => (Duration::ZERO, Some(requests)),
        };
        options::Plan {
            op: plan.operation,
            ratio: plan.ratio,
            connections: plan.connections,
            pipeline: plan.pipeline,
            value_size: plan.value_size,
            keys: plan.keys,
            exptime: 0,
            duration,
            requests,
            warmup: Some(plan.warmup),
            rate: plan.rate,
            prefill: plan.prefill,
            no_prefill: !plan.prefill,
            spread: false,
            seed: plan.seed,
            keep: true,
            redis: false,
            sequential: plan.sequential,
            label: plan.label,
        }
    }
}

/// The results of a benchmark run. This type dereferences to [`Results`].
#[deprecated(note = "use `bench::Results`")]
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Report(#[doc(hidden)] pub Results);

impl Report {
    /// Builds the report from `tally`.
    pub fn new(plan: &Plan, server: String, tally: &Tally) -> Self {
        Report(Results::new(&plan.into(), server, tally))
    }
}

impl Deref for Report {
    type Target = Results;

    fn deref(&self) -> &Results {
        &self.0
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A progress bar that is drawn on standard error if that is a terminal.
#[deprecated(note = "use `transfer::Progress`")]
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    limit: Limit,
    warmup: Duration,
}

impl Progress {
    /// Creates a bar that is full when `limit` is reached.
    pub fn new(label: &'static str, limit: &Limit, warmup: Duration) -> Self {
        let length = match *limit {
            Limit::Requests(requests) => requests,
            Limit::Duration(duration) => (duration + warmup).as_millis() as u64,
        };
        Progress { bar: bar(label, Some(length)), limit: *limit, warmup }
    }

    /// Updates the bar with the elapsed time, the number of completed requests and the current
    /// rate.
    pub fn show(&self, elapsed: Duration, done: u64, per_second: f64) {
        let warming = if elapsed < self.warmup { ", warming up" } else { "" };
        self.bar.set_message(format!("{per_second:.0} ops/s{warming}"));
        self.bar.set_position(match self.limit {
            Limit::Requests(_) => done,
            Limit::Duration(_) => elapsed.as_millis() as u64,
        });
    }

    /// Clears the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// Parses a duration as release b67f1a9 did: a decimal number with a unit, or a number of seconds
/// without one.
pub fn time(text: &str) -> Result<Duration, String> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let seconds = number.parse::<f64>().ok().and_then(|number| match unit {
        "ms" => Some(number / 1000.0),
        "s" | "" => Some(number),
        "m" => Some(number * 60.0),
        "h" => Some(number * 3600.0),
        _ => None,
    });
    let seconds = seconds.filter(|seconds| (0.001..=7.0 * 86_400.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| {
        format!("`{text}` is not a time from 1ms to a week: write it like 500ms, 5s or 1m")
    })
}
