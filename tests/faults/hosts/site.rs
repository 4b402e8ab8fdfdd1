//! The hosts of a run, with their network, names and certificates, and a timeline of events.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use support::network::Network;
use support::process::assert_no_panic;
use tempfile::TempDir;

use super::access::Access;
use super::guide;
use super::host::Host;
use super::plan::{Origin, Setup};
use super::volume::shell;

/// The only name in the certificate of pods.
const SERVICE: &str = "store";

pub(super) struct Site {
    pub(super) setup: Setup,
    // The hosts end before their network and their directory do.
    pub(super) hosts: Vec<Host>,
    /// The hosts that the next starts list in `--join`. Empty for a single host.
    pub(super) join: Vec<usize>,
    pub(super) access: Arc<Access>,
    /// The addresses in the certificate.
    pub(super) certified: Vec<Ipv4Addr>,
    /// What the name of each host resolves to.
    names: Vec<Option<Ipv4Addr>>,
    /// The number of addresses that were given out after the first ones.
    moves: u8,
    began: Instant,
    timeline: Vec<String>,
    network: Network,
    root: TempDir,
}

fn pod_name(host: usize) -> String {
    format!("store-{host}")
}

fn dns_name(host: usize) -> String {
    format!("{}.store-headless.default.svc.cluster.local", pod_name(host))
}

impl Site {
    /// Moves the calling thread to the clients' network, and gives it mounts of its own.
    pub(super) fn new(setup: Setup) -> Site {
        let count = 3 + setup.standbys;
        let mut network = Network::create(count).unwrap();
        if setup.firewall {
            network.drop_packets("ip protocol tcp");
            network.drop_packets("udp sport != { 5001, 6001 } udp dport != { 5001, 6001 }");
        }
        let root = TempDir::new().unwrap();
        let dir = root.path();
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        shell(dir, "mount --make-rslave / && echo 'hosts: files' > nsswitch.conf && touch hosts");
        shell(
            dir,
            "mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf",
        );
        shell(dir, &guide::make_key());
        fs::write(dir.join("store.toml"), guide::POD_CONFIG).unwrap();
        let hosts = Vec::from_iter((0..count).zip('A'..).map(|(number, label)| {
            network.readdress(number, Ipv4Addr::new(10, number as u8 / 3, 0, number as u8 % 3 + 1));
            Host::new(dir, label, &network.places()[number], setup.volume_mib)
        }));
        let name = if setup.origin == Origin::Pods { SERVICE } else { "10.0.0.1" };
        let access = Access::new(
            setup.tls.then(|| (dir.join("ca.pem"), name)),
            setup.password.then_some(guide::PASSWORD),
        );
        let mut site = Site {
            setup,
            certified: hosts[..3].iter().map(|host| host.ip).collect(),
            hosts,
            join: Vec::new(),
            access: Arc::new(access),
            names: vec![None; count],
            moves: 0,
            began: Instant::now(),
            timeline: vec![format!("{setup:?}")],
            network,
            root,
        };
        if setup.tls {
            shell(site.root.path(), &guide::make_authority());
            site.issue_certificate();
        }
        site
    }

    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn note(&mut self, what: &str) {
        let time = jiff::Timestamp::now().strftime("%T%.3f");
        self.timeline.push(format!("{time} {what}"));
    }

    pub(super) fn note_at(&mut self, host: usize, what: &str) {
        self.note(&format!("{}: {what}", self.hosts[host].label));
    }

    pub(super) fn has_pods(&self) -> bool {
        self.setup.origin == Origin::Pods
    }

