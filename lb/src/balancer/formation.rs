//! Determines which cluster this load balancer belongs to: one that it forms, learns about from a
//! member, or loads from its saved state.
//!
//! A cluster is formed from *fresh* servers, which belong to no cluster yet. [`bootstrap`] explains
//! the rules that prevent forming a second cluster where one exists.

use cluster::control::Waiting;
use cluster::ids::ClusterId;

use super::{Balancer, Output};
use crate::cluster::bootstrap::{self, BOOTSTRAP_WAIT, Decision};
use crate::cluster::events::Severity;
use crate::cluster::registry::Entry;
use crate::cluster::saved_state::SavedState;

impl Balancer {
    /// Adopts the cluster of a reporting member if this load balancer has none yet. A cluster that
    /// is still being formed is abandoned, which is safe because no server has been told about it.
    pub(super) fn adopt_cluster(&mut self, cluster: ClusterId, who: impl FnOnce() -> String) {
        if self.persistence.adopt_cluster(self.now, cluster) {
            self.log(Severity::Info, format!("{} belongs to cluster {cluster}: adopted it", who()));
        }
    }

    /// Starts forming a cluster if the bootstrap conditions are met. The cluster exists only once
    /// its saved state is durable.
    pub(super) fn form_cluster(&mut self) {
        if self.cluster().is_some() || !self.persistence.may_save(self.now) {
            return;
        }
        if let Decision::Form(voters) = self.bootstrap_decision() {
            let cluster = Some(self.settings.cluster_to_form);
            let known = self.persistence.known().clone();
            let formed = self.persistence.start_forming(SavedState { cluster, voters, ..known });
            self.outputs.push_back(Output::Persist(formed));
        }
    }

    /// Decides whether to form a cluster. Must only be called while this load balancer has no
    /// cluster.
    pub(super) fn bootstrap_decision(&self) -> Decision {
        let fresh = self.registry.fresh();
        if let Some(cluster) = fresh.iter().find_map(|entry| entry.report.heard_of) {
            return Decision::Wait(Waiting::for_what(format!(
                "a member of cluster {cluster} to report here: another load balancer knows it"
            )));
        }

        // Select the servers that can be initial voters of a cluster formed here.
        let is_eligible = |entry: &&&Entry| {
            entry.report.may_found && entry.is_address_verified() && !entry.report.info.standby
        };

        // A load balancer that has not replied yet may know an existing cluster whose members do
        // not report to this load balancer.
        let unheard =
            fresh.iter().filter(is_eligible).find_map(|entry| entry.report.unheard.first());
        if let Some(lb) = unheard {
            return Decision::Wait(Waiting::for_what(format!(
                "load balancer {lb} to answer: it may know a cluster already. Start it, or leave \
                 it out of the lists of all servers"
            )));
        }

        let infos: Vec<_> =
            fresh.iter().filter(is_eligible).map(|entry| &entry.report.info).collect();
        // No existing cluster can have a newly generated key, so treat the wait as over.
        let waited = if self.is_key_new { BOOTSTRAP_WAIT } else { self.now };
        bootstrap::decide(waited, self.settings.expect, infos.into_iter())
    }

    /// Sets whether the cluster key was just generated. No existing cluster can have a new key, so
    /// the balancer then skips the wait for existing members to report.
    #[must_use]
    pub fn with_new_key(self, is_key_new: bool) -> Self {
        Balancer { is_key_new, ..self }
    }

    /// Requests a write of the saved state if one is due.
    pub(super) fn persist_if_due(&mut self) {
        let unsaved = self.persistence.start_save_if_due(self.now);
        self.outputs.extend(unsaved.map(Output::Persist));
    }

    /// Handles the completion of a write of the saved state, and logs a new cluster or an error.
    pub(super) fn handle_persisted(&mut self, result: Result<(), String>) {
        let formed = self.persistence.finish_save(self.now, result.is_ok());
        if let Some(SavedState { voters, .. }) = formed {
            let names: Vec<_> = voters.iter().map(|voter| &*voter.info.name).collect();
            let cluster = self.settings.cluster_to_form;
            let text = format!("cluster {cluster} is formed by {}", names.join(", "));
            self.log(Severity::Info, text);
        }
        if let Err(why) = result {
            self.log(Severity::Warning, format!("could not save the load balancer's state: {why}"));
        }
    }
}
