//! Tests commands and their advice on one of several hosts. Each host is simulated by a directory
//! and a loopback address.

use std::fs;
use std::net::Ipv4Addr;

use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{Finished, run, store_program};

struct Hosts {
    home: Background,
    ips: [Ipv4Addr; 4],
}

impl Hosts {
    /// lb-1 is on host 0, and srv-N on host N.
    fn start(servers: u8) -> Hosts {
        let hosts = Hosts { home: Background::new(), ips: [(); 4].map(|()| own_ip()) };
        hosts.add(0, &format!("addlb --expect {servers}"));
        for host in 1..=servers {
            let key = |host| hosts.home.cwd().join(format!("host-{host}/cluster.key"));
            fs::create_dir(key(host).parent().unwrap()).unwrap();
            fs::copy(key(0), key(host)).unwrap();
            hosts.add(host, &format!("addsrv --join {} --dead-after 0", hosts.ip(0)));
        }
        hosts
    }

    fn ip(&self, host: u8) -> Ipv4Addr {
        self.ips[usize::from(host)]
    }

    fn store(&self, host: u8, line: &str) -> Finished {
        let line = format!("{line} --dir host-{host}");
        let words: Vec<_> = line.split(' ').collect();
        run(store_program(), self.home.cwd(), &words)
    }

    fn add(&self, host: u8, line: &str) -> Finished {
        self.store(host, &format!("{line} --cip {0} --sip {0}", self.ip(host))).expect(0)
    }

    fn shows(&self, host: u8, text: &str) -> Finished {
        eventually(text, PATIENCE, || match self.store(host, "status") {
            status if status.out.contains(text) => Ok(status),
            status => Err(format!("{status:?}")),
        })
    }
}

#[test]
fn advice_names_the_host_and_changes_nothing_on_another() {
    let hosts = Hosts::start(3);
    let there = hosts.ip(3).to_string();
    hosts.store(3, "down").expect(0);
    let status = hosts.shows(0, "on a host where none runs").says(&format!("on its host, {there}"));
    assert!(!status.says("`store start srv-3").out.contains("store addsrv"));
    for host in [0, 1] {
        hosts.store(host, "start srv-3").expect(2).complains(&there);
        hosts.store(host, "addsrv --name srv-3").expect(1).complains(&there);
    }
    hosts.store(3, "start srv-3").expect(0);

    let back = "addsrv --name srv-3 --existing";
    hosts.store(0, "removesrv srv-3 --force").expect(0).says(&there).says(back);
    hosts.store(0, back).expect(2).complains("there is no node srv-3");
    assert!(!hosts.home.cwd().join("host-0/srv-3").exists());
    hosts.store(3, "down").expect(0);
    hosts.store(3, back).expect(0).says("is a voter");

    // With its addresses, it is a replacement.
    hosts.store(3, "down").expect(0);
    hosts
        .add(1, "addsrv --name srv-3")
        .complains("a different server with the same name")
        .complains("two votes");
}

#[test]
fn commands_use_the_load_balancer_of_another_host() {
    let hosts = Hosts::start(1);
    hosts.add(1, &format!("addlb --name lb-2 --join {}", hosts.ip(0)));
    hosts.shows(1, "leader");
    // Host 0 knows the other one from its introduction, and host 1 from its server.
    for (host, own, other) in [(0, "lb-1", "lb-2"), (1, "lb-2", "lb-1")] {
        hosts.store(host, &format!("stop {own}")).expect(0);
        hosts.shows(host, "leader").expect(0).says(other);
        for line in ["config set memory-limit 64m", "user list", &format!("backup {own}.backup")] {
            hosts.store(host, line).expect(0);
        }
        hosts.store(host, "doctor").says("srv-1");
        if host == 0 {
            hosts.store(host, "start lb-1").expect(0);
        }
    }
    hosts.store(1, "addsrv").expect(0).says("srv-2 is a voter");
    hosts.store(1, "transfer srv-2").expect(0);
    hosts.store(1, "addlb --name lb-3 --cport 0 --sport 0").expect(0).says("srv-1, srv-2");
}
