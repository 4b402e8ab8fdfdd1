//! Searches for [rivals](cluster::rivals), yields to them, or records that they have yielded. Two
//! clusters are rivals if a recovery has separated them, for example a cluster that was believed
//! lost and the cluster recovered from one of its servers. A cluster that yields stops permanently.
//!
//! A lost cluster finds the recovered one by itself. Its servers still consider the recovered
//! server a member, so they dial it. Two clusters that were recovered from the same lost cluster
//! would never meet that way. The leader of a recovered cluster therefore also dials its former
//! peers.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::control::ToPeer;
use cluster::ids::ClusterId;
use cluster::rivals::{self, Claim, Fork, StoppedRival, Verdict};
use model::settings::{Change, FORKS, STOPPED_RIVALS, Source};
use raft::{Index, Term, Time};

use super::network::send_to_peer;
use super::settings::EffectiveSettings;
use super::shutdown::Shutdown;
use super::{Links, Peers, elapsed};
use crate::requests::{Driver, Now};

/// The interval between searches at the addresses of former peers.
const SEARCH_EVERY: Duration = Duration::from_secs(3);

/// How long a rival's claim stays valid while the leader waits for its own log to be applied.
const CLAIM_TTL: Duration = Duration::from_secs(1);

/// A server's state regarding rival clusters.
#[derive(Default)]
pub(super) struct Rivals {
    searched_at: Option<Time>,
    /// The last rival about which this server has logged a warning.
    logged: Option<ClusterId>,
    /// A rival's claim on which this leader cannot decide yet, and the time at which it arrived.
    /// The leader must yield to this rival unless its own cluster has accepted a write. It knows
    /// that only after applying its entire log.
    undecided: Option<(Time, Claim)>,
    /// The rivals that have yielded but are not recorded in the settings yet.
    unrecorded: Vec<StoppedRival>,
    /// The term and index of the last entry in which this leader proposed to record stopped rivals.
    proposed: (Term, Index),
}

/// Returns this server's claim: the facts that rivals compare to decide which of them yields.
pub(super) fn claim(driver: &Driver, in_force: &EffectiveSettings) -> Claim {
    let node = driver.node();
    let members = driver.roster().linked();
    let leader = node.leader().map(|id| {
        let known = members.iter().find(|member| member.id.0 == id.0);
        known.map_or_else(|| format!("#{}", id.0), |member| member.info.name.clone())
    });
    Claim {
        cluster: driver.process().cluster,
        name: driver.process().info.name.clone(),
        peer: driver.process().info.peer,
        leader,
        last: (node.min_term_at(node.last_index()), node.last_index()),
        applied: driver.keystore().applied(),
        writes: driver.keystore().applied_totals().writes,
        forks: rivals::decode(in_force.settings().get(FORKS)),
        knows_forks: in_force.is_confirmed(),
        has_stopped: false,
        members: members.iter().map(|member| member.info.peer).collect(),
    }
}

/// [`Rivals`], bundled with the other components that it needs.
pub(super) struct RivalsHandler<'a> {
    pub(super) rivals: &'a mut Rivals,
    pub(super) effective_settings: &'a EffectiveSettings,
    pub(super) driver: &'a mut Driver,
    pub(super) shutdown: &'a mut Shutdown,
}

