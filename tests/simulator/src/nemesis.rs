//! Injects faults into the simulation and ends them again.

use raft::NodeId;

use crate::event::Event;
use crate::faults::Fault;
use crate::history::{Key, key_name};
use crate::host::DiskMode;
use crate::network::{Cut, lb_node};
use crate::operator::Wish;
use crate::process::Input;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// Clocks are at most this much fast or slow.
const DRIFT_PPM: u64 = 300_000;

/// The limit in runs with leases, which rely on it.
const DRIFT_WITH_LEASES_PPM: u64 = 100_000;

impl World {
    /// Starts the next fault. Each kind has its own random stream, so leaving one out does not
    /// change the others.
    pub(crate) fn fault(&mut self) {
        if self.healed {
            return;
        }
        self.fault_number += 1;
        let rng = &mut Rng::new(self.plan.seed, 1_000 + self.fault_number);
        let gap = rng.around(self.plan.fault_gap).max(1_000);
        let length = rng.around(self.plan.fault_length).max(5_000);
        self.queue.push(self.now + gap, Event::Fault);
        self.rot_founder(length);
        let kinds: Vec<Fault> = self.plan.faults.iter().filter(|fault| fault.is_event()).collect();
        if kinds.is_empty() {
            return;
        }
        // It needs a cluster that works, so it also comes before all others.
        let deposes = self.fault_number == 1 && kinds.contains(&Fault::DeposedLeader);
        let fault = if deposes { Fault::DeposedLeader } else { *rng.pick(&kinds) };
        if self.allowed.has(fault) {
            self.out
                .watch
                .trace
                .note(|| format!("fault: {} for {} ms", fault.name(), length / 1000));
            self.inflict(fault, length, rng);
        }
    }

    fn inflict(&mut self, fault: Fault, length: Micros, rng: &mut Rng) {
        if fault != Fault::LbLeaderCut {
            self.steady.begin_anew(self.now);
        }
        let host = rng.below(self.hosts.len() as u64) as usize;
        let leader = self.leader();
        match fault {
            Fault::Loss | Fault::Delay | Fault::Reorder | Fault::Duplicate => {}
            Fault::DeadAfter | Fault::LateMinority | Fault::OldLog => {}
            Fault::Partition | Fault::OneWay | Fault::Bridge => {
                let cut = self.draw_cut(fault, rng);
                self.cut(cut, length);
            }
            Fault::IsolateLeader => {
                let Some(leader) = leader else { return };
                let others: Vec<usize> = (0..self.hosts.len()).filter(|h| *h != leader).collect();
                self.cut(Cut::between(&[leader], &others, true), length);
            }
            Fault::LinkLoss => {
                let other = rng.below(self.hosts.len() as u64) as usize;
                self.links.lose((host, other), self.now);
                self.lose_link(host, other);
                self.lose_link(other, host);
            }
            Fault::Crash => self.crash(host, length),
            Fault::CrashAgain => self.crash_again(host, rng),
            Fault::DyingLeader => self.let_die(leader.unwrap_or(host), length, rng),
            Fault::GreedyClients => self.send_crowds(),
            Fault::LongAbsence => self.stay_away(host, rng),
            Fault::Stop => {
                let host = leader.filter(|_| rng.chance(500)).unwrap_or(host);
                self.ask_to_stop(host, length);
            }
            Fault::CrashLeader => self.crash(leader.unwrap_or(host), length),
            Fault::CrashAll => self.cut_power(length, rng),
            Fault::LoneLeader => self.leave_leader_alone(rng),
            Fault::RegionCut => self.cut_regions(length),
            Fault::Switchover => self.switch_over(length, rng),
            Fault::SlowSync => self.disk_mode(host, DiskMode::Slow, length),
            Fault::Configure => self.configure(host, length, rng),
            Fault::Upgrade => self.change_program(host, length, rng),
            Fault::FailingSync => self.disk_mode(host, DiskMode::Failing, length),
            Fault::DiskFull => self.disk_mode(host, DiskMode::Full, length),
            Fault::NoFiles => {
                let host = leader.filter(|_| rng.chance(500)).unwrap_or(host);
                self.disk_mode(host, DiskMode::NoFiles { fit: rng.below(20) as u8 }, length);
            }
            Fault::Drift => {
                let rate = rng.between(1_000_000 - self.drift_ppm(), 1_000_000 + self.drift_ppm());
                self.hosts[host].clock.set_rate(self.now, rate);
                self.note_drift();
            }
            Fault::WallJump => self.jump_clock(host, rng),
            Fault::Pause => self.pause(host, length),
            Fault::PauseLeader if rng.chance(300) => self.pause(leader.unwrap_or(host), length),
            Fault::PauseLeader => {
                let length = length + 2 * self.plan.election_max;
                self.pause_on_send = Some((leader.unwrap_or(host), length));
            }
            Fault::Transfer if !self.lbs.is_empty() && rng.chance(500) => {
                self.wish(Wish::Transfer, length);
            }
            Fault::Transfer => {
                if let Some(leader) = leader {
                    self.give(leader, Input::Transfer);
                }
            }
            Fault::Campaign => self.give(host, Input::Campaign),
            Fault::Churn => self.let_leave(host, length, rng),
            Fault::LbLoss => self.end_lb(length, rng),
            Fault::LbCut => {
                let cut = self.draw_lb_cut(rng);
                self.cut(cut, length);
            }
            Fault::DeposedLeader => self.depose_unnoticed(length, rng),
            Fault::LbLeaderCut => self.cut_lb_from_leader(length, rng),
            Fault::Wipe if self.can_spare(host) => self.wipe(host),
            Fault::BitRot if self.may_rot(host) => self.rot(host, length, rng),
            Fault::RotAnywhere if !self.one_is_put_back() => self.rot(host, length, rng),
            Fault::MemoryRot if self.may_rot(host) => self.rot_memory(host, rng),
            Fault::Rollback => self.put_one_back(host, length),
            Fault::LostFiles if self.may_rot(host) => self.lose_files(host, length, rng),
            Fault::LostWrites if self.may_rot(host) => self.lose_write(host, length, rng),
            Fault::Wipe | Fault::BitRot | Fault::RotAnywhere => {}
            Fault::MemoryRot | Fault::LostFiles | Fault::LostWrites => {}
        }
    }

