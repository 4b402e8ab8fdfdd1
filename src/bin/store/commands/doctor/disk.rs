//! Measures the disk's sync latency, which matters because each write waits for a sync on a
//! majority of the servers.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::os::files::{Disk, FileSystem as _};
use host::data_dir::DataDir;
use host::output::table::micros;

use super::directory::nearest_existing_dir;
use super::{Finding, LocalNode, min_election_timeout};

/// How long the measurement runs.
const DURATION: Duration = Duration::from_secs(1);

/// The name of the test file. Like the log, it is preallocated before the measured writes.
const FILE: &str = "disk-speed.tmp";
const FILE_BYTES: u64 = 1 << 20;
const WRITE_BYTES: u64 = 4096;

/// The sync latency that is reported as a problem. A leader whose log writes take this long on
/// average hands over leadership.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// The sync latency that is reported as a hint. Most disks are faster, and clients notice anything
/// slower.
const MODERATE_SYNC: Duration = Duration::from_millis(5);

/// Measures the disk that holds the data directory for one second.
pub(super) fn check(data_dir: &DataDir, nodes: &[LocalNode]) -> Finding {
    let place = nearest_existing_dir(data_dir.dir());
    match measure(place, DURATION) {
        Ok(times) => grade_latencies(&Latencies::from_samples(times), min_election_timeout(nodes)),
        Err(error) => Finding::problem(
            "disk",
            format!("cannot write and sync a file in {}: {error}", place.display()),
            "no server can keep its log there: repair the disk, or choose another with --dir",
        ),
    }
}

/// A guard that deletes the file when it is dropped.
struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // A concurrent `store doctor` may already have removed the file.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Writes and syncs small blocks for `duration`, and returns the latency of each.
fn measure(dir: &Path, duration: Duration) -> io::Result<Vec<Duration>> {
    let path = RemoveOnDrop(dir.join(FILE));
    let file: File = Disk::create(&path.0)?;
    file.write_all_at(&vec![0; FILE_BYTES as usize], 0)?;
    file.sync_all()?;
    let began = Instant::now();
    let mut times = Vec::new();
    for offset in (0..FILE_BYTES).step_by(WRITE_BYTES as usize).cycle() {
        let start = Instant::now();
        file.write_all_at(&[1; WRITE_BYTES as usize], offset)?;
        file.sync_data()?;
        times.push(start.elapsed());
        if began.elapsed() >= duration {
            break;
        }
    }
    Ok(times)
}

/// The distribution of the measured times.
#[derive(Clone, Copy, Debug)]
struct Latencies {
    count: usize,
    median: Duration,
    p99: Duration,
    max: Duration,
}

impl Latencies {
    /// Computes the distribution of `times`, which must not be empty.
    fn from_samples(mut times: Vec<Duration>) -> Latencies {
        times.sort_unstable();
        let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
        Latencies { count: times.len(), median: at(50), p99: at(99), max: at(100) }
    }
}

/// Grades the measured sync latencies against fixed thresholds and the election timeout.
fn grade_latencies(times: &Latencies, election_timeout: Duration) -> Finding {
    const ABOUT: &str = "disk";
    let shown = |time: Duration| micros(time.as_micros().max(1) as u64).unwrap_or_default();
    let Latencies { count, median, p99, max } = *times;
    let what = format!(
        "a sync takes {}, 99 of 100 take up to {}, the longest {} ({count} measured)",
        shown(median),
        shown(p99),
        shown(max)
    );
    let advice = "find out what else uses the disk, or choose a faster one";
    if median >= SLOW_SYNC {
        let slow = shown(SLOW_SYNC);
        let what = format!("{what}: a leader transfers leadership if its disk takes {slow}");
        return Finding::problem(ABOUT, what, advice);
    }
    // An election needs two syncs in sequence, because the candidate and the voter each persist the
    // vote.
    if 2 * p99 >= election_timeout {
        let timeout = shown(election_timeout);
        return Finding::problem(
            ABOUT,
            format!("{what}: an election needs two consecutive syncs within {timeout}"),
            format!("{advice}; or set a longer --election-timeout"),
        );
    }
    if median >= MODERATE_SYNC {
        let what = format!("{what}: each write waits for a sync");
        return Finding::hint(ABOUT, what, advice);
    }
    Finding::ok(ABOUT, what)
}

#[cfg(test)]
mod tests {
    use super::super::Grade;
    use super::*;

    fn judged(times: &[u64]) -> Finding {
        let times = times.iter().copied().map(Duration::from_millis).collect();
        grade_latencies(&Latencies::from_samples(times), Duration::from_millis(200))
    }

    #[test]
    fn sync_latency_is_graded_against_election_and_handover_limits() {
        assert_eq!(judged(&[1, 2, 3]).state, Grade::Ok);
        assert_eq!(judged(&[10, 10, 12]).state, Grade::Hint);
        let uneven = judged(&[1, 1, 1, 100]);
        assert_eq!(uneven.state, Grade::Problem);
        assert!(uneven.what.contains("200ms"), "{uneven:?}");
        let slow = judged(&[50, 60, 60]);
        assert!(
            slow.state == Grade::Problem && slow.what.contains("transfers leadership"),
            "{slow:?}"
        );
    }

    #[test]
    fn measure_removes_its_test_file() {
        let temp = tempfile::tempdir().unwrap();
        assert!(!measure(temp.path(), Duration::ZERO).unwrap().is_empty());
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
        assert!(measure(&temp.path().join("nowhere"), Duration::ZERO).is_err());
    }
}
