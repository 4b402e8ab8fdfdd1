//! The cluster's settings. Servers report their version, and the load balancer asks for a newer one.
//!
//! It forgets them when it ends. Until it has the newest ones that a server reports, it serves no
//! data: it might let in a client that the cluster does not admit.

use std::sync::Arc;
use std::time::Duration;

use cluster::control::ToServer;
use model::settings::{ClusterSettings, Conflict, Options};

use super::Balancer;
use crate::cluster::registry::LinkId;

/// A question without an answer is repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// What a load balancer knows of the settings.
#[derive(Default, Debug)]
pub(super) struct KnownSettings {
    settings: Arc<ClusterSettings>,
    /// A server has reported settings that a leader has confirmed.
    has_heard: bool,
    /// A server that is alive has newer ones.
    is_behind: bool,
    asked_at: Option<Duration>,
    options: Options,
}

impl Balancer {
    /// The cluster's settings, and whether they are the newest.
    pub fn cluster_settings(&self) -> (&Arc<ClusterSettings>, bool) {
        (&self.known.settings, self.known.has_heard && !self.known.is_behind)
    }

    /// Takes this load balancer's own options.
    pub fn handle_options(&mut self, options: Options) {
        self.known.options = options;
    }

    /// Those of its options that differ from the cluster's settings.
    pub fn conflicts(&self) -> Vec<Conflict> {
        match self.known.has_heard {
            true => self.known.settings.conflicts(&self.known.options),
            false => Vec::new(),
        }
    }

    /// Asks for the settings if a member has newer ones.
    pub(super) fn follow_settings(&mut self) {
        let members = || self.registry.iter().filter(|entry| entry.is_live() && !entry.is_fresh());
        let (known, now) = (&mut self.known, self.now);
        let newest = members().max_by_key(|entry| entry.report.settings.version);
        let newer = newest.filter(|it| it.report.settings.version > known.settings.version());
        known.is_behind = newer.is_some();
        known.has_heard |=
            !known.is_behind && members().any(|entry| !entry.report.settings.is_pending);
        if let Some(link) = newer.and_then(|entry| entry.link)
            && known.asked_at.is_none_or(|at| now >= at + REPEAT_AFTER)
        {
            known.asked_at = Some(now);
            self.send(link, ToServer::AskSettings);
        }
    }

    /// Takes a member's answer.
    pub(super) fn told_settings(&mut self, link: LinkId, settings: ClusterSettings) {
        let is_member = self.registry.iter().any(|it| it.link == Some(link) && !it.is_fresh());
        if is_member && settings.version() > self.known.settings.version() {
            (self.known.settings, self.known.asked_at) = (Arc::new(settings), None);
        }
    }
}