    fn leave_leader_alone(&mut self, rng: &mut Rng) {
        let Some(leader) = self.leader() else { return };
        let followers = Vec::from_iter(self.members().filter(|host| *host != leader));
        let length = *rng.pick(&[700_000, 2_000_000, 6_000_000]);
        for host in followers.iter().take(followers.len() / 2 + 1) {
            self.crash(*host, length);
        }
    }

    pub(crate) fn drift_ppm(&self) -> u64 {
        if self.plan.lease_reads { DRIFT_WITH_LEASES_PPM } else { DRIFT_PPM }
    }

    /// Damages data on a disk. Mostly a restart finds it, otherwise the next reader.
    ///
    /// If another server lacks entries that this one had, the power often fails for all. That other
    /// server may then ask for the vote of the damaged one, before anybody has repaired it.
    fn rot(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        let disk = &mut self.hosts[host].disk;
        let Some(what) = disk.id.and_then(|_| disk.damage(rng)) else { return };
        self.out.watch.trace.note(|| format!("bits rot on h{host}: {what}"));
        if !rng.chance(700) {
            return;
        }
        let last = self.hosts[host].disk.last();
        let is_ahead = self.hosts.iter().any(|other| {
            let is_member = other.disk.id.is_some();
            is_member && !other.disk.last().covers(last)
        });
        match is_ahead && rng.chance(500) {
            true => self.cut_power(length, rng),
            false => self.crash(host, length),
        }
    }

    /// Damages the server from which a cluster has grown, while its checkpoint is from before that.
    /// Random damage rarely meets this case.
    fn rot_founder(&mut self, length: Micros) {
        for host in 0..self.hosts.len() {
            if self.allowed.has(Fault::BitRot)
                && self.may_rot(host)
                && self.hosts[host].disk.damage_growth()
            {
                self.out
                    .watch
                    .trace
                    .note(|| format!("bits rot on h{host}: its first entry is damaged"));
                self.steady.begin_anew(self.now);
                self.crash(host, length);
            }
        }
    }

    fn cut_power(&mut self, length: Micros, rng: &mut Rng) {
        for host in 0..self.hosts.len() {
            self.crash(host, rng.around(length) + 1);
        }
    }

