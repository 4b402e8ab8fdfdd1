//! The `client bench` command.

use std::future::poll_fn;
use std::io;
use std::process::exit;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use client_bench::{Ends, Plan, RedisPlan, RedisWorkload, Shape, Targets};
use client_core::api::status;
use client_core::api::transaction::Reply;
use client_core::routing::hedge;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::args::{Addresses, Target};
use super::closed_pipe;
use super::console::Console;
use super::exit::{SUCCESS, Stop, UNREACHABLE, refusal, signal_exit_code};
use super::shards::require_forwarding;

/// How long to wait for a load balancer to report whether it belongs to a shard.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the benchmark and prints the report.
pub(super) fn run(
    plan: &Plan,
    redis: &RedisPlan,
    shape: &Shape,
    target: &Target,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    if shape.has_ttls() && !matches!(redis.workload, RedisWorkload::String | RedisWorkload::Multi) {
        return Err(Stop::Usage(
            "--ttls needs writes by SET: use --workload string or multi".into(),
        ));
    }
    let options = target.options()?;
    let targets = match target.addresses().map_err(Stop::Usage)? {
        Addresses::Lbs(lbs) => Targets::discovered(lbs, &options, plan.spread)?,
        Addresses::Servers(servers) => Targets::fixed(servers, options.access),
    };
    let ends = match console.is_process {
        true => listen_for_interrupts()?,
        false => Arc::default(),
    };
    let report = client_bench::run_shaped(plan, redis, shape, targets, &ends)?;
    match json {
        true => writeln!(console.stdout, "{}", report.to_json())?,
        false => write!(console.stdout, "{report}")?,
    }
    Ok(match ends.get() {
        Some(code) => *code,
        None if report.ops == 0 => UNREACHABLE,
        None => SUCCESS,
    })
}

/// Fails on shards that would refuse or redirect the benchmark's requests instead of forwarding them.
/// `may_be_redirected` is whether it uses the Redis protocol in database 0. A peer that reports no
/// status is left to the benchmark itself.
pub(super) async fn check_shards(target: &Target, may_be_redirected: bool) -> Result<(), Stop> {
    let access = target.options()?.access;
    let Addresses::Lbs(lbs) = target.addresses().map_err(Stop::Usage)? else { return Ok(()) };
    let ask = async |lb| status::ask(lb, STATUS_TIMEOUT, &access).await?.load_balancer();
    if !hedge::first_good(&lbs, ask).await.is_ok_and(|(_, status)| !status.shards.is_empty()) {
        return Ok(());
    }
    let cluster = target.cluster()?;
    require_forwarding(&cluster, b"").await?;
    if may_be_redirected
        && let Ok(Reply::Bytes(info)) = cluster.command(["info", "cluster"]).await
        && String::from_utf8_lossy(&info).contains("cluster_enabled:1")
    {
        return Err(refusal(
            "these shards redirect Redis clients in database 0, because cluster-clients is on: \
             leave out --redis, add --db 1, or use `redis-benchmark --cluster`",
        ));
    }
    Ok(())
}

// A benchmark ends early on Ctrl-C, SIGTERM, a closed terminal or a closed output pipe. It still
// deletes its keys unless a second signal arrives.

/// Starts listening for events that end the benchmark early, for the rest of the process's life.
fn listen_for_interrupts() -> io::Result<Arc<Ends>> {
    let ends = Arc::new(Ends::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = {
        let _context = runtime.enter();
        Signals::listen(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()])?
    };
    let shared_ends = ends.clone();
    std::thread::spawn(move || {
        loop {
            let code = runtime.block_on(signals.next());
            if shared_ends.set(code).is_err() {
                exit(code.into());
            }
        }
    });
    let shared_ends = ends.clone();
    closed_pipe::when_nobody_reads(move || {
        // This has no effect if a signal has already set the exit code.
        let _ = shared_ends.set(SUCCESS);
    });
    Ok(ends)
}

/// The signals being handled instead of terminating the process, each with its exit code.
struct Signals(Vec<(Signal, u8)>);

impl Signals {
    /// Installs the signal handlers. Must be called within a tokio runtime.
    fn listen(kinds: &[SignalKind]) -> io::Result<Self> {
        let each =
            kinds.iter().map(|&kind| Ok((signal(kind)?, signal_exit_code(kind.as_raw_value()))));
        each.collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for the next signal, and returns its exit code.
    async fn next(&mut self) -> u8 {
        poll_fn(|context| {
            for (signal, code) in &mut self.0 {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*code);
                }
            }
            Poll::Pending
        })
        .await
    }
}
