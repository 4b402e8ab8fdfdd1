//! The rules by which a leader keeps the list of load balancers, and names their master.
//!
//! | the master | the leader |
//! | --- | --- |
//! | reports, also while it drains | keeps it. Clients that hear of another one drop their requests |
//! | has ended for a restart | keeps it for [`RESTART_WITHIN`] |
//! | has stopped, or is no sentinel any more | names the first live one that is |
//! | was not heard for [`LB_SILENT_AFTER`] | does the same, and lists it as silent |
//! | was seen to end by another sentinel | waits only for [`GONE_AFTER`] |

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{LbList, LbState, ListedLb};
use model::limits::LB_SILENT_AFTER;
use raft::Term;

/// The next process of a load balancer must report within this time.
const RESTART_WITHIN: Duration = Duration::from_secs(10);

/// The silence that confirms the end of a process. A sentinel may mistake a closed connection for it.
const GONE_AFTER: Duration = Duration::from_millis(500);

/// A new leader misses nobody for this long. Load balancers need a moment to find a way to it.
const GRACE: Duration = Duration::from_millis(1500);

/// After a longer gap between two ticks, this process has stood still, and could hear nobody.
const STALL: Duration = Duration::from_secs(1);

/// Most load balancers in the list, which is in every report.
const MAX_LISTED: usize = 64;

/// A server's copy of the list, and when it has heard each load balancer.
#[derive(Default, Debug)]
pub(super) struct ListKeeper {
    pub(super) list: LbList,
    contacts: BTreeMap<(String, SocketAddr), Contact>,
    /// The term in which this server leads, and since when.
    leading: Option<(Term, Duration)>,
    ticked_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    heard_at: Duration,
    /// When this server has added it to the list, if it has.
    added_at: Option<Duration>,
}

fn key(lb: &ListedLb) -> (String, SocketAddr) {
    (lb.name.clone(), lb.client)
}

impl ListKeeper {
    /// Takes a load balancer's report of itself. `leads` is this server's term, if it is the leader.
    /// Returns whether the list has changed.
    pub(super) fn handle_report(
        &mut self,
        now: Duration,
        leads: Option<Term>,
        own: &ListedLb,
    ) -> bool {
        let mut all = self.list.balancers.clone();
        let known = all.iter_mut().find(|lb| lb.is(own));
        if known.is_some() {
            self.contact(now, own).heard_at = now;
        }
        let Some(term) = leads else { return false };
        if let Some(known) = known {
            *known = ListedLb { is_master: known.is_master, ..own.clone() };
        } else if own.state == LbState::Live {
            if all.len() >= MAX_LISTED {
                let Some(at) = all.iter().position(is_silent) else { return false };
                all.remove(at);
            }
            self.contacts.insert(key(own), Contact { heard_at: now, added_at: Some(now) });
            all.push(ListedLb { is_master: false, ..own.clone() });
            all.sort_by_key(key);
        }
        self.decide(term, all)
    }

    /// A sentinel has seen the process at `client` end. Returns whether the list has changed.
    pub(super) fn handle_gone(&mut self, now: Duration, term: Term, client: SocketAddr) -> bool {
        let mut all = self.list.balancers.clone();
        for lb in all.iter_mut().filter(|lb| lb.client == client && lb.state == LbState::Live) {
            if now >= self.contact(now, lb).heard_at + GONE_AFTER {
                lb.state = LbState::Silent;
            }
        }
        self.decide(term, all)
    }

    /// Misses those that were not heard. Returns whether the list has changed.
    pub(super) fn handle_tick(&mut self, now: Duration, leads: Option<Term>) -> bool {
        if now > std::mem::replace(&mut self.ticked_at, now) + STALL {
            self.contacts.values_mut().for_each(|contact| contact.heard_at = now);
        }
        let listed = &self.list.balancers;
        self.contacts.retain(|(name, client), _| {
            listed.iter().any(|lb| (&lb.name, &lb.client) == (name, client))
        });
        self.leading.take_if(|(term, _)| Some(*term) != leads);
        let Some(term) = leads else { return false };
        let (_, since) = *self.leading.get_or_insert((term, now));
        let mut all = self.list.balancers.clone();
        for lb in &mut all {
            let (limit, then) = match lb.state {
                LbState::Restarting => (RESTART_WITHIN, LbState::Silent),
                LbState::Draining | LbState::Stopped => (LB_SILENT_AFTER, LbState::Stopped),
                LbState::Live | LbState::Silent => (LB_SILENT_AFTER, LbState::Silent),
            };
            if now >= (self.contact(now, lb).heard_at + limit).max(since + GRACE) {
                lb.state = then;
            }
        }
        self.decide(term, all)
    }

    /// Forgets the silent load balancers of this name. Returns whether the list has changed.
    pub(super) fn remove(&mut self, term: Term, name: &str) -> bool {
        let mut all = self.list.balancers.clone();
        all.retain(|lb| lb.name != name || !is_silent(lb));
        self.decide(term, all)
    }

    fn contact(&mut self, now: Duration, lb: &ListedLb) -> &mut Contact {
        self.contacts.entry(key(lb)).or_insert(Contact { heard_at: now, added_at: None })
    }

    /// Whether a load balancer has ended, and come back with another name or address.
    fn has_moved(&self, lb: &ListedLb) -> bool {
        let heard_at = self.contacts.get(&key(lb)).map(|contact| contact.heard_at);
        let follows = |((name, client), contact): (&(String, SocketAddr), &Contact)| {
            (*name == lb.name) != (*client == lb.client) && contact.added_at > heard_at
        };
        matches!(lb.state, LbState::Silent | LbState::Restarting)
            && self.contacts.iter().any(follows)
    }

    /// Makes `all` the list, with a master if there can be one. Returns whether that is a change.
    fn decide(&mut self, term: Term, mut all: Vec<ListedLb>) -> bool {
        all.retain(|lb| lb.state != LbState::Stopped && !self.has_moved(lb));
        for lb in &mut all {
            lb.is_master &= lb.may_be_master && !is_silent(lb);
        }
        if !all.iter().any(|lb| lb.is_master) {
            let fit = all.iter_mut().filter(|lb| lb.may_be_master && lb.state == LbState::Live);
            if let Some(next) = fit.min_by_key(|lb| lb.client.ip().is_loopback()) {
                next.is_master = true;
                self.list.epoch += 1;
            }
        }
        let has_changed = all != self.list.balancers;
        if has_changed {
            let (newest_term, changes) = self.list.version;
            self.list.version = (term.max(newest_term), changes + 1);
            self.list.balancers = all;
        }
        has_changed
    }
}

fn is_silent(lb: &ListedLb) -> bool {
    lb.state == LbState::Silent
}
