//! Derives the options that depend on both Redis's directives and the data directory.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::net::UdpSocket;
use std::os::fd::IntoRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base::os::files::{Disk, FILE_MODE, FileSystem as _};
use config::options::*;
use config::values::LB_SERVER_PORT;
use config::{Config, HostConfig, NodeKind, Origin, PROTECTED_MODE_MESSAGE};
use model::settings::{CONFIG_FILE, ClusterSettings, REDIS_CONF, RedisConf};
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::location;
use crate::data_dir::{DataDir, legacy};
use crate::node::sockets::LOOPBACK;
use crate::operator::{access, hosts};
use crate::output::{CommandResult, Failure, complain};

/// The file in the data directory from which nodes read the directives.
pub(super) const DIRECTIVES: &str = "directives";

/// Completes the options of a host that is about to start.
pub fn prepare(
    HostConfig { options, redis }: &mut HostConfig,
    data_dir: &DataDir,
) -> CommandResult {
    location::check_standby(options, data_dir)?;
    set_password(options, redis.password.as_deref(), data_dir)?;
    if !legacy::close_plain_listeners(options, data_dir)? {
        warn_of_plain_port(options);
    }
    if let Some(directives) = &redis.directives {
        if redis.is_protected {
            check_protected_mode(options, RedisConf(directives), data_dir)?;
        }
        set_directives(options, directives, data_dir)?;
    }
    // Several Redis instances on one machine differ only in --port and --dir, so the ports for
    // traffic between nodes must be chosen so that they do not collide.
    let lbs = data_dir.load_balancers()?;
    let knows_others =
        lbs.len() > 1 || data_dir.servers()?.len() > 1 || !hosts::other_lbs(data_dir).is_empty();
    let is_down = data_dir.nodes()?.iter().all(|node| node.running_pid().is_none());
    options.is_standalone =
        redis.is_one_process && !options.is_set(JOIN) && is_down && !knows_others;
    let ip = options.given(LISTEN).or(options.given(IP)).unwrap_or(LOOPBACK);
    let is_new = redis.files.is_some() && lbs.is_empty() && !options.is_set(JOIN);
    if is_new
        && !options.is_standalone
        && !options.is_set(SPORT)
        && UdpSocket::bind((ip, LB_SERVER_PORT)).is_err()
    {
        options.set(SPORT, 0);
    }
    Ok(())
}

/// Turns `requirepass` into a users file. That way every port requires the password from its first
/// connection on, and no node has the password on its command line.
fn set_password(options: &mut Config, password: Option<&str>, data_dir: &DataDir) -> CommandResult {
    let file = data_dir.dir().join("requirepass");
    let is_in_use = || access::files(data_dir).iter().any(|it| it.users.as_ref() == Some(&file));
    match password {
        None if !options.is_set(AUTH_FILE) && is_in_use() => {
            complain!(
                "store: the password of an earlier start still applies. To remove it, use \
                 --requirepass ''"
            );
        }
        Some("") if is_in_use() => options.set_file(AUTH_FILE, None),
        None | Some("") => {}
        Some(password) => {
            let file =
                write(options, &file, &format!("default:{}\n", password.replace(':', "\\:")))?;
            options.set_file(AUTH_FILE, Some(&file));
        }
    }
    Ok(())
}

/// Handles a start in protected mode whose clients need not authenticate. With `--join`, the start
/// is refused, because hosts direct their clients to each other and each would reject the clients
/// of the others. With `--ip` or `--listen`, the user is told that other machines are not served.
fn check_protected_mode(
    options: &Config,
    conf: RedisConf<'_>,
    data_dir: &DataDir,
) -> CommandResult {
    // A users file or a client authority from an earlier start still applies.
    let before = data_dir.load_balancers()?.into_iter().next().map(|(_, lb)| lb.options);
    let (effective, _) =
        config::resolve(options, &before.unwrap_or_default(), NodeKind::LoadBalancer)?;
    if ClusterSettings::default().needs_login_by(conf)
        || !effective.access_files().are_open()
        || effective.get(UNIX_ONLY)
    {
        return Ok(());
    }
    if options.is_set(JOIN) {
        return Err(Failure::usage(
            "--join needs a password, because protected mode serves no other machine without one. \
             Give every host the same --requirepass. To let anyone who can reach the hosts read \
             and write all data, give --protected-mode no",
        ));
    }
    if options.given(LISTEN).or(options.given(IP)).is_some_and(|ip| !ip.is_loopback()) {
        complain!("store: {PROTECTED_MODE_MESSAGE}");
    }
    Ok(())
}

/// Warns if Redis's `port` is served without TLS beside its `tls-port`.
fn warn_of_plain_port(options: &Config) {
    let is_asked = options.origin(PLAIN_PORT).is_some_and(|it| it != Origin::Redis);
    if let Some(port) = options.get(PLAIN_PORT).filter(|_| !is_asked).map(|it| it.value) {
        complain!("store: port {port} is served without TLS, as in Redis: set port 0 to close it");
    }
}

/// Writes the directives to the file that the nodes read, and adds its path to `options`.
fn set_directives(options: &mut Config, directives: &str, data_dir: &DataDir) -> CommandResult {
    let file = data_dir.dir().join(DIRECTIVES);
    // Without a disk, drop `appendonly` and `save`, so that `CONFIG GET` does not promise an AOF or
    // snapshots.
    let applies = |line: &&str| {
        !(options.get(MEMORY_ONLY)
            && (line.starts_with("appendonly ") || line.starts_with("save ")))
    };
    let mut text = Vec::from_iter(directives.lines().filter(applies)).join("\n");

    // If earlier directives defined permissions and these do not, leave a marker line. Without it,
    // the host would fall back to the cluster's copy of the users.
    // A server that precedes the first start with a redis.conf was restored, and its copy comes
    // from the redis.conf of the backup's time.
    let had_permissions = match fs::read_to_string(&file) {
        Ok(earlier) => RedisConf(&earlier).has_had_rights(),
        Err(_) => {
            RedisConf(directives).get(CONFIG_FILE).is_some()
                && data_dir.load_balancers()?.is_empty()
                && !data_dir.servers()?.is_empty()
        }
    };
    if had_permissions && !RedisConf(directives).has_had_rights() {
        text += &format!("\n{REDIS_CONF} ended");
    }
    let file = write(options, &file, &text)?;
    options.set_file(DIRECTIVES_FILE, Some(&file));
    Ok(())
}

/// Writes `text` to `file`, or to memory if the host has no disk. Returns the path at which nodes
/// read it.
fn write(options: &Config, file: &Path, text: &str) -> anyhow::Result<PathBuf> {
    if options.get(MEMORY_ONLY) {
        return file_in_memory(text).context("cannot keep the options in memory");
    }
    // Skip the write if nothing has changed: a full disk must not prevent a restart.
    if !fs::read(file).is_ok_and(|before| before == text.as_bytes()) {
        Disk::replace(file, text.as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(file.to_owned())
}

/// Creates an in-memory file that lasts as long as this process, and returns its path.
fn file_in_memory(text: &str) -> io::Result<PathBuf> {
    let mut file = File::from(memfd_create("options", MFdFlags::MFD_CLOEXEC)?);
    file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    file.write_all(text.as_bytes())?;
    Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
}
