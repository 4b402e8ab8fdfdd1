//! Simulates one server of a shard, which runs the production server loop.

use std::sync::Arc;
use std::time::Duration;

use cluster::control::{Hello, MemberInfo, Party};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::version::NEWEST;
use raft::{Config, Member, Membership, NodeId, Suffrage};
use replica::control::{Input, LogStore as _, Replica, Settings, StartupFiles, Turn, WriteOutcome};
use replica::requests::{Driver, Node, Now, ProcessInfo, Thresholds, encode_raft_info};
use state::keystore::KeystoreLimits;

use super::devices::Devices;
use super::disk::Disk;
use super::site::{HOSTS, Site};
use crate::rng::Rng;

pub(super) struct Server {
    replica: Replica,
    pub(super) devices: Devices,
    has_input: bool,
}

/// Returns the id of the server on a host.
pub(super) fn id_of(host: usize) -> NodeId {
    NodeId(host as u64 + 1)
}

impl Server {
    pub(super) fn start(
        cluster: ClusterId,
        site: Site,
        host: usize,
        now: Now,
        rng: &mut Rng,
        disk: Disk,
    ) -> Server {
        let (keystore, restored) = disk.load(membership(site), rng);
        let found = StartupFiles::new(&restored, keystore.memory_bytes(), false);
        let process = ProcessInfo {
            info: member_info(site, host),
            cluster,
            pid: 1,
            counters: Arc::default(),
            started_ms: now.wall_ms,
            session_seed: rng.next(),
            newest: NEWEST,
        };
        let node = Node::new(now.mono_us, Config::new(id_of(host), rng.next()), restored);
        let mut driver = Driver::new(node, keystore, process);
        driver.limit_scripts_by_steps();
        if let Some(part_bytes) = disk.checkpoint.message_bytes {
            driver.set_thresholds(Thresholds { part_bytes, ..Thresholds::default() });
        }
        let settings = Settings {
            dead_after: Duration::ZERO,
            checkpoint_after_bytes: 1 << 30,
            lbs: HOSTS,
            is_fixed: false,
        };
        let options = disk.checkpoint.options.clone();
        let replica = Replica::new(now, driver, settings, found);
        let mut server = Server { replica, devices: Devices::new(disk), has_input: true };
        server.handle(now, Input::Options(options));
        for peer in (0..site.servers()).filter(|peer| *peer != host) {
            server.link(now, peer, false);
        }
        server
    }

    pub(super) fn driver(&self) -> &Driver {
        self.replica.driver()
    }

    /// Returns the first frame that the server sends on a link to a load balancer.
    pub(super) fn hello(&self) -> Hello {
        let ProcessInfo { info, cluster, .. } = self.driver().process();
        Hello::new(Party::Member {
            cluster: *cluster,
            id: ServerId(self.driver().node().id().0),
            folder: info.folder,
            peer: info.peer,
            incarnations: Vec::new(),
            disk: None,
        })
    }

    /// Opens a link to the server on the host `peer`, which `replaces` a broken link or is the first.
    pub(super) fn link(&mut self, now: Now, peer: usize, replaces: bool) {
        let peer = id_of(peer);
        self.handle(now, Input::LinkUp { peer, incarnation: None, newest: NEWEST, replaces });
    }

    pub(super) fn handle(&mut self, now: Now, input: Input) {
        self.has_input = true;
        self.replica.handle_input(now, input, &mut self.devices);
    }

    /// Undoes the entries that the server has executed ahead of their commit.
    pub(super) fn rewind(&mut self) {
        self.replica.driver_mut().keystore_mut().rewind();
    }

    /// Runs a turn if the server has work, and returns whether it did. The turn obeys `limits`.
    pub(super) fn turn(&mut self, now: Now, limits: KeystoreLimits) -> bool {
        let Server { replica, devices, has_input } = self;
        if !std::mem::take(has_input) && replica.poll_timeout() > now.mono_us {
            return false;
        }
        // Each change of the cluster's settings resets the limits.
        if replica.driver().keystore().limits() != limits {
            replica.driver_mut().keystore_mut().set_limits(limits);
        }
        // Undo the uncommitted entries now and then, as a checkpoint would.
        if (now.mono_us / 1000).is_multiple_of(13) {
            replica.driver_mut().keystore_mut().rewind();
        }
        replica.handle_timeout(now, devices);
        loop {
            match replica.poll_turn(now, devices) {
                Turn::Idle => return true,
                Turn::Send => {}
                Turn::Sync(persist, commit) => {
                    devices.write(persist, commit);
                    replica.handle_write_outcome(now, WriteOutcome::Pending, devices);
                }
                Turn::Ended(reason) => panic!("a shard's server exits by itself: {reason:?}"),
            }
        }
    }
}

fn member_info(site: Site, host: usize) -> MemberInfo {
    MemberInfo {
        folder: FolderId(host as u128 + 1),
        name: format!("srv-{}", host + 1),
        peer: (site.ip(host), 6001).into(),
        client: (site.ip(host), 7001).into(),
        incarnation: None,
        standby: host >= HOSTS,
    }
}

fn membership(site: Site) -> Membership {
    let member = |host: usize| {
        let suffrage = if host < HOSTS { Suffrage::Voter } else { Suffrage::Learner };
        (id_of(host), Member { suffrage, info: encode_raft_info(&member_info(site, host)) })
    };
    Membership {
        members: (0..site.servers()).map(member).collect(),
        next_id: id_of(site.servers()).0,
        ..Membership::default()
    }
}
