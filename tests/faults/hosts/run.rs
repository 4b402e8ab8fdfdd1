//! The state of one run, with helpers for the operator's actions and waits. Every wait also ends
//! the faults that are due and checks the invariants that must always hold.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::process::signal;

use super::access::{PORT, elements};
use super::clients::Clients;
use super::faults::{Fault, Faults};
use super::plan::Setup;
use super::site::Site;
use crate::nemesis::dice::Dice;

const TICK: Duration = Duration::from_millis(20);

/// The longest pause between two looks at a condition.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Run {
    // Faults end before their hosts, and hosts before the clients that may wait for them.
    pub(super) faults: Faults,
    pub(super) site: Site,
    pub(super) clients: Clients,
    pub(super) dice: Dice,
}

/// `Ok` if the condition holds.
pub(super) fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

pub(super) fn without(hosts: &[usize], excluded: &[usize]) -> Vec<usize> {
    hosts.iter().copied().filter(|host| !excluded.contains(host)).collect()
}

impl Run {
    pub(super) fn new(seed: u64, setup: Setup) -> Run {
        let site = Site::new(setup);
        let clients = Clients::start(&site.access, site.hosts.len(), setup.sentinel, seed);
        Run { faults: Faults::default(), site, clients, dice: Dice::new(!seed) }
    }

    pub(super) fn summary(&self) -> String {
        format!("{} appends in {} s", self.clients.ledger().length, self.site.age().as_secs())
    }

    pub(super) fn shuffled(&mut self, mut hosts: Vec<usize>) -> Vec<usize> {
        hosts.sort_by_cached_key(|_| self.dice.below(u64::MAX));
        hosts
    }

    /// Lets time pass.
    pub(super) fn idle(&mut self, length: Duration) {
        let began = Instant::now();
        while began.elapsed() < length {
            std::thread::sleep(TICK);
            self.site.reap();
            self.faults.end_due(&mut self.site);
            let violation = self.clients.ledger().violations.first().cloned();
            assert_eq!(violation, None, "a client got a wrong reply");
        }
    }

    pub(super) fn idle_up_to(&mut self, millis: u64) {
        let length = self.dice.millis(0, millis);
        self.idle(length);
    }

