//! Simulates external membership changes, in which hosts join the cluster, start over with an empty
//! directory, leave and return. Also restricts the faults to those from which the cluster is
//! guaranteed to recover.

use cluster::ids::{ClusterId, ServerId};
use raft::{Membership, NodeId};
use replica::control;
use replica::control::membership::{self, Assignment};
use replica::control::pending_member::LbMessageOutcome;
use transport::Lane;

use crate::control::{address_of, is_removal};
use crate::event::Event;
use crate::faults::Fault;
use crate::host::Host;
use crate::network::Cut;
use crate::operator::{Afterwards, Wish};
use crate::oracle::Violation;
use crate::process::Input;
use crate::queue::Micros;
use crate::regions::is_standby;
use crate::rng::Rng;
use crate::world::World;

/// Longer than any run.
const FOR_EVER: Micros = Micros::MAX / 4;

/// A server that a load balancer refuses ends, and is started again after this time.
const RESTART: Micros = 500_000;

/// An operator gives up after this time.
const LEAVES_WITHIN: Micros = 8_000_000;

/// Of the servers to remove, this many in a thousand hang, and continue later.
const HANGS: u64 = 350;

/// A member that is restarted is away for this long.
const STARTS_ANEW: Micros = 50_000;

/// A member that its leader has not heard for this long, or for half of `dead_after`, may soon be
/// removed.
const SILENT_FOR: Micros = 500_000;

impl World {
    /// Handles a load balancer's message to a server that is not a member yet.
    pub(crate) fn fresh_hears(
        &mut self,
        host: usize,
        lb: usize,
        message: cluster::control::ToServer,
    ) {
        let heard = self.hosts[host].pending.handle_lb_message(address_of(lb), message);
        if matches!(heard, LbMessageOutcome::Dismissed(_)) {
            self.hosts[host].disk.incarnations.confirm_last();
        }
        match heard {
            LbMessageOutcome::Registered { report_changed: true, .. } => self.report_change(host),
            LbMessageOutcome::Stops(why) | LbMessageOutcome::Dismissed(why) => {
                self.out.watch.trace.note(|| format!("h{host} ends: lb-{} {why}", lb + 1));
                self.crash(host, RESTART);
            }
            // The server dies before it has recorded that.
            LbMessageOutcome::Joins(_) if self.lb_forms_cluster() && self.disk_rng.chance(50) => {
                self.out.watch.trace.note(|| format!("h{host} dies when it is to join"));
                self.crash(host, RESTART);
            }
            LbMessageOutcome::Joins(assignment) => self.join(host, lb, &assignment),
            LbMessageOutcome::Registered { report_changed: false, .. }
            | LbMessageOutcome::Nothing => {}
        }
    }

    fn join(&mut self, host: usize, lb: usize, assignment: &Assignment) {
        let Assignment { cluster, id, ref voters, .. } = *assignment;
        self.out.watch.trace.note(|| format!("h{host} is {id} from now on"));
        let first = Membership::from_voters(
            voters
                .iter()
                .map(|voter| (NodeId(voter.id.0), membership::encode_raft_info(&voter.info))),
        );
        self.adopt(host, cluster, NodeId(id.0), first);
        self.start(host);
        if !voters.is_empty() {
            let message = assignment.to_message();
            self.give(host, control::Input::FromLb { lb: address_of(lb), message });
        }
    }

    /// Makes the folder of a host that of a member.
    pub(crate) fn adopt(&mut self, host: usize, cluster: ClusterId, id: NodeId, first: Membership) {
        let other = self.hosts.iter().find_map(|host| host.disk.cluster.filter(|c| *c != cluster));
        if let Some(other) = other {
            let what = format!("h{host} is in cluster {cluster}, others are in {other}");
            self.out.watch.fail(Violation::new("one cluster", what));
        }
        self.move_in(host, id);
        self.out.watch.founded(&first);
        self.hosts[host].disk.adopt(cluster, id, first);
    }

    fn move_in(&mut self, host: usize, id: NodeId) {
        if let Some(home) = self.homes.insert(id, host).filter(|home| *home != host) {
            let what = format!("{id} is on h{home} and on h{host}");
            self.out.watch.fail(Violation::new("an id has one home", what));
        }
    }

    /// Lets a removed server return with all its data, under the id that the cluster has given to
    /// its folder.
    pub(crate) fn rejoin(&mut self, host: usize, id: ServerId) {
        self.out.watch.trace.note(|| format!("h{host} comes back as {id}"));
        let Some(life) = self.stop_process(host) else { return };
        self.move_in(host, NodeId(id.0));
        self.hosts[host].disk.id = Some(NodeId(id.0));
        let at = self.now + self.disk_rng.between(500, 20_000);
        self.queue.push(at, Event::Start { host, life });
    }

