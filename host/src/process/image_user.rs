//! Who this program runs as in our image. Like Redis's, the image begins as root, so that it can take over
//! any volume. A user that the container was given stays. For root, the first of these rows counts:
//!
//! | if | it goes on as |
//! | --- | --- |
//! | this program runs in the container already | the user of that process |
//! | the store on the volume, or else the mounted key, is not root's | that owner |
//! | it makes no nodes, or was called by Redis's name | root, as Redis does if its entry point is bypassed |
//! | otherwise | the user of Redis's image, who can read what was mounted for Redis |

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use base::os::container::is_image;
use base::os::files::folder_of;
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, getgroups, seteuid, setgid, setgroups, setuid};

use super::image::KEY_FILE;
use super::logging::writer::complain;

const VOLUME: &str = "/data";

/// Each data folder has this file. It is the volume itself, or the default one within.
const LOCKS: [&str; 2] = ["/data/store-data/commands.lock", "/data/commands.lock"];

const REDIS: User = User { uid: 999, gid: 999 };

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

/// Leaves root behind. A command that `makes_nodes` first gives the volume to its user.
///
/// # Errors
/// The system has refused halfway.
pub fn drop_privileges(makes_nodes: bool) -> nix::Result<()> {
    if !is_image() || !Uid::effective().is_root() {
        return Ok(());
    }
    let running = of_running_process();
    let mut owners = LOCKS.into_iter().chain([KEY_FILE]).filter_map(User::owning);
    let is_bypassed = std::env::args_os().next().is_some_and(|it| is_name_of_redis(it.as_ref()));
    let usual = (makes_nodes && !is_bypassed).then_some(REDIS);
    let chosen = running.or_else(|| owners.find(|it| it.uid != 0)).or(usual);
    let Some(user) = chosen.filter(|it| it.uid != 0) else { return Ok(()) };
    // Such as those of `group_add` and `fsGroup`.
    let mut groups = getgroups()?;
    groups.retain(|group| group.as_raw() != 0);
    if let Err(error) = setgroups(&groups).and_then(|()| seteuid(Uid::from_raw(user.uid))) {
        complain(&format!(
            "store: warning: it stays root, as this container may not change its user ({error}): \
             run the container as the user who owns {VOLUME}"
        ));
        return Ok(());
    }
    seteuid(Uid::from_raw(0))?;
    if makes_nodes && running.is_none() {
        take_over(VOLUME.as_ref(), user, |it| it.uid() != user.uid);
        // Containers of other users may share this folder.
        take_over(folder_of(KEY_FILE.as_ref()), user, |it| it.uid() == 0);
    }
    setgid(Gid::from_raw(user.gid))?;
    setuid(Uid::from_raw(user.uid))?;
    // The change has closed its folder in /proc to the commands of the same user.
    prctl::set_dumpable(true)
}

fn is_name_of_redis(program: &Path) -> bool {
    program.ends_with("redis-server") || program.ends_with("valkey-server")
}

/// The user of an earlier process of this program. A container may also see the processes of its host,
/// which have other mounts.
fn of_running_process() -> Option<User> {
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
        // A health check may come before an entry point that an init process starts.
        (program.ends_with("store") || is_name_of_redis(program))
            && !line.ends_with(b"\0healthcheck\0")
            && read("mountinfo") == mounts
    };
    let first = pids.filter(is_ours).min().filter(|pid| *pid != std::process::id())?;
    User::owning(format!("/proc/{first}"))
}

/// Gives `user` all in `folder` that `is_wanted`. It follows no link, and leaves read-only mounts alone.
fn take_over(folder: &Path, user: User, is_wanted: impl Fn(&Metadata) -> bool) {
    let mut left = vec![folder.to_owned()];
    let mut has_warned = false;
    while let Some(path) = left.pop() {
        let mut take = || -> io::Result<()> {
            let found = path.symlink_metadata()?;
            if found.is_dir() {
                // One that root may not read is the user's own, or fails the start with a reason.
                left.extend(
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
                "store: warning: cannot give {} to the user {}: {error}; run the container as its owner",
                path.display(),
                user.uid
            ));
        }
    }
}