    /// Stops a server, which then finds its log changed.
    fn lose_files(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        self.crash(host, length);
        let at = &mut self.hosts[host];
        let earlier = at.earlier.as_ref().filter(|earlier| earlier.id == at.disk.id);
        let what = at.disk.lose_files(earlier, rng);
        self.out.watch.trace.note(|| format!("files of h{host} are lost: {what}"));
    }

    /// Flips a bit of an item, but not of the one that is written at the end, when no fault is
    /// allowed any more.
    fn rot_memory(&mut self, host: usize, rng: &mut Rng) {
        let keys = (self.plan.work.registers + self.plan.work.counters) as Key;
        let key = rng.between(1, u64::from(keys) - 1) as Key;
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.replica.driver_mut().keystore_mut().corrupt_item(&key_name(key)) {
            process.rotten = true;
            self.out.watch.trace.note(|| format!("a bit of k{key} flips in the memory of h{host}"));
        }
    }

    /// Pauses a host at the worst moment: after its requests for votes have left. Its network is
    /// cut for longer, once the answers have arrived. When it continues, it reads those, but
    /// nothing of what it has missed.
    pub(crate) fn pause_mid_question(&mut self, host: usize, length: Micros) {
        self.pause(host, length);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
        let after = 4 * self.plan.network.latency + 2 * self.plan.sync;
        let cut = Cut::between(&[host], &others, true);
        self.queue.push(self.now + after, Event::Cut(cut, length * 2));
    }

    fn draw_cut(&mut self, fault: Fault, rng: &mut Rng) -> Cut {
        let lbs = (0..self.lbs.len()).map(lb_node);
        let mut order: Vec<usize> = (0..self.hosts.len()).chain(lbs).collect();
        for position in (1..order.len()).rev() {
            order.swap(position, rng.below(position as u64 + 1) as usize);
        }
        let at = if order.len() < 2 { 0 } else { rng.between(1, order.len() as u64 - 1) as usize };
        let (one, other) = order.split_at(at);
        match fault {
            Fault::Bridge => Cut::between(one, other.get(1..).unwrap_or(&[]), true),
            Fault::OneWay => Cut::between(one, other, false),
            _ => Cut::between(one, other, true),
        }
    }

    /// Cuts off one load balancer from some hosts, in one direction or both.
    fn draw_lb_cut(&self, rng: &mut Rng) -> Cut {
        let lb = [lb_node(rng.below(self.lbs.len() as u64) as usize)];
        let share = *rng.pick(&[300, 700, 1000]);
        let hosts: Vec<usize> = (0..self.hosts.len()).filter(|_| rng.chance(share)).collect();
        match rng.below(3) {
            0 => Cut::between(&lb, &hosts, false),
            1 => Cut::between(&hosts, &lb, false),
            _ => Cut::between(&lb, &hosts, true),
        }
    }

    /// Stops or kills a load balancer.
    pub(crate) fn end_lb(&mut self, length: Micros, rng: &mut Rng) {
        let lb = rng.below(self.lbs.len() as u64) as usize;
        let forgets = rng.chance(500);
        match rng.chance(300) {
            true => self.stop_lb(lb, length),
            false => self.lose_lb(lb, length, forgets),
        }
    }

    /// Cuts off one load balancer from the leader.
    fn cut_lb_from_leader(&mut self, length: Micros, rng: &mut Rng) {
        let Some(leader) = self.leader() else { return };
        let lb = lb_node(rng.below(self.lbs.len() as u64) as usize);
        // Long enough to be noticed, and for the cluster to continue without the server.
        let length = length + rng.between(2_000_000, 6_000_000);
        self.cut(Cut::between(&[lb], &[leader], true), length);
    }

    pub(crate) fn cut(&mut self, cut: Cut, length: Micros) {
        self.out.watch.trace.note(|| format!("links cut: {:?}", cut.0));
        // Some conditions may have held only for a moment.
        self.mind_steadiness();
        self.network.cut(&cut);
        self.queue.push(self.now + length, Event::Mend(cut));
    }

    fn lose_link(&mut self, host: usize, to: usize) {
        let peer: Option<NodeId> = self.hosts[to].disk.id;
        if let Some(peer) = peer.filter(|_| host != to) {
            self.link_lost(host, peer);
        }
    }

    pub(crate) fn disk_mode(&mut self, host: usize, mode: DiskMode, length: Micros) {
        self.hosts[host].disk_mode = mode;
        self.queue.push(self.now + length, Event::DiskFine { host });
    }
}
