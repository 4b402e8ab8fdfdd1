//! The load balancers of a server: which ones it registers with, and which may found a cluster.
//!
//! A load balancer is either *listed* in the server's options, or *introduced* by another load
//! balancer at run time.
//!
//! Within the server, each load balancer is identified by the address that it had when the
//! registration began. Its DNS name may resolve to another address later.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use base::os::dns::Remote;
use cluster::control::ToLb;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::network::registration::{Lb, keep_registered};
use super::startup::identity::fresh_report;
use super::{Resources, network, spawn};
use crate::config;

/// The registration with one load balancer. Dropping this aborts its task.
pub(super) struct Registration {
    id: SocketAddr,
    /// The current addresses of the load balancer.
    addresses: watch::Receiver<Vec<SocketAddr>>,
    is_introduced: bool,
    pub(super) sender: mpsc::UnboundedSender<ToLb>,
    _task: AbortOnDropHandle<()>,
}

impl Resources {
    /// Starts a registration task for each load balancer, and a task that resolves the names of a
    /// fixed cluster's servers, if it has any. Only the first call has an effect.
    pub(super) fn register(&mut self) {
        if std::mem::replace(&mut self.is_registering, true) {
            return;
        }
        if let Some(cluster) = self.config.fixed.clone().filter(|fixed| !fixed.named.is_empty()) {
            self.tasks.push(spawn(network::dns::resolve_members(cluster, Arc::clone(&self.inbox))));
        }
        self.register_with_listed();
    }

    fn register_with_listed(&mut self) {
        let mut lbs = self.config.lbs.clone();
        // A load balancer that was introduced by its address may also be listed by name, so drop
        // the bare address. Keep two names with the same address: one of them may be stale.
        lbs.sort_by_key(|lb| (lb.address(), lb.host().is_empty(), lb.to_string()));
        lbs.dedup_by(|lb, before| {
            lb.address() == before.address() && (lb.host().is_empty() || lb == before)
        });
        for lb in lbs {
            self.start_registration(lb, false);
        }
    }

    /// Registers with the load balancer at `lb`, too, unless it is already known.
    pub(super) fn register_with(&mut self, lb: SocketAddr) {
        // Forget the introduced load balancers whose registration task has ended.
        for ended in
            self.registrations.extract_if(.., |it| it.is_introduced && it.sender.is_closed())
        {
            let address = Remote::from(ended.addresses.borrow()[0]);
            self.config.lbs.retain(|lb| *lb != address);
        }
        if !self.registrations.iter().any(|known| known.addresses.borrow().first() == Some(&lb)) {
            tracing::info!(%lb, "discovered another load balancer");
            self.config.lbs.push(lb.into());
            self.start_registration(lb.into(), true);
        }
    }

    /// Restarts all registrations of a server that is not a member yet, because the name `moved`
    /// now resolves to another address.
    ///
    /// Only the load balancer with the lowest address, the *founder*, may form a cluster. The new
    /// address may change which one that is, and all servers must agree on it.
    ///
    /// The previous founder may already have formed a cluster. The new founder learns of that
    /// cluster, because it waits until all other load balancers have replied on the new links, as
    /// it does after a restart.
    pub(super) fn register_again(&mut self, moved: &Remote) {
        tracing::info!(lb = %moved, address = %moved.address(), "a load balancer has a new address");
        // Drop the introduced load balancers, which are last in the list. They will be introduced
        // again.
        let introduced = self.registrations.drain(..).filter(|it| it.is_introduced).count();
        self.config.lbs.truncate(self.config.lbs.len() - introduced);
        std::mem::take(&mut self.linked).close_all("this server registers again");
        if let Some(direct) = &self.config.direct {
            direct.set_server(None);
        }
        for lb in self.config.lbs.iter_mut().filter(|lb| lb.to_string() == moved.to_string()) {
            lb.set_resolved_address(moved.address());
        }
        let unheard = fresh_report(&self.config, &self.server_dir, &self.info).unheard;
        self.reports.send_modify(|report| report.unheard = unheard);
        self.register_with_listed();
    }

    fn start_registration(&mut self, remote: Remote, is_introduced: bool) {
        // A stale name may resolve to the address of another load balancer. Make the id unique, so
        // that each reply still goes to the load balancer that asked.
        let mut id = remote.address();
        while self.registrations.iter().any(|known| known.id == id) {
            id = SocketAddr::from((Ipv4Addr::UNSPECIFIED, id.port().wrapping_add(1)));
        }
        let listed =
            self.registrations.iter().filter(|known| is_introduced && !known.is_introduced);
        let (sender, messages) = mpsc::unbounded_channel();
        let (found, addresses) = watch::channel(vec![remote.address()]);
        let lb = Lb {
            id,
            remote,
            addresses: found,
            listed: listed.map(|known| known.addresses.clone()).collect(),
            may_found: !is_introduced && Some(id) == config::founder(&self.config.lbs),
            has_others: self.config.lbs.len() > 1,
            key_file: self.config.key_file.clone(),
            linked: self.linked.clone(),
            direct: self.config.direct.clone(),
        };
        let task = spawn(keep_registered(
            lb,
            self.endpoint.clone(),
            Arc::clone(&self.inbox),
            self.reports.subscribe(),
            messages,
            Arc::clone(&self.progress),
        ));
        self.registrations.push(Registration { id, addresses, is_introduced, sender, _task: task });
    }

    pub(super) fn send_to_lb(&self, lb: SocketAddr, message: ToLb) {
        if let Some(registration) = self.registrations.iter().find(|known| known.id == lb) {
            // The send fails only if the task has ended, and then there is no link to send on.
            let _ = registration.sender.send(message);
        }
    }
}