    /// Lets the host of a removed server start over, unless it has already returned under another
    /// id.
    pub(crate) fn start_over(&mut self, id: NodeId) {
        self.operators.starting_over -= 1;
        if let Some(&host) = self.homes.get(&id)
            && self.hosts[host].disk.id == Some(id)
            && !self.is_member(id)
        {
            self.wipe(host);
        }
    }

    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.out.watch.membership.1.members.contains_key(&id)
    }

    /// Removes members whose folder is lost for good, if the servers do not notice that themselves.
    pub(crate) fn forget_lost(&mut self) {
        if self.plan.dead_after > 0 && !self.healed {
            return;
        }
        let members = self.out.watch.membership.1.members.iter();
        // A server that reaches no load balancer learns of no new id, either.
        let lives = |id: NodeId, host: &Host| !host.unlisted || host.disk.id == Some(id);
        let lost = members.filter(|(id, member)| {
            if self.home_of(**id).is_some() {
                return false;
            }
            let folder = membership::decode_raft_info(&member.info).map(|info| info.folder);
            let is_there = |host: &Host| folder == Some(host.member_info().folder);
            !self.hosts.iter().any(|host| is_there(host) && lives(**id, host))
        });
        let lost: Vec<NodeId> = lost.map(|(id, _)| *id).collect();
        for id in lost {
            if !self.operators.want_gone(id) {
                self.wish(Wish::Forget(id), FOR_EVER);
            }
        }
    }

    /// Whether a voter can be spared: every member runs, is in contact and has all its data, and
    /// all agree on a membership of at least three voters. Taking away more would also lose data.
    pub(crate) fn can_spare(&self, host: usize) -> bool {
        let members = &self.out.watch.membership.1.members;
        self.is_of_settled_voters(host)
            && members
                .keys()
                .all(|id| self.home_of(*id).is_some_and(|host| host.driver().is_some()))
            && self.impaired() == 0
            && !self.is_about_to_remove()
    }

    /// Whether a leader may soon remove a silent server. For half of `dead_after` at most, it still
    /// counts a server that has lost its disk as alive, and would rely on it.
    pub(crate) fn is_about_to_remove(&self) -> bool {
        let silent_for = SILENT_FOR.min(self.plan.dead_after / 2);
        let hears_all = |host: &Host| {
            let now = host.clock.now(self.now).mono_us;
            host.driver().filter(|driver| driver.node().is_leader()).is_none_or(|leader| {
                let peers = leader.node().status().peers;
                peers.iter().all(|peer| now.saturating_sub(peer.last_contact) <= silent_for)
            })
        };
        self.plan.dead_after > 0 && !self.hosts.iter().all(hears_all)
    }

    /// Whether bits may rot on a host, so that the cluster is certain to recover. A majority of the
    /// voters must keep all its data. Then every committed entry is on one of them, and the one
    /// with the longest log has all of them. The majority can elect it, and it supplies the others.
    /// Meanwhile, no server is removed and no other disk is lost.
    pub(crate) fn may_rot(&self, host: usize) -> bool {
        let voters = self.out.watch.membership.1.voters().count();
        let disk = &self.hosts[host].disk;
        let more = usize::from(!self.is_impaired(&self.hosts[host]) || disk.id.is_none());
        self.is_of_settled_voters(host)
            && self.impaired() + more <= (voters - 1) / 2
            && !self.one_is_put_back()
    }

    /// Whether the host belongs to a voter, at least three servers vote, and no change of the
    /// membership is coming.
    pub(crate) fn is_of_settled_voters(&self, host: usize) -> bool {
        let membership = &self.out.watch.membership.1;
        let agree = self
            .hosts
            .iter()
            .filter_map(|host| host.driver())
            .filter(|driver| membership.members.contains_key(&driver.node().id()))
            .all(|driver| driver.node().membership() == membership);
        let voter = self.hosts[host].disk.id.is_some_and(|id| membership.is_voter(id));
        voter
            && self.operators.want_nobody_gone()
            && !self.removal_is_ordered()
            && membership.voters().count() >= 3
            && membership.members.keys().all(|id| self.home_of(*id).is_some())
            && agree
    }

    /// Whether an order may still be carried out after its operator has given up.
    fn removal_is_ordered(&self) -> bool {
        let waits = |input: &Input| match input {
            Input::Replica { input: control::Input::FromLb { message, .. }, .. } => {
                is_removal(message)
            }
            Input::Replica { input: control::Input::Frame { lane, .. }, .. } => {
                *lane == Lane::Control
            }
            _ => false,
        };
        let inboxes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        self.operators.handed_on > 0
            || self.control.brings_removal()
            || inboxes.into_iter().any(|process| process.inbox.iter().any(waits))
    }

    /// The host with the folder of a server, if it still exists.
    fn home_of(&self, id: NodeId) -> Option<&Host> {
        let host = self.homes.get(&id).map(|host| &self.hosts[*host]);
        host.filter(|host| host.disk.id == Some(id))
    }

    /// The number of members that have lost data.
    pub(crate) fn impaired(&self) -> usize {
        let members = self.out.watch.membership.1.members.keys();
        members.filter_map(|id| self.home_of(*id)).filter(|host| self.is_impaired(host)).count()
    }

    fn is_impaired(&self, host: &Host) -> bool {
        let floor = host.driver().and_then(|driver| driver.node().floor());
        let rotten = host.process.as_ref().is_some_and(|process| process.rotten);
        host.put_back
            || host.disk.is_damaged()
            || host.disk.wants_refetch
            || host.disk.floor.is_some()
            || floor.is_some()
            || rotten
    }

    /// Whether this run may lose data for good.
    pub(crate) fn rots_anywhere(&self) -> bool {
        self.allowed.has(Fault::RotAnywhere)
    }

    /// Has a server removed. It may run on, or be away at that moment and return with all its data
    /// or with none.
    pub(crate) fn let_leave(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        let Some(id) = self.hosts[host].disk.id else { return };
        let stray = rng.chance(500);
        let starts_over = rng.chance(500);
        let direct = rng.chance(300);
        let way = rng.below(4);
        if !self.can_spare(host) {
            // The removal of one of two voters, for example, must be refused. This is not done
            // while a disk is lost, because that server counts as live for a second.
            let members = &self.out.watch.membership.1.members;
            if self.impaired() == 0 && members.keys().all(|id| self.home_of(*id).is_some()) {
                self.wish(Wish::Leave(id, Afterwards::Stays), length.min(LEAVES_WITHIN));
            }
            return;
        }
        self.out.watch.trace.note(|| format!("h{host} is to leave"));
        if self.leader() == Some(host) && direct {
            // The core allows some changes that the server refuses.
            self.out.watch.repairs.leaving.insert(id);
            return self.give(host, Input::Change(raft::Change::Remove(id)));
        }
        if rng.chance(HANGS) {
            self.pause(host, LEAVES_WITHIN);
            let afterwards = Afterwards::GoesOn(rng.between(800_000, 3_000_000));
            return self.wish(Wish::Leave(id, afterwards), LEAVES_WITHIN);
        }
        match way {
            0 => self.crash(host, 2 * length),
            1 => {
                let others: Vec<usize> = (0..self.hosts.len()).filter(|o| *o != host).collect();
                self.cut(Cut::between(&[host], &others, true), 2 * length);
            }
            2 => self.pause(host, 2 * length),
            _ => {}
        }
        let afterwards = match starts_over {
            true => Afterwards::StartsOver(length),
            false => Afterwards::Stays,
        };
        if stray {
            // The server reaches no load balancer any more, so nobody stops it, and it cannot
            // return.
            self.lose_links_of(host);
            self.hosts[host].unlisted = true;
        }
        self.wish(Wish::Leave(id, afterwards), LEAVES_WITHIN);
    }

    /// Lets a removed server that was hanging continue. Before that, another member is restarted,
    /// which the leader records, because the record of the removal must survive further changes.
    pub(crate) fn let_go_on(&mut self, id: NodeId, after: Micros) {
        let Some(&host) = self.homes.get(&id).filter(|_| !self.healed) else { return };
        self.steady.begin_anew(self.now);
        let leader = self.leader();
        let is_member = |other: &usize| {
            let at = &self.hosts[*other];
            at.driver().is_some() && at.disk.id.is_some_and(|id| self.is_member(id))
        };
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        if let Some(other) = others.filter(is_member).find(|other| Some(*other) != leader) {
            self.crash(other, STARTS_ANEW);
        }
        let life = self.hosts[host].life;
        self.queue.push(self.now + after, Event::Resume { host, life });
    }

    /// Removed servers that are still running.
    pub(crate) fn strays(&self) -> impl Iterator<Item = usize> + '_ {
        let members = &self.out.watch.membership.1.members;
        let hosts = self.hosts.iter().filter(|host| host.process.is_some());
        let stray = |id: &NodeId| !members.contains_key(id);
        hosts.filter(move |host| host.disk.id.is_some_and(|id| stray(&id))).map(|host| host.number)
    }

    /// Whether no admission, removal or switchover is pending.
    pub(crate) fn membership_is_settled(&self) -> bool {
        let membership = &self.out.watch.membership.1;
        let members = &membership.members;
        self.lbs.iter().all(|lb| lb.is_up())
            && !self.is_switching()
            && self.operators.want_nobody_gone()
            && self.hosts.iter().all(|host| {
                host.unlisted || host.disk.id.is_some_and(|id| members.contains_key(&id))
            })
            && members.keys().all(|id| membership.is_voter(*id) || is_standby(membership, *id))
            && members.keys().all(|id| {
                self.homes.get(id).is_some_and(|host| self.hosts[*host].disk.id == Some(*id))
            })
    }
}
