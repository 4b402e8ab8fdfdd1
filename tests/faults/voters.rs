//! Tests that three password-protected `store redis-server` hosts keep three healthy voters across
//! rolled-back volumes, lost volumes and restarts.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::process::{command, finish, signal, store_program};
use support::resp::Redis;
use support::{copy_folder, eventually};

const OLDER_STATE: &str = "an older state of the directory";

pub(crate) struct Hosts {
    running: [Option<Foreground>; 3],
    ips: [Ipv4Addr; 3],
    home: Background,
}

impl Hosts {
    /// Returns the hosts, and their numbers with the leader's first.
    pub(crate) fn start() -> (Hosts, [usize; 3]) {
        let home = Background::with(support::places::undisturbed());
        let mut hosts =
            Hosts { running: Default::default(), ips: [(); 3].map(|()| own_ip()), home };
        (0..3).for_each(|host| hosts.start_host(host));
        (0..3).for_each(|host| hosts.host(host).wait_until_ready());
        let leader = hosts.await_health();
        (hosts, [0, 1, 2].map(|next| (leader + next) % 3))
    }

    fn volume(&self, host: usize) -> PathBuf {
        self.home.cwd().join(format!("host-{host}"))
    }

    fn command(&self, host: usize, line: &str) -> Command {
        command(store_program(), &self.volume(host), &Vec::from_iter(line.split(' ')))
    }

    pub(crate) fn start_host(&mut self, host: usize) {
        let key = self.volume(host).join("store-data/cluster.key");
        fs::create_dir_all(key.parent().unwrap()).unwrap();
        fs::write(&key, "5a1c".repeat(16)).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        let join = self.ips.map(|ip| ip.to_string()).join(",");
        let ip = self.ips[host];
        let line =
            format!("redis-server --ip {ip} --host-name {host} --join {join} --requirepass secret");
        self.running[host] = Some(Foreground::start(&mut self.command(host, &line)));
    }

    pub(crate) fn host(&self, host: usize) -> &Foreground {
        self.running[host].as_ref().unwrap()
    }

    pub(crate) fn kill(&mut self, host: usize) {
        self.running[host] = None;
    }

    fn status(&self, host: usize) -> Value {
        finish(&mut self.command(host, "status --json")).out.parse().unwrap_or_default()
    }

    /// Returns the leader's host.
    fn await_health(&self) -> usize {
        eventually("three healthy voters", PATIENCE, || {
            let status = self.status(0);
            let leader = (0..3).find(|host| status["leader"] == format!("srv-{host}"));
            let is_healthy = status["well"] == true && status["wanted_voters"] == 3;
            leader.filter(|_| is_healthy).ok_or_else(|| status["findings"].to_string())
        })
    }

    pub(crate) fn write(&self, host: usize, count: usize) {
        let mut client = Redis::open((self.ips[host], 6379).into()).unwrap();
        client.expect(&[("AUTH secret", "+OK")]);
        client.expect(&vec![("SET key value", "+OK"); count]);
    }
}

#[test]
fn volume_rolled_back_by_twenty_writes_is_rejected() {
    let (mut hosts, [leader, follower, other]) = Hosts::start();
    let copy = hosts.home.cwd().join("copy");
    hosts.write(follower, 1);
    signal(hosts.host(follower).process.id(), Signal::SIGSTOP);
    copy_folder(&hosts.volume(follower), &copy);
    signal(hosts.host(follower).process.id(), Signal::SIGCONT);
    // Without the third host, each write needs the follower's acknowledgement.
    hosts.kill(other);
    hosts.write(leader, 20);
    hosts.kill(follower);
    fs::remove_dir_all(hosts.volume(follower)).unwrap();
    fs::rename(copy, hosts.volume(follower)).unwrap();
    hosts.start_host(follower);
    hosts.host(follower).says(OLDER_STATE);
}

#[test]
fn leader_that_was_frozen_accepts_restarted_followers() {
    let (mut hosts, [leader, followers @ ..]) = Hosts::start();
    for follower in followers {
        hosts.kill(follower);
        hosts.start_host(follower);
        hosts.host(follower).wait_until_ready();
        hosts.await_health();
    }
    hosts.write(leader, 20);
    signal(hosts.host(leader).process.id(), Signal::SIGSTOP);
    std::thread::sleep(Duration::from_millis(2_500));
    signal(hosts.host(leader).process.id(), Signal::SIGCONT);
    hosts.await_health();
    // The former leader and this follower can only serve over a new link.
    hosts.kill(followers[1]);
    hosts.write(followers[0], 1);
    assert!(!hosts.host(followers[0]).output().contains(OLDER_STATE));
}

#[test]
fn replaced_host_is_ready_only_once_another_host_may_fail() {
    let (mut hosts, [leader, lost, other]) = Hosts::start();
    hosts.write(leader, 1);
    hosts.kill(lost);
    fs::remove_dir_all(hosts.volume(lost)).unwrap();
    hosts.ips[lost] = own_ip();
    hosts.start_host(lost);
    hosts.host(lost).wait_until_ready();
    hosts.kill(leader);
    hosts.write(other, 1);
}
