//! Restarts the dead nodes of a host with their previous settings.
//!
//! A node stays down if an operator has stopped or removed it. Nothing is started while another
//! command holds the directory's lock, because `store restart` also stops nodes temporarily.

use std::collections::BTreeMap;
use std::time::Instant;

use base::os::dns::Remote;
use config::options::{JOIN, LOG_FORMAT};
use config::{Config, NodeKind};
use nix::sys::wait::{WaitPidFlag, waitpid};
use tracing::warn;

use super::Supervisor;
use super::foreground::{Foreground, is_lb};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{Node, Settings};
use crate::node::auto_restart::{STABLE_AFTER, pause_after};
use crate::output::{CommandResult, Failure};

/// The number of consecutive failed restarts of a node after which the host's process gives up and
/// exits. Its supervisor, such as systemd, can then see the failure and restart it. The process
/// does not exit while another node of the same kind is running.
const MAX_FAILED_STARTS: u32 = 5;

/// Restarts dead nodes. Remembers the restarts, so that the pauses between them grow.
pub(crate) struct Watchdog<'a> {
    foreground: &'a Foreground,
    /// The hosts of `--join`. A load balancer introduces itself to them at each start.
    hosts: Vec<Remote>,
    /// For each node, the time of its last restart, and the number of restarts shortly before it.
    restarts: BTreeMap<String, (Instant, u32)>,
}

impl<'a> Watchdog<'a> {
    pub(crate) fn new(foreground: &'a Foreground, hosts: Vec<Remote>) -> Self {
        Watchdog { foreground, hosts, restarts: BTreeMap::new() }
    }

    /// Restarts the nodes that are due, without waiting for them. Their logs show the outcome.
    pub(crate) fn restart_dead_nodes(&mut self) -> CommandResult {
        // Reap zombies. The first process of a container also inherits orphaned processes.
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it.pid().is_some()) {}
        let data_dir = &self.foreground.data_dir;
        let format = self.foreground.format;
        let nodes = data_dir.nodes()?;

        // Take the command lock only if there is work. If it is held, try again at the next call.
        if nodes.iter().all(|node| self.settings_if_due(node).is_none()) {
            return Ok(());
        }
        let Some(lock) = CommandLock::try_acquire(data_dir)? else { return Ok(()) };
        lock.refuse_unfinished()?;
        let supervisor = Supervisor { data_dir, lock: Some(lock), host: Some(self.foreground) };
        for node in &nodes {
            let Some(settings) = self.settings_if_due(node) else { continue };
            let last = self.restarts.get(&node.name).filter(|(at, _)| at.elapsed() < STABLE_AFTER);
            let failures = last.map_or(0, |(_, failures)| failures + 1);
            self.restarts.insert(node.name.clone(), (Instant::now(), failures));
            warn!("{} has exited, and is being restarted", node.name);
            let mut options = Config::default();
            options.set(LOG_FORMAT, format);
            let kind = settings.kind();
            if kind == NodeKind::LoadBalancer {
                options.set_list(JOIN, self.hosts.clone());
            }

            // After an upgrade, the node may have run another executable than this process does.
            let started = match self.foreground.program_of(node) {
                Some(program) => supervisor.spawn(kind, node.clone(), &options, Some(&program)),
                None => supervisor.start(kind, &node.name, &options),
            };
            if let Err(failure) = started {
                let is_substitute =
                    |other: &Node| is_lb(other) == is_lb(node) && other.running_pid().is_some();
                if failures >= MAX_FAILED_STARTS && !nodes.iter().any(is_substitute) {
                    self.foreground.begin_shutdown(Err(Failure::refused(format!(
                        "{} stays down, so all nodes stop: {failure}. Fix the problem, and \
                             run this command again",
                        node.name
                    ))));
                }
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Returns the node's settings if it should be restarted now.
    fn settings_if_due(&self, node: &Node) -> Option<Settings> {
        let last = self.restarts.get(&node.name);
        // Check that the node has exited before checking for an operator's stop request. The
        // request always arrives before the exit, so this order cannot miss it.
        if node.running_pid().is_some()
            || last.is_some_and(|(at, failures)| at.elapsed() < pause_after(*failures))
            || self.foreground.is_stopped_by_operator(node)
            || self.foreground.is_shutting_down()
        {
            return None;
        }
        node.settings_or_warn().filter(|settings| match settings {
            Settings::LoadBalancer(_) => true,
            Settings::Server(server) => {
                server.registered
                    && !server.removed
                    && storage::superseded::check(&node.dir).is_ok()
            }
            Settings::Fixed(_) => false,
        })
    }
}
