//! The memory limit of this process's cgroup, in version 1 and 2.

use std::fs;
use std::path::Path;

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
    limit: &'static str,
    usage: &'static str,
    /// The lines of `memory.stat` that count the cache of files.
    cache: [&'static str; 2],
}

const V1: Version = Version {
    mount: "memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cache: ["total_active_file", "total_inactive_file"],
};

const V2: Version = Version {
    mount: "",
    limit: "memory.max",
    usage: "memory.current",
    cache: ["active_file", "inactive_file"],
};

/// Of this process's cgroup and those above it, the one that is nearest to its limit. `None`: none
/// has a limit.
pub fn memory() -> Option<Memory> {
    fullest(own_limits())
}

/// The lowest limit among them.
pub(super) fn limit_bytes() -> Option<u64> {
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
    let limit_bytes = number(version.limit).filter(|limit| (1..NO_LIMIT_BYTES).contains(limit))?;
    let stat = text("memory.stat")?;
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    let cache = lines.filter(|(name, _)| version.cache.contains(name));
    let cache: u64 = cache.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
    Some(Memory { used_bytes: number(version.usage)?.saturating_sub(cache), limit_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a cgroup that has 30 bytes of cache.
    fn make(root: &Path, version: &Version, path: &str, usage: u64, limit: &str) {
        let dir = root.join(version.mount).join(path);
        fs::create_dir_all(&dir).unwrap();
        let [active, inactive] = version.cache;
        let stat = format!("anon 7\n{active} 10\n{inactive} 20\nfile_dirty 5\n");
        fs::write(dir.join("memory.stat"), stat).unwrap();
        fs::write(dir.join(version.usage), format!("{usage}\n")).unwrap();
        fs::write(dir.join(version.limit), format!("{limit}\n")).unwrap();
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
    fn a_container_finds_its_own_cgroup_at_the_root() {
        for (version, own) in [(&V1, "4:memory:/docker/3f2a\n"), (&V2, "0::/\n")] {
            let temp = tempfile::tempdir().unwrap();
            make(temp.path(), version, "", 530, "512");
            assert_eq!(found(own, temp.path()), Some((500, 512)));
        }
    }
}
