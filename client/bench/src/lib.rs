//! A load generator for servers that speak the memcached text protocol. It also supports enough of
//! the Redis protocol (`redis.rs`) to put the same load on Redis and on this store.
//!
//! Because the generator shares the machine with the servers that it measures, it runs on one
//! thread and needs only one write and one read per round trip. The report includes the generator's
//! own CPU time per request (`client_cpu_us_per_op`), so you can tell when the client is the
//! bottleneck.
//!
//! In **closed-loop** mode, the default, a connection sends its next requests after the replies to
//! the previous ones arrive. A server stall therefore also pauses the load, and the percentiles
//! omit the requests that would have arrived in the meantime (coordinated omission). Use this mode
//! to find the maximum throughput and to compare systems at equal concurrency.
//!
//! In **open-loop** mode (`--rate`), requests are due at fixed times regardless of the server, and
//! latency is measured from the time at which a request was due. Use this mode to measure the
//! latency that users would see, including stalls.
//!
//! With `--pipeline N`, a connection sends N requests in one write and waits for all N replies.
//!
//! If a connection is lost, the generator asks the load balancer for the leader and reconnects. The
//! lookup takes at most 200 ms, during which all load is paused. Requests that got no reply count
//! as errors and are not retried.
//!
//! The benchmark uses its own keys (`workload.rs`). Unless asked to keep them, it deletes them at
//! the end, even after an interruption.

mod load;
mod message;
mod options;
pub mod progress;
mod redis;
mod report;
mod scanner;
mod shape;
mod socket;
mod targets;
#[cfg(test)]
mod tests;
mod workload;

use std::time::{Duration, Instant};

use client_core::error::Error;
use load::Load;
use progress::bar;
use targets::local_error;
use workload::{Keys, Workload};

pub use load::{Ends, Stopwatch};
pub use options::{Operation, Plan, RedisPlan, RedisWorkload};
pub use report::{Latency, Results, Tally};
pub use shape::{Sampler, Shape, ValueKind};
pub use targets::Targets;

/// The maximum pipeline depth for prefilling and deleting keys.
const PREFILL_PIPELINE: usize = 64;

/// Cleanup gives up if no key could be deleted for this long. In unit tests, the timeout only
/// guards against a hang.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 5 });

/// The pause between two attempts to delete the remaining keys.
const CLEAN_UP_PAUSE: Duration = Duration::from_millis(50);

/// Runs `plan` against `targets`. This prefills the keys, warms up, measures, and then deletes the
/// keys unless the plan keeps them. If `ends` is set during the run, the report covers the results
/// up to that point.
pub fn run(plan: &Plan, targets: Targets, ends: &Ends) -> Result<Results, Error> {
    run_with(plan, &RedisPlan::default(), targets, ends)
}

/// Like [`run`], but with the additional options in `redis`, which apply if the plan uses the Redis
/// protocol.
pub fn run_with(
    plan: &Plan,
    redis: &RedisPlan,
    targets: Targets,
    ends: &Ends,
) -> Result<Results, Error> {
    run_shaped(plan, redis, &Shape::default(), targets, ends)
}

/// Like [`run_with`], but with skewed keys and mixed values as described by `shape`. The report
/// shows the mean value size.
pub fn run_shaped(
    plan: &Plan,
    redis: &RedisPlan,
    shape: &Shape,
    mut targets: Targets,
    ends: &Ends,
) -> Result<Results, Error> {
    targets.redis = plan.redis.then_some(*redis);
    let mut keys = Keys::new(plan.seed, plan.keys as u32);
    let measured = fill_and_measure(plan, shape, &mut targets, &mut keys, ends);
    if !plan.keep {
        clean_up(plan, &mut targets, &mut keys);
    }
    let op = targets.redis.unwrap_or_default().workload.name(plan.op);
    let value_size = shape.mean_value_size(plan);
    measured.map(|report| Results { op, value_size, keys_left: keys.remaining(), ..report })
}

fn fill_and_measure(
    plan: &Plan,
    shape: &Shape,
    targets: &mut Targets,
    keys: &mut Keys,
    ends: &Ends,
) -> Result<Results, Error> {
    let redis = targets.redis;
    if plan.is_filled() {
        let prefill = Plan {
            op: Operation::Set,
            pipeline: PREFILL_PIPELINE.min(1 + plan.keys as usize / plan.connections),
            requests: Some(plan.keys),
            warmup: None,
            rate: None,
            sequential: true,
            label: "prefill",
            ..plan.clone()
        };
        let report = measure(&prefill, targets, Workload::new(&prefill, shape, redis, keys), ends)?;
        if report.sets < plan.keys && ends.get().is_none() {
            let errors: Vec<&String> = report.errors.keys().collect();
            return Err(Error::ServerError(format!(
                "only {} of {} keys could be set before the measurement: {errors:?}; check \
                     the server, lower --keys, or skip this step with --no-prefill",
                report.sets, plan.keys
            )));
        }
    }
    measure(plan, targets, Workload::new(plan, shape, redis, keys), ends)
}

/// Deletes the benchmark's keys. The load generator does not retry requests lost in a failover, so
/// this repeats the deletion until no keys remain or it stops making progress.
fn clean_up(plan: &Plan, targets: &mut Targets, keys: &mut Keys) {
    let mut left = keys.remaining();
    let mut since = Instant::now();
    while left > 0 && since.elapsed() < CLEAN_UP_TIMEOUT {
        let deletes = Plan {
            pipeline: PREFILL_PIPELINE.min(1 + left as usize / plan.connections),
            requests: Some(left),
            warmup: None,
            rate: None,
            label: "delete",
            ..plan.clone()
        };
        let workload = Workload::clean_up(&deletes, targets.redis, keys);
        let deleted = measure(&deletes, targets, workload, &Ends::new());
        if keys.remaining() < left {
            (left, since) = (keys.remaining(), Instant::now());
        }
        if deleted.is_err() || left > 0 {
            std::thread::sleep(CLEAN_UP_PAUSE);
            targets.refresh();
        }
    }
}

fn measure(
    plan: &Plan,
    targets: &mut Targets,
    workload: Workload<'_>,
    ends: &Ends,
) -> Result<Results, Error> {
    let millis = (plan.warmup() + plan.duration).as_millis() as u64;
    let progress = bar(plan.label, Some(plan.requests.unwrap_or(millis)));
    let load = Load::new(plan, targets, workload, ends)?;
    let result = load.run(&progress);
    progress.finish_and_clear();
    let measured = result.map_err(|error| local_error(&error))?;
    Ok(Results::new(plan, targets.format_servers(), &measured))
}
