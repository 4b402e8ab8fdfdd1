//! Measures the latency that clients of a healthy server see when another server becomes slow.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use support::load::Load;
use support::memcached::Connection;
use support::pulse::Pulse;

/// The columns of [`row`]. The last four are 99th percentiles. All times are in ms.
pub(crate) const COLUMNS: &str =
    "new leaders | the first after | before | 1st second | 2nd second | from 1 s on |";

const SECOND: Duration = Duration::from_secs(1);

/// One trial, by [`COLUMNS`].
pub(crate) type Figures = [f64; 6];

/// Five clients write at `healthy`, before and after `begin`. What it returns is kept until the end.
pub(crate) fn around<T>(healthy: SocketAddr, begin: impl FnOnce() -> T) -> Figures {
    let pulse = Pulse::start(vec![healthy]);
    let load = Load::at(healthy, 4, "load");
    let mut server = Connection::open(healthy).unwrap();
    let mut leader = || server.stats().unwrap().remove("raft_leader").filter(|id| id != "0");
    sleep(4 * SECOND);
    let mut known = leader();
    let mut changes = Vec::new();
    let onset = Instant::now();
    let _slow = begin();
    while onset.elapsed() < 5 * SECOND {
        sleep(SECOND / 50);
        let now = leader();
        if now.is_some() && now != known {
            known = now;
            changes.push(onset.elapsed());
        }
    }
    load.finish();
    let beats = pulse.finish();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let p99 =
        |from: Instant, seconds: u32| ms(beats.slowest_hundredth(from, from + seconds * SECOND));
    [
        changes.len() as f64,
        changes.first().map_or(0.0, |first| ms(*first)),
        p99(onset - 3 * SECOND, 3),
        p99(onset, 1),
        p99(onset + SECOND, 1),
        p99(onset + SECOND, 4),
    ]
}

/// Prints a row with the medians of three trials.
pub(crate) fn row(slow: &str, how: &str, mut trial: impl FnMut() -> Figures) {
    let trials = [(); 3].map(|()| trial());
    print!("| {slow} | {how} |");
    for column in 0..trials[0].len() {
        let mut values = trials.map(|figures| figures[column]);
        values.sort_by(f64::total_cmp);
        print!(" {:.0} |", values[1]);
    }
    println!();
}
