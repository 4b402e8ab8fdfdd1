//! Measures the memory, the processor time and the disk space that a process uses.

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
    size_in("/proc/meminfo", "MemTotal:").into_iter().chain(cgroup_limit_bytes()).min()
}

/// The bytes in a line like `VmRSS: 12 kB`.
fn size_in(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// The time that processors have spent on this process: in the program, and in the system for it.
pub fn processor_times() -> (Duration, Duration) {
    times_of(UsageWho::RUSAGE_SELF)
}

/// The same for its child processes that have ended.
pub fn children_times() -> (Duration, Duration) {
    times_of(UsageWho::RUSAGE_CHILDREN)
}

/// The same for its first thread. Zero if the system does not say.
pub fn main_thread_times() -> (Duration, Duration) {
    let path = format!("/proc/self/task/{}/stat", std::process::id());
    let stat = fs::read_to_string(path).unwrap_or_default();
    // Fields 14 and 15 count hundredths of a second. Field 2 is a name in parentheses.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    let mut next = || fields.next().and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    [next(), next()].map(|hundredths| Duration::from_millis(10 * hundredths)).into()
}

fn times_of(who: UsageWho) -> (Duration, Duration) {
    let Ok(usage) = getrusage(who) else { return Default::default() };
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

// The memory limit of this process's cgroup, in version 1 and 2.

/// Version 1 says "no limit" by a number near 2⁶³.
const NO_LIMIT_BYTES: u64 = 1 << 62;

/// The memory of a cgroup that has a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// Without the cache of files. That fills any limit, and the kernel frees it before it kills.
    pub used_bytes: u64,
    /// The limit.
    pub limit_bytes: u64,
}

/// The names in one version.
struct Version {
    /// Where the hierarchy is, below `/sys/fs/cgroup`.
    mount: &'static str,
    /// The lowest counts. Above `memory.high`, a process is slowed down until it is of no use.
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count the cache of files.
    cache: [&'static str; 2],
}

const V1: Version = Version {
    mount: "memory",
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    cache: ["total_active_file", "total_inactive_file"],
};

const V2: Version = Version {
    mount: "",
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    cache: ["active_file", "inactive_file"],
};

/// Of this process's cgroup and those above it, the one that is nearest to its limit. `None`: none
/// has a limit.
pub fn cgroup_memory() -> Option<Memory> {
    fullest(own_limits())
}

/// The lowest limit among them.
fn cgroup_limit_bytes() -> Option<u64> {
    own_limits().iter().map(|it| it.limit_bytes).min()
}

fn fullest(all: Vec<Memory>) -> Option<Memory> {
    all.into_iter().max_by_key(|it| u128::from(it.used_bytes) * 1000 / u128::from(it.limit_bytes))
}

fn own_limits() -> Vec<Memory> {
    limits(
        &fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
        Path::new("/sys/fs/cgroup"),
    )
}

/// `own` has a line `ID:CONTROLLERS:PATH` for each hierarchy.
fn limits(own: &str, root: &Path) -> Vec<Memory> {
    let hierarchies = own.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_v1 = controllers.split(',').any(|controller| controller == "memory");
        let version = if is_v1 { &V1 } else { controllers.is_empty().then_some(&V2)? };
        Some((version, Path::new(path.trim_start_matches('/'))))
    });
    // A container may see its own cgroup as the root, although the path is that of the host.
    let all = hierarchies.flat_map(|(version, path)| {
        path.ancestors().filter_map(move |it| read(&root.join(version.mount).join(it), version))
    });
    all.collect()
}

fn read(dir: &Path, version: &Version) -> Option<Memory> {
    let text = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let number = |name: &str| text(name)?.trim().parse::<u64>().ok();
    let stat = text("memory.stat")?;
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    // Version 1 also tells of parents that a container cannot see.
    let of_parents = lines
        .clone()
        .find(|(name, _)| *name == "hierarchical_memory_limit")
        .and_then(|(_, bytes)| bytes.parse().ok());
    let limits = version.limits.iter().filter_map(|name| number(name)).chain(of_parents);
    let limit_bytes = limits.filter(|limit| (1..NO_LIMIT_BYTES).contains(limit)).min()?;
    let cache = lines.filter(|(name, _)| version.cache.contains(name));
    let cache: u64 = cache.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
    Some(Memory { used_bytes: number(version.usage)?.saturating_sub(cache), limit_bytes })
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

    /// Makes a cgroup that has 30 bytes of cache.
    fn make(root: &Path, version: &Version, path: &str, usage: u64, limit: &str) {
        let dir = root.join(version.mount).join(path);
        fs::create_dir_all(&dir).unwrap();
        let [active, inactive] = version.cache;
        let stat = format!("anon 7\n{active} 10\n{inactive} 20\nfile_dirty 5\n");
        fs::write(dir.join("memory.stat"), stat).unwrap();
        fs::write(dir.join(version.usage), format!("{usage}\n")).unwrap();
        fs::write(dir.join(version.limits[0]), format!("{limit}\n")).unwrap();
    }

    fn found(own: &str, root: &Path) -> Option<(u64, u64)> {
        fullest(limits(own, root)).map(|memory| (memory.used_bytes, memory.limit_bytes))
    }

    #[test]
    fn the_fullest_cgroup_above_the_process_counts() {
        let versions = [
            (&V2, "0::/pod/a:b\n", "max"),
            (&V1, "5:cpu,cpuacct:/x\n4:memory:/pod/a:b\n0::/\n", "9223372036854771712"),
        ];
        for (version, own, none) in versions {
            let temp = tempfile::tempdir().unwrap();
            let root = temp.path();
            assert_eq!(found(own, root), None);
            make(root, version, "pod/a:b", 130, none);
            make(root, version, "other", 130, "100");
            assert_eq!(found(own, root), None);
            make(root, version, "pod/a:b", 130, "1000");
            assert_eq!(found(own, root), Some((100, 1000)));
            make(root, version, "pod", 1930, "2000");
            assert_eq!(found(own, root), Some((1900, 2000)));
        }
    }

    #[test]
    fn a_lower_limit_counts_that_only_slows_or_is_a_hidden_parents() {
        let cases = [
            (&V2, "0::/\n", "memory.high", "400\n"),
            (&V1, "4:memory:/\n", "memory.stat", "hierarchical_memory_limit 400\n"),
        ];
        for (version, own, file, text) in cases {
            let temp = tempfile::tempdir().unwrap();
            make(temp.path(), version, "", 130, "512");
            fs::write(temp.path().join(version.mount).join(file), text).unwrap();
            assert_eq!(found(own, temp.path()).unwrap().1, 400);
        }
    }

    #[test]
    fn a_container_finds_its_own_cgroup_at_the_root() {
        for (version, own) in [(&V1, "4:memory:/docker/3f2a\n"), (&V2, "0::/\n")] {
            let temp = tempfile::tempdir().unwrap();
            make(temp.path(), version, "", 530, "512");
            assert_eq!(found(own, temp.path()), Some((500, 512)));
        }
    }
}
