//! Measures the memory, the processor time and the disk space that a process uses.

pub mod cgroup;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::TimeValLike as _;

/// The memory that the system has given to this process; 0 if the system does not say.
pub fn resident_bytes() -> u64 {
    size_in("/proc/self/status", "VmRSS:").unwrap_or(0)
}

/// The memory that this process may use: that of its machine, or less by its cgroup.
pub fn usable_bytes() -> Option<u64> {
    size_in("/proc/meminfo", "MemTotal:").into_iter().chain(cgroup::limit_bytes()).min()
}

/// The bytes in a line like `VmRSS: 12 kB`.
fn size_in(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// The time that processors have spent on this process: in the program, and in the system for it.
pub fn processor_times() -> (Duration, Duration) {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Default::default() };
    let times = [usage.user_time(), usage.system_time()];
    times.map(|time| Duration::from_micros(time.num_microseconds() as u64)).into()
}

/// How often this thread has got a processor so far, and for how long it had to wait for one in all.
/// Zero if the system does not say.
pub fn waits_for_processor() -> (u64, Duration) {
    // The processor time, the time in the queue for a processor, and the number of runs.
    let times = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let mut fields = times.split_whitespace().skip(1).map_while(|field| field.parse().ok());
    let waited = Duration::from_nanos(fields.next().unwrap_or(0));
    (fields.next().unwrap_or(0), waited)
}

/// The room for ordinary users on the disk of `path`. Some file systems report no size at all.
#[allow(clippy::useless_conversion, reason = "the types differ between systems")]
pub fn free_bytes(path: &Path) -> Option<u64> {
    let disk = statvfs(path).ok().filter(|disk| disk.blocks() > 0)?;
    Some(u64::from(disk.blocks_available()).saturating_mul(u64::from(disk.fragment_size())))
}

/// The space that a file uses, or a folder with its content. Files that come or go meanwhile may be
/// missing.
pub fn disk_bytes(path: &Path) -> u64 {
    let Ok(found) = fs::symlink_metadata(path) else { return 0 };
    let entries = found.is_dir().then(|| fs::read_dir(path).ok()).flatten();
    let inside: u64 =
        entries.into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum();
    // These blocks have 512 bytes, whatever the block size of the disk is.
    found.blocks() * 512 + inside
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_files_are_measured() {
        assert!(resident_bytes() > 1 << 20, "{}", resident_bytes());
        assert!(usable_bytes() > Some(resident_bytes()));
        let (user, system) = processor_times();
        assert!(user + system > Duration::ZERO);
        let is_counted = Path::new("/proc/thread-self/schedstat").exists();
        assert_eq!(waits_for_processor().0 > 0, is_counted);
        let dir = tempfile::tempdir().unwrap();
        let empty = disk_bytes(dir.path());
        fs::create_dir(dir.path().join("log-file")).unwrap();
        fs::write(dir.path().join("log-file/segment"), vec![1; 1 << 20]).unwrap();
        assert!(disk_bytes(dir.path()) >= empty + (1 << 20));
        assert_eq!(disk_bytes(&dir.path().join("nothing")), 0);
    }
}