    #[track_caller]
    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        mut look: impl FnMut(&mut Run) -> Result<T, String>,
    ) -> T {
        let began = Instant::now();
        loop {
            match look(self) {
                Ok(found) => return found,
                Err(why) => {
                    assert!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}: {why}");
                }
            }
            self.idle((began.elapsed() / 3).clamp(TICK, LOOK_EVERY));
        }
    }

    /// Half of the time, begins a fault of some seconds at a host that is not `spared`.
    pub(super) fn disturb(&mut self, spared: &[usize]) {
        if self.dice.one_in(2) {
            self.strike(spared);
        }
    }

    /// Begins a fault of some seconds at a host that has none, and is not `spared`.
    pub(super) fn strike(&mut self, spared: &[usize]) {
        let mut hosts = without(&self.site.running(), spared);
        hosts.retain(|host| !self.faults.affect(*host));
        let fault = Fault::draw(&mut self.dice);
        let length = self.dice.millis(100, 4000);
        if let Some(host) = self.dice.pick(&hosts) {
            self.faults.begin(&mut self.site, host, fault, length);
        }
    }

    /// Starts a host. A pod gets a new address, to which its name leads only later.
    pub(super) fn start(&mut self, host: usize) {
        if self.site.has_pods() {
            let former = self.site.hosts[host].ip;
            self.site.readdress(host);
            self.site.resolve(host, self.dice.one_in(2).then_some(former));
            let longest_ms = if self.dice.one_in(3) { 6000 } else { 500 };
            let length = self.dice.millis(0, longest_ms);
            self.faults.begin(&mut self.site, host, Fault::StaleName, length);
        }
        self.site.start(host);
    }

    pub(super) fn stop(&mut self, host: usize) {
        if self.site.hosts[host].runs() {
            self.site.note_at(host, "gets SIGTERM");
            self.site.hosts[host].may_end = true;
            signal(self.site.hosts[host].pid(), Signal::SIGTERM);
        }
        self.wait("the host stops", |run| {
            let host = &run.site.hosts[host];
            ensure(!host.runs(), || host.last_lines())
        });
    }

    pub(super) fn stop_or_kill(&mut self, host: usize) {
        if self.dice.one_in(2) { self.stop(host) } else { self.site.kill(host) }
    }

    /// Keeps clients away from these hosts until they are ready again.
    pub(super) fn keep_clients_away(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.site.access.keep_away(*host));
        self.clients.await_replies();
    }

    /// Types a command, and does not wait for it.
    pub(super) fn spawn(&mut self, host: usize, line: &str) -> Foreground {
        self.site.note_at(host, &format!("$ {line}"));
        Foreground::start(&mut self.site.hosts[host].command(line))
    }

    /// Waits for a command. Returns its output, as an error unless it exits with 0.
    pub(super) fn finish(&mut self, mut command: Foreground) -> Result<String, String> {
        let began = Instant::now();
        loop {
            match command.process.try_wait().unwrap() {
                Some(status) if status.success() => return Ok(command.output()),
                Some(_) => return Err(command.output()),
                // Some commands give up by themselves after a minute.
                None => assert!(began.elapsed() < 2 * PATIENCE, "a command hangs"),
            }
            self.idle(TICK);
        }
    }

    pub(super) fn types(&mut self, host: usize, line: &str) -> Result<String, String> {
        let command = self.spawn(host, line);
        let output = self.finish(command);
        self.site.note(&format!("   {:.400}", format!("{output:?}")));
        output
    }

    /// The output of a command with `--json`, whatever its exit code.
    pub(super) fn json(&mut self, host: usize, command: &str) -> Result<Value, String> {
        let mut command = self.site.hosts[host].command(&format!("store {command} --json"));
        let (Ok(output) | Err(output)) = self.finish(Foreground::start(&mut command));
        let mut values = serde_json::Deserializer::from_str(&output).into_iter();
        values.next().and_then(Result::ok).ok_or_else(|| output.clone())
    }

    /// The leader's host and its entry in the status at `host`.
    pub(super) fn leader(&mut self, host: usize) -> (usize, Value) {
        self.wait("a leader", |run| {
            let mut status = run.json(host, "status")?;
            let leader = run.site.hosts.iter().position(|it| status["leader"] == it.server());
            let leader = leader.ok_or_else(|| status["findings"].to_string())?;
            Ok((leader, status["servers"][run.site.hosts[leader].server()].take()))
        })
    }

    /// Sends one command over a new connection.
    pub(super) fn redis(&self, host: usize, line: &str) -> Result<String, String> {
        let host = &self.site.hosts[host];
        let reply = self
            .site
            .access
            .log_in(host.ip, PORT)
            .and_then(|mut it| self.site.access.ask_owner(&mut it, line));
        reply.map_err(|error| format!("{}: {error}", host.label))
    }

    pub(super) fn read_list(&mut self, host: usize, key: &str) -> Vec<u64> {
        let reply = self.wait("a read", |run| run.redis(host, &format!("LRANGE {key} 0 -1")));
        elements(&reply).map(|element| element.parse().unwrap()).collect()
    }

    /// An HTTP probe, as Kubernetes makes it.
    pub(super) fn probe(&self, host: usize, port: u16, path: &str) -> Result<(), String> {
        let mut reply = String::new();
        let asked = TcpStream::connect((self.site.hosts[host].ip, port)).and_then(|mut socket| {
            socket.set_read_timeout(Some(PATIENCE))?;
            write!(
                socket,
                "GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
                socket.peer_addr()?
            )?;
            socket.read_to_string(&mut reply)
        });
        ensure(reply.starts_with("HTTP/1.1 200"), || format!("{asked:?} {reply}"))
    }

    #[track_caller]
    pub(super) fn await_output(&mut self, host: usize, text: &str) {
        self.wait(text, |run| {
            let host = &run.site.hosts[host];
            ensure(host.output().contains(text), || {
                format!("{}: {}", host.label, host.last_lines())
            })
        });
    }

    /// Waits for the sign by which the guide or the chart takes a host for ready. Then clients come.
    #[track_caller]
    pub(super) fn await_ready(&mut self, host: usize) {
        match self.site.has_pods() {
            true => self.wait("the pod is ready", |run| run.probe(host, 7080, "/ready")),
            false => self.await_output(host, "Ready to accept connections"),
        }
        self.site.access.admit(host, self.site.hosts[host].ip);
    }

    /// Waits until each of these hosts takes a write, and asserts that it has all earlier ones.
    #[track_caller]
    pub(super) fn await_service(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.wait("a majority serves", |run| run.redis(host, "INCR probes"));
            let ledger = self.clients.ledger().clone();
            let list = self.read_list(host, "list");
            assert_eq!(ledger.check_list(&list), Ok(()), "at {}", self.site.hosts[host].label);
        }
    }

    /// Waits until clients have appended so many more elements.
    #[track_caller]
    pub(super) fn await_writes(&mut self, count: usize) {
        let wanted = self.clients.ledger().length + count;
        self.wait("clients write", |run| {
            let ledger = run.clients.ledger();
            ensure(ledger.length >= wanted, || {
                format!("the last error: {:?}", ledger.errors.last())
            })
        });
    }

    /// Waits until the host's own server has all acknowledged writes. Returns the length of the list.
    pub(super) fn await_copy(&mut self, host: usize) -> usize {
        let length = self.clients.ledger().length;
        let line =
            format!("store backup ../copy --from store-data/{}", self.site.hosts[host].server());
        self.wait("a backup", |run| run.types(host, &line));
        std::fs::remove_file(self.site.hosts[host].volume.path.join("../copy")).unwrap();
        length
    }

    /// Plays something that clients may notice only as a pause or a closed connection.
    #[track_caller]
    pub(super) fn without_errors(&mut self, play: impl FnOnce(&mut Run)) {
        self.clients.await_replies();
        self.clients.ledger().errors.clear();
        play(self);
        self.await_writes(5);
        self.clients.await_replies();
        let errors = self.clients.ledger().errors.clone();
        assert!(errors.is_empty(), "clients got errors instead of a pause: {errors:?}");
    }
}
