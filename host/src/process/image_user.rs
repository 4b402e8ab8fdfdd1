//! Chooses the user that this program runs as in the container image.
//!
//! Like Redis's image, ours starts as root, so that it can take ownership of any volume. If the
//! container was given a user, that user is kept. Otherwise, the first matching rule applies:
//!
//! 1. If this program is already running in the container, use the user of that process.
//! 2. If the store on the volume, or else the mounted key, belongs to a user other than root, use
//!    that owner.
//! 3. If the command creates no nodes, or was invoked under Redis's name, stay root. Redis also
//!    stays root if its image's entry point is bypassed.
//! 4. Use the user of Redis's image, who can read the files that were mounted for Redis.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use base::os::container::runs_in_image;
use base::os::files::parent_dir;
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, getgroups, seteuid, setgid, setgroups, setuid};

use super::image::KEY_FILE;
use super::logging::writer::complain;

const VOLUME: &str = "/data";

/// The paths of the lock file that every data directory has. The data directory is either the
/// default one inside the volume, or the volume itself.
const LOCKS: [&str; 2] = ["/data/store-data/commands.lock", "/data/commands.lock"];

const REDIS_USER: User = User { uid: 999, gid: 999 };

#[derive(Clone, Copy)]
struct User {
    uid: u32,
    gid: u32,
}

impl User {
    fn owning(path: impl AsRef<Path>) -> Option<User> {
        fs::metadata(path).ok().map(|it| User { uid: it.uid(), gid: it.gid() })
    }
}

/// Switches from root to the user chosen by the rules above. If `makes_nodes` is true, that user
/// first becomes the owner of the volume.
///
/// # Errors
/// Fails if the system refuses one of the steps of the switch.
pub fn drop_privileges(makes_nodes: bool) -> nix::Result<()> {
    if !runs_in_image() || !Uid::effective().is_root() {
        return Ok(());
    }

    // Apply the rules at the top of this file.
    let running = running_process_user();
    let mut owners = LOCKS.into_iter().chain([KEY_FILE]).filter_map(User::owning);
    let is_bypassed = std::env::args_os().next().is_some_and(|it| is_name_of_redis(it.as_ref()));
    let usual = (makes_nodes && !is_bypassed).then_some(REDIS_USER);
    let chosen = running.or_else(|| owners.find(|it| it.uid != 0)).or(usual);
    let Some(user) = chosen.filter(|it| it.uid != 0) else { return Ok(()) };

    // Keep supplementary groups other than root's, such as those from `group_add` and `fsGroup`.
    let mut groups = getgroups()?;
    groups.retain(|group| group.as_raw() != 0);
    if let Err(error) = setgroups(&groups).and_then(|()| seteuid(Uid::from_raw(user.uid))) {
        complain(&format!(
            "store: warning: the process keeps running as root, because this container may \
                 not change its user ({error}): run the container as the user who owns {VOLUME}"
        ));
        return Ok(());
    }

    // The trial switch has worked. Return to root to change the owners of files, and then switch
    // permanently.
    seteuid(Uid::from_raw(0))?;
    if makes_nodes && running.is_none() {
        chown_tree(VOLUME.as_ref(), user, |it| it.uid() != user.uid);
        // Take over only root's files here, because containers of other users may share this
        // directory.
        chown_tree(parent_dir(KEY_FILE.as_ref()), user, |it| it.uid() == 0);
    }
    setgid(Gid::from_raw(user.gid))?;
    setuid(Uid::from_raw(user.uid))?;
    // Changing the user has made this process's directory in /proc inaccessible, but other commands
    // of the same user need to read it.
    prctl::set_dumpable(true)
}

fn is_name_of_redis(program: &Path) -> bool {
    program.ends_with("redis-server") || program.ends_with("valkey-server")
}

/// Returns the user of an earlier process of this program in the same container. Mounts are
/// compared because a container may also see the processes of its host.
fn running_process_user() -> Option<User> {
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    let pids = fs::read_dir("/proc")
        .ok()?
        .flatten()
        .filter_map(|it| it.file_name().to_str()?.parse().ok());
    let is_ours = |pid: &u32| {
        let read = |file| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let line = read("cmdline");
        let program =
            Path::new(OsStr::from_bytes(line.split(|byte| *byte == 0).next().unwrap_or_default()));
        // Ignore health checks. If the container has an init process, a health check may start
        // before the entry point does, and would be mistaken for the container's main process.
        (program.ends_with("store") || is_name_of_redis(program))
            && !line.ends_with(b"\0healthcheck\0")
            && read("mountinfo") == mounts
    };
    let first = pids.filter(is_ours).min().filter(|pid| *pid != std::process::id())?;
    User::owning(format!("/proc/{first}"))
}

/// Recursively makes `user` the owner of everything in `dir` that satisfies `is_wanted`.
/// Symbolic links are not followed, and read-only mounts are skipped.
fn chown_tree(dir: &Path, user: User, is_wanted: impl Fn(&Metadata) -> bool) {
    let mut pending = vec![dir.to_owned()];
    let mut has_warned = false;
    while let Some(path) = pending.pop() {
        let mut take = || -> io::Result<()> {
            let found = path.symlink_metadata()?;
            if found.is_dir() {
                // Skip a directory that root cannot read. Either it already belongs to the user, or
                // the start will fail with a clear error.
                pending.extend(
                    fs::read_dir(&path).into_iter().flatten().flatten().map(|it| it.path()),
                );
            }
            if is_wanted(&found) { lchown(&path, Some(user.uid), None) } else { Ok(()) }
        };
        if let Err(error) = take()
            && !matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::NotFound)
            && !std::mem::replace(&mut has_warned, true)
        {
            complain(&format!(
                "store: warning: cannot change the owner of {} to the user {}: {error}; \
                 run the container as its owner",
                path.display(),
                user.uid
            ));
        }
    }
}
