//! `store healthcheck`: the health check of the container image.
//!
//! The check does not know the container's command, so it finds the data directory by inspecting
//! the running processes. It authenticates with the cluster key, which works regardless of the
//! port, password and TLS settings. A container that runs another command, such as `addsrv`, always
//! passes; use `/ready` for those nodes.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use base::os::local_hosts;
use client::Access;
use cluster::readiness;
use config::sources;
use config::values::{DEFAULT_DIR, has_nodes};
use host::data_dir::DataDir;
use host::operator::query;
use host::output::{CommandResult, Failure};
use host::process::program::installed_at;
use transport::ClusterKey;

/// The timeout for the load balancer's reply.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `store healthcheck`. Every failure of the check exits with status 1, because Docker accepts
/// only 0 and 1.
pub(crate) fn run() -> CommandResult {
    let lines = command_lines()?;
    let Some((host_process, _)) = lines.iter().find(|(_, args)| sources::starts_host(args)) else {
        return Ok(());
    };

    // Take the data directory from the command line of a load balancer process. If the nodes run
    // inside the host's own process, take it from that process's open files.
    let lbs = lines.values().filter(|args| args.get(1).is_some_and(|arg| arg == "addlb"));
    let dir = lbs.flatten().find_map(|arg| arg.as_bytes().strip_prefix(b"--dir="));
    let dir =
        dir.map(|dir| OsStr::from_bytes(dir).into()).or_else(|| data_dir_of_process(host_process));
    let dir = dir.unwrap_or_else(|| DEFAULT_DIR.into());
    // With --memory-only there is no data directory. Any reply suffices, because such a process
    // exits if it can no longer serve.
    if !has_nodes(&dir)
        && local_hosts::running().first().is_some_and(|it| replies_to_ping(it.client))
    {
        return Ok(());
    }
    DataDir::at(&dir)
        .and_then(|it| check_lb_ready(&it))
        .map_err(|failure| Failure::refused(failure.message))
}

/// Finds the data directory of the nodes that run inside `process` from its open lock files.
/// Returns `None` for another user's process, whose files cannot be listed.
fn data_dir_of_process(process: &Path) -> Option<PathBuf> {
    let open =
        fs::read_dir(process.join("fd")).ok()?.flatten().flat_map(|it| fs::read_link(it.path()));
    let locks =
        open.filter(|it| it.ends_with("lock") && it.with_file_name("settings.json").exists());
    locks.filter_map(|lock| Some(lock.parent()?.parent()?.to_owned())).next()
}

/// Returns the command lines of all processes that may run this program, keyed by their directories
/// in /proc.
fn command_lines() -> CommandResult<BTreeMap<PathBuf, Vec<OsString>>> {
    let processes = fs::read_dir("/proc").context("cannot read /proc")?.flatten();
    let own = std::env::current_exe().ok();
    let processes = processes.filter(|it| may_run_program(&it.path(), own.as_deref()));
    let lines =
        processes.filter_map(|it| Some((it.path(), fs::read(it.path().join("cmdline")).ok()?)));
    let word = |word: &[u8]| OsStr::from_bytes(word).to_owned();
    Ok(lines
        .map(|(process, line)| (process, line.split(|byte| *byte == 0).map(word).collect()))
        .collect())
}

/// Returns whether `process` may be running `program`. The executable of another user's process is
/// unknown, so it counts as a match.
fn may_run_program(process: &Path, program: Option<&Path>) -> bool {
    installed_at(&process.join("exe")).ok().is_none_or(|it| Some(&*it) == program)
}

/// Returns whether the port replies to `PING`. An error reply counts, because the check has no key
/// to log in with.
fn replies_to_ping(port: SocketAddr) -> bool {
    let ask = |mut stream: TcpStream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"*1\r\n$4\r\nPING\r\n")?;
        stream.read(&mut [0; 256])
    };
    TcpStream::connect_timeout(&port, TIMEOUT).and_then(ask).is_ok_and(|bytes| bytes > 0)
}

/// Checks that the data directory's first load balancer is ready for clients.
fn check_lb_ready(data_dir: &DataDir) -> CommandResult {
    let lbs = data_dir.load_balancers()?;
    let (_, lb) = lbs.first().context("the load balancer does not serve yet")?;
    let key = ClusterKey::load(&data_dir.key_file()).map_err(Failure::usage_from_error)?;
    let access = Access::default().or(Access::by_key(&key));
    let peer = query::block_on(client::status::ask(lb.client, TIMEOUT, &access))?;
    let status = peer.and_then(client::status::Peer::load_balancer).map_err(Failure::refused)?;
    readiness::check_balancer(&status).map_err(|not| Failure::refused(not.why))
}
