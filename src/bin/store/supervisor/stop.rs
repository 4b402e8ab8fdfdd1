//! Stops nodes in an orderly way, and checks that they have ended.

use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::data_dir::{DataDir, Node, Settings, orphans, owner};
use crate::output::{CommandResult, Failure, complain, say};
use crate::process::state::{self, ProcessState};

/// A process must hand over, flush and end within this time.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Suspended processes get this long to be resumed.
pub(crate) const MOMENT: Duration = Duration::from_secs(1);

/// The time between two looks at a process that ends.
pub(crate) const POLL: Duration = Duration::from_millis(5);

/// Asks a process to end.
///
/// # Errors
/// The process belongs to another user.
pub(crate) fn terminate(pid: u32) -> CommandResult {
    match i32::try_from(pid).map(|pid| kill(Pid::from_raw(pid), Signal::SIGTERM)) {
        Ok(Err(Errno::EPERM)) => Err(Failure::refused(owner::of_process(pid))),
        // The process may have ended meanwhile. The caller checks the lock next.
        _ => Ok(()),
    }
}

/// Ends the nodes that run though their folder was deleted. Returns whether there were any.
pub(crate) fn end_orphans(data_dir: &DataDir) -> CommandResult<bool> {
    let orphans = orphans::of(data_dir);
    for (_, pid) in &orphans {
        terminate(*pid)?;
    }
    let began = Instant::now();
    for (Node { name, .. }, pid) in &orphans {
        while state::exists(*pid) && ProcessState::of(*pid) != ProcessState::Exiting {
            if began.elapsed() > TIMEOUT {
                let waited = TIMEOUT.as_secs();
                return Err(Failure::unreachable(match ProcessState::of(*pid) {
                    ProcessState::Suspended => is_suspended(name, *pid),
                    _ => format!(
                        "{name} has not ended after {waited} s (pid {pid}): `store down` waits again"
                    ),
                }));
            }
            std::thread::sleep(POLL);
        }
        say!("{name} (pid {pid}) stopped. Its folder was deleted before.");
    }
    Ok(!orphans.is_empty())
}

/// Ends all running nodes. Returns whether there were any.
pub(crate) fn end_all(data_dir: &DataDir) -> CommandResult<bool> {
    let mut servers = Vec::new();
    let mut lbs = Vec::new();
    for node in data_dir.nodes()? {
        let Some(pid) = node.running() else { continue };
        match node.readable_settings() {
            Some(Settings::LoadBalancer(_)) => lbs.push((node, pid)),
            _ => servers.push((node, pid)),
        }
    }
    let any = !(servers.is_empty() && lbs.is_empty());
    // Servers end first, so their goodbye reaches a load balancer that still listens. A process
    // that hangs does not keep the others from ending.
    let stopped = end(&servers);
    stopped.and(end(&lbs)).map(|()| any)
}

/// Asks processes to end, and waits for those that this user may end.
pub(crate) fn end(nodes: &[(Node, u32)]) -> CommandResult {
    let mut refused = Ok(());
    let mut asked = Vec::new();
    for (node, pid) in nodes {
        if let Some(why) = node.elsewhere(*pid) {
            refused = refused.and(Err(Failure::refused(why)));
            continue;
        }
        match terminate(*pid) {
            Ok(()) => asked.push((node.clone(), *pid)),
            Err(failure) => {
                let message = format!("{} runs on: {failure}", node.name);
                refused = refused.and(Err(Failure { message, ..failure }));
            }
        }
    }
    wait(&asked).and(refused)
}

/// Waits until the processes have released their locks. Suspended ones cannot end, so it stops
/// waiting once only those are left.
fn wait(nodes: &[(Node, u32)]) -> CommandResult {
    let began = Instant::now();
    let mut left: Vec<_> = nodes.iter().collect();
    let mut told = false;
    loop {
        left.retain(|(node, pid)| {
            let runs = node.running() == Some(*pid);
            if !runs {
                say!("{} (pid {pid}) stopped.", node.name);
            }
            runs
        });
        if left.is_empty() {
            return Ok(());
        }
        let waited = began.elapsed();
        let is_suspended =
            |(_, pid): &&(Node, u32)| ProcessState::of(*pid) == ProcessState::Suspended;
        if waited > TIMEOUT || (waited > MOMENT && left.iter().all(is_suspended)) {
            let each = left.iter().map(|(node, pid)| why_not_ended(node, *pid, waited));
            return Err(Failure::unreachable(each.collect::<Vec<_>>().join("\n")));
        }
        if waited > MOMENT && !std::mem::replace(&mut told, true) {
            let each = left.iter().map(|(node, pid)| format!("{} (pid {pid})", node.name));
            let (each, seconds) = (each.collect::<Vec<_>>().join(", "), TIMEOUT.as_secs());
            complain!("store: waiting up to {seconds} s for the end of {each}");
        }
        std::thread::sleep(POLL);
    }
}

/// The error for a process that a signal has suspended.
fn is_suspended(name: &str, pid: u32) -> String {
    format!("{name} is suspended (pid {pid}): `kill -CONT {pid}` continues it, so that it can end")
}

fn why_not_ended(node: &Node, pid: u32, waited: Duration) -> String {
    let (name, waited) = (&node.name, waited.as_secs());
    match ProcessState::of(pid) {
        ProcessState::Suspended => is_suspended(name, pid),
        ProcessState::Running | ProcessState::Exiting => format!(
            "{name} has not ended after {waited} s (pid {pid}): `store stop {name}` waits again; \
             its log: {}",
            node.log_path().display()
        ),
    }
}