    fn those(&self, wanted: impl Fn(&Host) -> bool) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| wanted(&self.hosts[*host])).collect()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        self.those(Host::runs)
    }

    pub(super) fn voters(&self) -> Vec<usize> {
        self.those(|host| host.is_voter)
    }

    pub(super) fn standbys(&self) -> Vec<usize> {
        self.those(|host| !host.is_voter)
    }

    /// Changes `--join` and `--standby` for the next start of each host.
    pub(super) fn intend_voters(&mut self, voters: &[usize]) {
        self.join = voters.to_vec();
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.is_voter = voters.contains(&number);
        }
    }

    /// Starts a host with the command for its role.
    pub(super) fn start(&mut self, host: usize) {
        let listed = |other: &usize| match self.has_pods() {
            true => dns_name(*other),
            false => self.hosts[*other].ip.to_string(),
        };
        let join = Vec::from_iter(self.join.iter().map(listed)).join(",");
        let Host { ip, is_voter, .. } = self.hosts[host];
        let line = match is_voter {
            _ if self.has_pods() => guide::pod(&join, &pod_name(host), ip),
            _ if join.is_empty() => guide::single_host(),
            true => guide::voter(&join),
            false => guide::standby(&join),
        };
        let line = guide::adapt(&line, &self.setup, self.access.password().as_deref());
        self.note_at(host, if line == self.hosts[host].line { "starts again" } else { &line });
        assert_no_panic(&self.hosts[host].output());
        self.hosts[host].start(line);
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.note_at(host, "is killed");
        self.hosts[host].kill();
    }

    /// Notes the processes that have ended, and asserts that each had a reason.
    pub(super) fn reap(&mut self) {
        for number in 0..self.hosts.len() {
            let Some(status) = self.hosts[number].reap() else { continue };
            self.note_at(number, &format!("has ended with {status}"));
            let host = &self.hosts[number];
            assert!(host.may_end, "{} has ended by itself:\n{}", host.label, host.last_lines());
        }
    }

    /// An address that no host has had.
    pub(super) fn unused_address(&mut self) -> Ipv4Addr {
        self.moves += 1;
        Ipv4Addr::new(10, 2, 0, self.moves)
    }

    /// Gives a stopped host a new address. Its clients follow, but its name does not.
    pub(super) fn readdress(&mut self, host: usize) {
        let ip = self.unused_address();
        self.note_at(host, &format!("moves to {ip}"));
        self.network.readdress(host, ip);
        self.hosts[host].ip = ip;
        self.access.admit(host, ip);
    }

    pub(super) fn resolve(&mut self, host: usize, ip: Option<Ipv4Addr>) {
        self.note_at(host, &format!("its name resolves to {ip:?}"));
        self.names[host] = ip;
        let known = self.names.iter().enumerate();
        let lines = known.filter_map(|(host, ip)| Some(format!("{} {}\n", (*ip)?, dns_name(host))));
        fs::write(self.root.path().join("hosts"), String::from_iter(lines)).unwrap();
    }

    /// Drops what the first host of each pair sends to the second, and nothing else.
    pub(super) fn cut(&self, pairs: impl Iterator<Item = (usize, usize)>) {
        let pairs = pairs.map(|(from, to)| (self.hosts[from].ip, self.hosts[to].ip));
        self.network.cut(&Vec::from_iter(pairs));
    }

    /// Lets only hosts of the same group talk. Those in no group form one more.
    pub(super) fn partition(&mut self, groups: &[&[usize]]) {
        let labels =
            |group: &&[usize]| String::from_iter(group.iter().map(|it| self.hosts[*it].label));
        self.note(&format!("cut off: {:?}", Vec::from_iter(groups.iter().map(labels))));
        let group_of = |host| groups.iter().position(|group| group.contains(&host));
        let all = || 0..self.hosts.len();
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        self.cut(pairs.filter(|(from, to)| group_of(*from) != group_of(*to)));
    }

    /// Writes a certificate for the `certified` addresses. That of pods has only their service.
    pub(super) fn issue_certificate(&mut self) {
        let names = match self.has_pods() {
            true => format!("DNS:{SERVICE}"),
            false => Vec::from_iter(self.certified.iter().map(|ip| format!("IP:{ip}"))).join(","),
        };
        self.note(&format!("a certificate for {names}"));
        shell(self.root.path(), &guide::make_certificate(&names));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.root.disable_cleanup(true);
            let timeline = self.timeline.join("\n");
            let _ = fs::write(self.root.path().join("timeline"), &timeline);
            let thread = std::thread::current();
            let seed = thread.name().unwrap_or_default();
            println!("---- {seed}, with the hosts' output in {:?}\n{timeline}\n", self.root.path());
        }
    }
}
