//! Measures the memory, CPU time and disk space that a process uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::TimeValLike as _;

/// Returns this process's resident memory in bytes, or 0 if the system does not report it.
pub fn resident_bytes() -> u64 {
    size_in("/proc/self/status", "VmRSS:").unwrap_or(0)
}

/// Returns the memory that this process may use: the machine's total, or its cgroup's limit if that
/// is lower.
pub fn usable_memory_bytes() -> Option<u64> {
    size_in("/proc/meminfo", "MemTotal:").into_iter().chain(cgroup_limit_bytes()).min()
}

/// Parses the line of `file` that starts with `label`, such as `VmRSS: 12 kB`, and returns the size
/// in bytes.
fn size_in(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// Returns the user and system CPU time of this process.
pub fn cpu_times() -> (Duration, Duration) {
    times_of(UsageWho::RUSAGE_SELF)
}

/// Returns the user and system CPU time of this process's terminated children.
pub fn children_times() -> (Duration, Duration) {
    times_of(UsageWho::RUSAGE_CHILDREN)
}

/// Returns the user and system CPU time of the main thread, or zero if the system does not report
/// it.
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

/// Returns how many times this thread has been scheduled on a CPU, and the total time it has spent
/// waiting for one. Both are zero if the system does not report them.
pub fn run_queue_stats() -> (u64, Duration) {
    // The fields are the CPU time, the time spent in the run queue, and the number of time slices.
    let times = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let mut fields = times.split_whitespace().skip(1).map_while(|field| field.parse().ok());
    let waited = Duration::from_nanos(fields.next().unwrap_or(0));
    (fields.next().unwrap_or(0), waited)
}

/// Returns the space available to unprivileged users on the file system of `path`, or `None` if it
/// is unknown. Some file systems report no size at all.
#[allow(clippy::useless_conversion, reason = "the types differ between systems")]
pub fn free_disk_bytes(path: &Path) -> Option<u64> {
    let disk = statvfs(path).ok().filter(|disk| disk.blocks() > 0)?;
    Some(u64::from(disk.blocks_available()).saturating_mul(u64::from(disk.fragment_size())))
}

/// Returns the disk space used by a file, or by a directory and its contents. Files that are
/// created or removed during the scan may be missed.
pub fn disk_usage_bytes(path: &Path) -> u64 {
    let Ok(found) = fs::symlink_metadata(path) else { return 0 };
    let entries = found.is_dir().then(|| fs::read_dir(path).ok()).flatten();
    let inside: u64 =
        entries.into_iter().flatten().flatten().map(|entry| disk_usage_bytes(&entry.path())).sum();
    // `blocks` counts 512-byte units, regardless of the file system's block size.
    found.blocks() * 512 + inside
}

// Reads the memory limit of this process's cgroup, for cgroup versions 1 and 2.

/// Version 1 represents "no limit" as a number close to 2⁶³.
const NO_LIMIT_BYTES: u64 = 1 << 62;

/// The memory usage of a cgroup that has a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CgroupMemory {
    /// The memory in use, excluding the page cache. The cache grows to fill any limit, and the
    /// kernel reclaims it before it kills a process.
    pub used_bytes: u64,
    /// The cgroup's limit in bytes.
    pub limit_bytes: u64,
}

/// The file and field names of one cgroup version.
struct Version {
    /// The location of the hierarchy, relative to `/sys/fs/cgroup`.
    mount: &'static str,
    /// The files that contain limits, of which the lowest applies. `memory.high` counts as a limit
    /// because a process above it is throttled until it is useless.
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count the page cache.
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

/// Returns the memory usage of the cgroup that is closest to its limit. The candidates are this
/// process's cgroup and its ancestors. Returns `None` if none has a limit.
pub fn cgroup_memory() -> Option<CgroupMemory> {
    fullest(own_limits())
}

/// Returns the lowest limit of this process's cgroup and its ancestors.
fn cgroup_limit_bytes() -> Option<u64> {
    own_limits().iter().map(|it| it.limit_bytes).min()
}

fn fullest(all: Vec<CgroupMemory>) -> Option<CgroupMemory> {
    all.into_iter().max_by_key(|it| u128::from(it.used_bytes) * 1000 / u128::from(it.limit_bytes))
}

fn own_limits() -> Vec<CgroupMemory> {
    limits(
        &fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
        Path::new("/sys/fs/cgroup"),
    )
}

/// Returns the usage of each limited cgroup that contains the process. `proc_cgroup` has one
/// `ID:CONTROLLERS:PATH` line per hierarchy.
fn limits(proc_cgroup: &str, root: &Path) -> Vec<CgroupMemory> {
    let hierarchies = proc_cgroup.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_v1 = controllers.split(',').any(|controller| controller == "memory");
        let version = if is_v1 { &V1 } else { controllers.is_empty().then_some(&V2)? };
        Some((version, Path::new(path.trim_start_matches('/'))))
    });
    // Check every ancestor up to the root. In a container, `path` may be the path on the host,
    // which does not exist here. The container's own cgroup is then mounted at the root.
    let all = hierarchies.flat_map(|(version, path)| {
        path.ancestors().filter_map(move |it| read(&root.join(version.mount).join(it), version))
    });
    all.collect()
}

/// Reads the memory usage and limit of the cgroup at `dir`. Returns `None` if it has no limit or
/// its files cannot be read.
fn read(dir: &Path, version: &Version) -> Option<CgroupMemory> {
    let text = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let number = |name: &str| text(name)?.trim().parse::<u64>().ok();
    let stat = text("memory.stat")?;
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    // Version 1 also reports the limit of ancestors that a container cannot see.
    let of_parents = lines
        .clone()
        .find(|(name, _)| *name == "hierarchical_memory_limit")
        .and_then(|(_, bytes)| bytes.parse().ok());
    let limits = version.limits.iter().filter_map(|name| number(name)).chain(of_parents);
    let limit_bytes = limits.filter(|limit| (1..NO_LIMIT_BYTES).contains(limit)).min()?;
    let cache = lines.filter(|(name, _)| version.cache.contains(name));
    let cache: u64 = cache.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
    Some(CgroupMemory { used_bytes: number(version.usage)?.saturating_sub(cache), limit_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_files_are_measured() {
        assert!(resident_bytes() > 1 << 20, "{}", resident_bytes());
        assert!(usable_memory_bytes() > Some(resident_bytes()));
        let (user, system) = cpu_times();
        assert!(user + system > Duration::ZERO);
        let is_counted = Path::new("/proc/thread-self/schedstat").exists();
        assert_eq!(run_queue_stats().0 > 0, is_counted);
        let dir = tempfile::tempdir().unwrap();
        let empty = disk_usage_bytes(dir.path());
        fs::create_dir(dir.path().join("log-file")).unwrap();
        fs::write(dir.path().join("log-file/segment"), vec![1; 1 << 20]).unwrap();
        assert!(disk_usage_bytes(dir.path()) >= empty + (1 << 20));
        assert_eq!(disk_usage_bytes(&dir.path().join("nothing")), 0);
    }

    /// Creates a cgroup directory with 30 bytes of page cache.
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
    fn fullest_ancestor_cgroup_is_reported() {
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
    fn throttling_and_hidden_parent_limits_apply() {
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
