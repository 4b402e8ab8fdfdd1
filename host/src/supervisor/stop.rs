//! Stops nodes gracefully, and waits for them to exit.

use std::time::{Duration, Instant};

use base::os::files::parent_dir;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::data_dir::{self, DataDir, Node, Settings, owner};
use crate::output::{CommandResult, Failure, complain, say};
use crate::process::lifeline::{self, Greeting};
use crate::process::state::{self, ProcessState};

/// How long to wait for a process to hand over leadership, flush and exit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which a stop is reported as slow. It is also how long to wait if all remaining
/// processes are suspended.
pub const SLOW_STOP_AFTER: Duration = Duration::from_secs(1);

/// The interval between checks of an exiting process.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The running process of a node.
pub struct Process {
    node: Node,
    pid: u32,
    /// Whether the node's directory was deleted, so that no lock shows whether it is running.
    is_orphan: bool,
}

impl Process {
    /// Returns the node's process, or `None` if it is not running.
    pub fn of(node: Node) -> Option<Process> {
        node.running_pid().map(|pid| Process { node, pid, is_orphan: false })
    }

    fn request_stop(&self) -> CommandResult {
        if let Some(why) = self.node.explain_foreign_holder(self.pid) {
            return Err(Failure::refused(why));
        }
        terminate(&self.node, self.pid)
            .map_err(|why| Failure::refused(format!("{} is still running: {why}", self.node.name)))
    }

    fn is_running(&self) -> bool {
        match self.is_orphan {
            true => state::exists(self.pid) && ProcessState::of(self.pid) != ProcessState::Exiting,
            false => self.node.running_pid() == Some(self.pid),
        }
    }

    fn is_suspended(&self) -> bool {
        ProcessState::of(self.pid) == ProcessState::Suspended
    }

    fn explain_still_running(&self, waited: Duration) -> String {
        let name = &self.node.name;
        let pid = self.pid;
        let log = self.node.log_path();
        if self.is_suspended() {
            return format!(
                "{name} is suspended (pid {pid}): `kill -CONT {pid}` continues it, so that \
                     it can exit"
            );
        }
        let advice = match self.is_orphan {
            true => "`store down` waits again".to_owned(),
            false => {
                format!("run `store stop {name}` again to keep waiting; its log: {}", log.display())
            }
        };
        format!("{name} has not exited after {} s (pid {pid}): {advice}", waited.as_secs())
    }
}

/// Asks the node that runs in the process `pid` to stop, without waiting.
///
/// # Errors
/// Fails if the process belongs to another user.
pub(super) fn terminate(node: &Node, pid: u32) -> CommandResult {
    if lifeline::is_hosted(&node.dir, pid) {
        lifeline::send_request(parent_dir(&node.dir), &Greeting::End(node.name.clone()));
        return Ok(());
    }
    match i32::try_from(pid).map(|pid| kill(Pid::from_raw(pid), Signal::SIGTERM)) {
        Ok(Err(Errno::EPERM)) => Err(Failure::refused(owner::explain_process_owner(pid))),
        // Ignore other errors, because the process may have exited in the meantime. The caller
        // checks the lock next.
        _ => Ok(()),
    }
}

/// Stops all running nodes of the data directory. Returns whether there were any.
pub fn stop_all(data_dir: &DataDir) -> CommandResult<bool> {
    let running = data_dir.nodes()?.into_iter().filter_map(Process::of);
    let (lbs, servers): (Vec<_>, Vec<_>) = running.partition(|process| {
        matches!(process.node.settings_or_warn(), Some(Settings::LoadBalancer(_)))
    });
    let any = !(servers.is_empty() && lbs.is_empty());
    // Stop the servers first, so that their goodbye reaches a load balancer that is still
    // listening. A hung process does not prevent the others from being stopped.
    stop_processes(servers).and(stop_processes(lbs)).map(|()| any)
}

/// Stops the nodes that are still running although their directory was deleted. Returns whether
/// there were any.
pub fn stop_orphans(data_dir: &DataDir) -> CommandResult<bool> {
    let orphans = data_dir::orphans_of(data_dir);
    let any = !orphans.is_empty();
    stop_processes(orphans.into_iter().map(|(node, pid)| Process { node, pid, is_orphan: true }))
        .map(|()| any)
}

/// Asks the processes to stop, and waits for those that this user is allowed to stop.
pub fn stop_processes(processes: impl IntoIterator<Item = Process>) -> CommandResult {
    let mut asked = Vec::new();
    let mut refused = Ok(());
    for process in processes {
        match process.request_stop() {
            Ok(()) => asked.push(process),
            failed => refused = refused.and(failed),
        }
    }
    wait(asked).and(refused)
}

/// Waits until the processes have exited. Suspended processes cannot exit, so this fails early once
/// only those are left.
fn wait(mut left: Vec<Process>) -> CommandResult {
    let began = Instant::now();
    let mut has_reported_wait = false;
    loop {
        for Process { node, pid, is_orphan } in left.extract_if(.., |process| !process.is_running())
        {
            let deleted = if is_orphan { " Its directory was deleted before." } else { "" };
            say!("{} (pid {pid}) stopped.{deleted}", node.name);
        }
        if left.is_empty() {
            return Ok(());
        }
        let waited = began.elapsed();
        if waited > TIMEOUT || (waited > SLOW_STOP_AFTER && left.iter().all(Process::is_suspended))
        {
            let each = left.iter().map(|process| process.explain_still_running(waited));
            return Err(Failure::unreachable(each.collect::<Vec<_>>().join("\n")));
        }
        if waited > SLOW_STOP_AFTER && !std::mem::replace(&mut has_reported_wait, true) {
            let each = left.iter().map(|it| format!("{} (pid {})", it.node.name, it.pid));
            let each = each.collect::<Vec<_>>().join(", ");
            let seconds = TIMEOUT.as_secs();
            complain!("store: waiting up to {seconds} s for {each} to exit");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
