//! Simulates the links between hosts. A message is delivered only over a link that one side has
//! opened.
//!
//! The production `dialling` module decides who connects to whom, based on the possibly outdated
//! membership that each server knows. A host's address is fixed, so a server that dials a former
//! member reaches whichever server now runs on that host. Both ends then use the production `gate`
//! to decide whether to accept each other.
//!
//! A link is established by the first message that could use it, and lasts until it breaks or
//! either process exits. A network partition delays the messages on existing links and prevents new
//! links, but does not break any.

use std::collections::BTreeMap;

use raft::NodeId;
use replica::control::membership::gate::LinkRefusal;
use replica::control::network::dial_delay;

use crate::bugs::Bug;
use crate::control::micros;
use crate::event::Event;
use crate::jobs::Due;
use crate::network::Lane;
use crate::plan::MAX_HOSTS;
use crate::queue::Micros;
use crate::world::World;

/// The links of all pairs of hosts.
#[derive(Default)]
pub(crate) struct Links {
    /// By the smaller host, then the other one.
    pairs: [[Pair; MAX_HOSTS]; MAX_HOSTS],
    /// Whether a request or an answer from one host to another was dropped, and neither knows.
    has_dropped: [[bool; MAX_HOSTS]; MAX_HOSTS],
}

#[derive(Clone, Copy, Default)]
struct Pair {
    is_up: bool,
    /// The time since which there is none.
    since: Micros,
}

impl Links {
    fn pair(&mut self, (one, other): (usize, usize)) -> &mut Pair {
        &mut self.pairs[one.min(other)][one.max(other)]
    }

    /// Breaks the link between two hosts.
    pub(crate) fn lose(&mut self, between: (usize, usize), now: Micros) {
        *self.pair(between) = Pair { is_up: false, since: now };
    }

    /// Removes the links of a host whose process begins or ends.
    pub(crate) fn lose_all(&mut self, host: usize, now: Micros) {
        (0..MAX_HOSTS).for_each(|other| self.lose((host, other), now));
    }
}

impl World {
    /// Sends what the server `id` on this host has for others.
    pub(crate) fn send_frames(&mut self, host: usize, id: NodeId) {
        // First, because a frame may open a link to a later process than the one that is meant.
        for (peer, why) in std::mem::take(&mut self.out.turned_away) {
            self.close_to(host, peer, why);
        }
        let mut frames = std::mem::take(&mut self.out.frames);
        for (to, lane, frame, chain) in frames.drain(..) {
            let Some(&home) = self.homes.get(&to) else { continue };
            let is_up = self.carries((host, home));
            self.mind_drops([(host, id), (home, to)], lane, is_up);
            if !is_up {
                continue;
            }
            let from = (host, id);
            let to = (home, to);
            let late = self.out.paths.delay(self.now, (host, home), &mut self.disk_rng);
            let [first, second] = self.network.send(self.now, (host, home), lane, late);
            let arrivals = usize::from(first.is_some()) + usize::from(second.is_some());
            self.operators.handed_on += if lane == Lane::Control { arrivals } else { 0 };
            // Doubled frames are rare: only they are cloned.
            let again = second.map(|at| (at, frame.clone()));
            if let Some(at) = first {
                self.queue.push(at, Event::Frame { from, to, lane, frame, chain });
            }
            if let Some((at, frame)) = again {
                self.queue.push(at, Event::Frame { from, to, lane, frame, chain });
            }
        }
        // The next turn uses its memory again.
        self.out.frames = frames;
    }

    /// A real link delivers a request and its answer, or breaks. Waiters rely on that, as their
    /// polls last long. So in their runs, both ends learn of a drop when frames get through again.
    fn mind_drops(&mut self, [from, to]: [(usize, NodeId); 2], lane: Lane, is_up: bool) {
        let has_dropped = &mut self.links.has_dropped[from.0][to.0];
        if !is_up || self.network.is_cut(from.0, to.0) {
            *has_dropped |= lane == Lane::Request && self.clients.history.jobs.is_kept;
        } else if std::mem::take(has_dropped) {
            for due in [Due::LinkLost(from.0, to.1), Due::LinkLost(to.0, from.1)] {
                self.queue.push(self.now, Event::Jobs(due, self.round));
            }
        }
    }

    /// Whether there is a link between two hosts, or one can be opened now.
    pub(crate) fn carries(&mut self, between: (usize, usize)) -> bool {
        let Pair { is_up, since } = *self.links.pair(between);
        if is_up {
            return true;
        }
        let (one, other) = between;
        let gets_through = !self.network.is_cut(one, other) && !self.network.is_cut(other, one);
        let waited = self.now.saturating_sub(since);
        if gets_through
            && (self.dials(one, other, waited) || self.dials(other, one, waited))
            && self.accepts(one, other)
            && self.accepts(other, one)
        {
            self.links.pair(between).is_up = true;
            self.tell_incarnations(one, other);
            self.tell_incarnations(other, one);
        }
        self.links.pair(between).is_up
    }

    /// Whether the server on host `at` accepts a link to the one on host `of`.
    fn accepts(&mut self, at: usize, of: usize) -> bool {
        let process = |host: usize| self.hosts[host].process.as_ref();
        let (Some(here), Some(there)) = (process(at), process(of)) else { return false };
        let id = there.id;
        let party = there.party.clone();
        let acknowledged = here.replica.acknowledged(id);
        let checked = here.ports.gate.check(&party, acknowledged, None);
        match checked {
            Ok(id) => {
                if let Some(here) = &mut self.hosts[at].process {
                    here.ports.gate.record_process(id, &party);
                }
                true
            }
            Err(why) => {
                self.tell_turned_away(of, why);
                false
            }
        }
    }

    /// The server on `host` no longer accepts the last process of `peer`. That may have no link.
    fn close_to(&mut self, host: usize, peer: NodeId, why: LinkRefusal) {
        let Some(&other) = self.homes.get(&peer) else { return };
        if self.links.pair((host, other)).is_up {
            self.close_peer_link(host, peer);
            let life = self.hosts[host].life;
            self.queue.push(self.now, Event::LinkLost { host, life, peer });
            self.tell_turned_away(other, why);
        }
    }

    /// A server ends if it was turned away for good.
    fn tell_turned_away(&mut self, host: usize, why: LinkRefusal) {
        if let LinkRefusal::Permanent(why) = why {
            let life = self.hosts[host].life;
            self.queue.push(self.now, Event::TurnedAway { host, life, why });
        }
    }

    /// Whether the server on host `from` dials the one on host `to`, after this time without a
    /// link. It may be another server than it expects.
    fn dials(&self, from: usize, to: usize, waited: Micros) -> bool {
        let at = |host: usize| self.hosts[host].process.as_ref();
        let (Some(caller), Some(_)) = (at(from), at(to)) else { return false };
        let members = caller.driver().roster().linked();
        let addresses: BTreeMap<_, _> =
            members.iter().map(|member| (NodeId(member.id.0), member.info.peer)).collect();
        let address = self.hosts[to].member_info().peer;
        let is_due = |peer: &NodeId| {
            let after = dial_delay(caller.id, *peer, &addresses).map(micros);
            let planted = self.bug == Some(Bug::OneDials);
            after.is_some_and(|after| if planted { after == 0 } else { waited >= after })
        };
        addresses.iter().any(|(peer, at)| *at == address && is_due(peer))
    }
}
