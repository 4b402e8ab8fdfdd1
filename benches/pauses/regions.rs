//! Measures a standby across a link with a 100 ms round trip and 1% loss: its replication lag, its
//! effect on clients, and the duration of a switchover and a recovery. Requires root and
//! `redis-cli`.

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::process::{client_program, finish};
use support::regions::{CUT, FAR, FIRST, Regions};

const STANDBY: usize = FIRST.end;

pub(crate) fn measure() {
    let Some(mut regions) = Regions::start(1) else { return };
    let (load, mut lags) = under_load(&regions, 10_000, 20, || {
        let sample = |_| {
            thread::sleep(Duration::from_millis(300));
            regions.server(0, STANDBY)["standby_lag"]["ms"].as_u64()
        };
        Vec::from_iter((0..50).filter_map(sample))
    });
    lags.sort_unstable();
    println!("the standby follows: {load}");
    println!(
        "its lag in {} samples: median {} ms, longest {} ms",
        lags.len(),
        lags[lags.len() / 2],
        lags[lags.len() - 1]
    );
    regions.connect(CUT);
    println!("the standby is cut off: {}", under_load(&regions, 10_000, 20, || ()).0);
    regions.connect(FAR);
    println!("it catches up in {:.1?}", timed(|| regions.await_in_sync(0, STANDBY)));
    fill(&regions);
    regions.connect(CUT);
    regions.running.retain(|host, _| *host == STANDBY);
    let stop = timed(|| regions.running.remove(&STANDBY).unwrap().stop(Signal::SIGTERM));
    let recover = timed(|| drop(regions.recover(STANDBY).expect(0)));
    let start = timed(|| {
        regions.start_host(STANDBY);
        regions.running[&STANDBY].wait_until_ready();
        assert_eq!(regions.redis(STANDBY, "set recovered yes"), "OK\n");
    });
    println!(
        "the stop takes {stop:.1?}, recover {recover:.1?}, the start and a write {start:.1?}, with {} keys",
        regions.redis(STANDBY, "dbsize").trim()
    );
    drop(regions);

    let Some(regions) = Regions::start(0) else { return };
    println!("without a standby: {}", under_load(&regions, 10_000, 20, || ()).0);
    drop(regions);

    let Some(regions) = Regions::start(3) else { return };
    fill(&regions);
    let (load, took) = under_load(&regions, 100, 10, || {
        thread::sleep(Duration::from_secs(2));
        timed(|| drop(regions.switch_over(regions.second.clone()).expect(0)))
    });
    println!("a switchover takes {took:.1?}: {load}");
}

/// Writes a million keys, and waits until the standbys have them.
fn fill(regions: &Regions) {
    let line = format!(
        "bench --redis --server {}:6379 --op set -d 100 --prefill --keys 1000000 -n 1 --keep",
        regions.ip(0)
    );
    let took = timed(|| {
        finish(&mut regions.command(0, client_program(), &line)).expect(0);
        regions.second.clone().for_each(|standby| regions.await_in_sync(0, standby));
    });
    println!("a million keys reach the second region in {took:.1?}");
}

fn timed(work: impl FnOnce()) -> Duration {
    let began = Instant::now();
    work();
    began.elapsed()
}

/// Does `work` while clients in the first region write. Also returns what they have seen.
fn under_load<T>(
    regions: &Regions,
    rate: u32,
    seconds: u32,
    work: impl FnOnce() -> T,
) -> (String, T) {
    let line = format!(
        "bench --redis --server {}:6379 --op set -c 50 -d 100 --rate {rate} --duration {seconds}s --keep --keys 100000 --json",
        regions.ip(0)
    );
    let mut bench = regions.command(0, client_program(), &line);
    let load = thread::spawn(move || finish(&mut bench).expect(0).out);
    let done = work();
    let results: Value = serde_json::from_str(&load.join().unwrap()).unwrap();
    let seen = format!(
        "{:.0} writes a second, median {} us, p99 {} us, longest pause {:.0} ms, errors {}",
        results["ops_per_s"].as_f64().unwrap(),
        results["latency_us"]["p50"],
        results["latency_us"]["p99"],
        results["longest_pause_ms"].as_f64().unwrap(),
        results["errors"]
    );
    (seen, done)
}