impl RivalsHandler<'_> {
    /// Handles a claim received directly from a rival.
    pub(super) fn handle_claim(&mut self, now: Now, rival: Claim, links: &mut impl Links) {
        let own = claim(self.driver, self.effective_settings);
        if self.rivals.logged.replace(rival.cluster) != Some(rival.cluster) {
            tracing::warn!(cluster = %rival.cluster, server = rival.name, "met a rival cluster that a recovery has split off");
        }
        // If the rival has stopped or is certain to yield, record that now. The rival sends a final
        // claim when it stops, but that message may be lost.
        if (rival.has_stopped || rival.verdict(&own) == Verdict::Yield)
            && let Some(loss) = rival.loss_for(&own)
        {
            self.note_stopped(loss);
        }
        if own.verdict(&rival) == Verdict::YieldIfNoWrites
            && let Some(leader) = self.driver.local.other_leader()
        {
            send_to_peer(
                leader,
                &ToPeer::Rival { claim: Box::new(rival), is_decided: false },
                links,
            );
            return;
        }
        self.judge(now.mono_us, rival, false, links);
    }

    /// Yields if the rival's claim requires it. `at` is when the claim arrived, and `is_decided` is
    /// whether a peer has already yielded.
    pub(super) fn judge(
        &mut self,
        at: Time,
        rival: Claim,
        is_decided: bool,
        links: &mut impl Links,
    ) {
        let own = claim(self.driver, self.effective_settings);
        let node = self.driver.node();
        let is_up_to_date = node.is_leader() && own.knows_forks && own.applied == node.last_index();
        match own.verdict(&rival) {
            Verdict::KeepRunning => {}
            Verdict::YieldIfNoWrites if !is_up_to_date && !is_decided => {
                self.rivals.undecided = Some((at, rival));
            }
            Verdict::Yield | Verdict::YieldIfNoWrites => self.yield_to(rival, links),
        }
    }

    /// Shuts this server down and notifies its peers, which may not be able to reach the rival
    /// themselves.
    fn yield_to(&mut self, rival: Claim, links: &mut impl Links) {
        self.driver.local.obstacles.stopping = true;
        self.shutdown.end_superseded(rival.cluster, Some(rival.peer));
        let message = ToPeer::Rival { claim: Box::new(rival), is_decided: true };
        let node = self.driver.node();
        for peer in node.membership().members.keys().filter(|id| **id != node.id()) {
            send_to_peer(*peer, &message, links);
        }
    }

    /// Remembers a rival that has yielded, until it is recorded in the settings.
    pub(super) fn note_stopped(&mut self, rival: StoppedRival) {
        merge(&mut self.rivals.unrecorded, rival);
    }

    /// Judges an undecided claim again, records stopped rivals, and searches for new ones. Call it
    /// several times a second.
    pub(super) fn tick(&mut self, now: Now, devices: &mut (impl Links + Peers)) {
        if let Some((at, rival)) = self.rivals.undecided.take()
            && elapsed(now, at) < CLAIM_TTL
        {
            self.judge(at, rival, false, devices);
        }
        if !self.rivals.unrecorded.is_empty() {
            self.record(now, devices);
        }
        let is_due = self.rivals.searched_at.is_none_or(|at| elapsed(now, at) >= SEARCH_EVERY);
        if is_due && self.driver.node().is_leader() && self.effective_settings.is_confirmed() {
            self.rivals.searched_at = Some(now.mono_us);
            self.search(devices);
        }
    }

    /// Dials the former peers that are not members of this cluster, in case they belong to a rival.
    fn search(&self, peers: &mut impl Peers) {
        let forks: Vec<Fork> = rivals::decode(self.effective_settings.settings().get(FORKS));
        for address in BTreeSet::from_iter(forks.into_iter().flat_map(|fork| fork.peers)) {
            if self.driver.roster().linked().iter().all(|member| member.info.peer != address) {
                peers.probe_rival(address);
            }
        }
    }

    /// Proposes to record the unrecorded rivals in the settings. A follower sends them to the
    /// leader.
    fn record(&mut self, now: Now, links: &mut impl Links) {
        let Rivals { unrecorded, proposed, .. } = &mut *self.rivals;
        let mut all: Vec<StoppedRival> =
            rivals::decode(self.effective_settings.settings().get(STOPPED_RIVALS));
        unrecorded.retain(|new| !all.iter().any(|known| known.covers(new)));
        if let Some(leader) = self.driver.local.other_leader() {
            for rival in unrecorded {
                send_to_peer(leader, &ToPeer::StoppedRival(rival.clone()), links);
            }
            return;
        }
        let node = self.driver.node();
        let applied = self.driver.keystore().applied();
        let term = node.term();
        // The proposal replaces the entire list of stopped rivals. Wait until all earlier settings
        // changes are applied, because a list built from outdated settings could omit a rival.
        let is_current = node.min_term_at(applied) == term && *proposed <= (term, applied);
        if unrecorded.is_empty() || !node.is_leader() || !is_current {
            return;
        }
        for rival in unrecorded {
            merge(&mut all, rival.clone());
        }
        let json = serde_json::to_string(&all)
            .expect("a list of stopped rivals always serializes to JSON");
        let change = Change::of(Source::Membership, STOPPED_RIVALS, Some(json));
        if self.driver.local.configure(now, &change).is_ok() {
            tracing::error!(rivals = ?all, "a rival cluster has yielded to this one: see `store status`");
            *proposed = (term, self.driver.node().last_index());
        }
    }
}

/// Adds a stopped rival to `list`. The list has one record per cluster: the one that reports the
/// largest loss of data.
fn merge(list: &mut Vec<StoppedRival>, new: StoppedRival) {
    if !list.iter().any(|known| known.covers(&new)) {
        list.retain(|known| known.cluster != new.cluster);
        list.push(new);
    }
}
