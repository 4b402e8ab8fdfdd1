//! Upgrades a running cluster of the last release, built from the Git history, one server at a time
//! under load. The upgrade is rolled back once, while one server still runs the release. No write
//! may be lost or applied twice, and old and new servers must agree on their data.

mod job_writer;
mod polls;
mod redis_writer;
mod restarts;
mod rollback;
mod shards;

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use job_writer::JobWriter;
use model::version::Versions;
use redis_writer::RedisWriter;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::finish;
use support::releases::{LAST, last_programs};
use support::resp::{Redis, is_of_outage};
use support::{Stop, eventually, look_in_log, wait_for_log};

const SERVERS: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

/// The words before `store` for the program under test.
const NEW: &[String] = &[];

/// The pause between two rounds of a writer.
const PAUSE: Duration = Duration::from_millis(20);

/// The rounds that each writer must finish after a step of the upgrade.
const ROUNDS_PER_STEP: u64 = 3;

/// `.ci/release` runs this test first, so that no other one waits for the build.
#[test]
fn last_release_builds() {
    let Some(old) = last_programs() else { return };
    for program in [old.store, old.client] {
        finish(Command::new(program).arg("--version")).expect(0).says(LAST.version);
    }
}

/// The first reply that is not one of a failover. The command must be harmless if it is repeated.
fn answer(node: SocketAddr, words: &[&str]) -> String {
    eventually("a leader answers", PATIENCE, || match Redis::open(node).unwrap().try_call(words) {
        Ok(reply) if is_of_outage(&reply) => Err(reply),
        reply => reply.map_err(|error| error.to_string()),
    })
}

/// A client that numbers its writes. So it may send one again, and each answer must be exact.
struct Writer<'a> {
    address: SocketAddr,
    connection: Option<Connection>,
    session: u64,
    sequence: u64,
    /// Its finished rounds.
    rounds: &'a AtomicU64,
}

impl Writer<'_> {
    /// The first answer that is not a server's error. `again` is sent after the first attempt.
    fn ask(&mut self, first: &str, again: impl Fn() -> String) -> String {
        let mut request = first.to_owned();
        eventually("a write is answered", PATIENCE, || {
            let request = std::mem::replace(&mut request, again());
            let ask = |connection: Option<Connection>| -> io::Result<_> {
                let mut open = connection.map_or_else(|| Connection::open(self.address), Ok)?;
                Ok((open.ask(&request)?, open))
            };
            let (answer, open) = ask(self.connection.take()).map_err(|error| error.to_string())?;
            self.connection = Some(open);
            assert!(!answer.contains("session unknown"), "{request}: {answer}");
            if answer.starts_with("SERVER_ERROR") { Err(answer) } else { Ok(answer) }
        })
    }

    /// Sends a write, with its line of data if it has one, and asserts its answer.
    fn write(&mut self, line: &str, data: &str, expected: &str) {
        self.sequence += 1;
        let named = format!("{line} @{:x}.{1}.{1}", self.session, self.sequence);
        let end = if data.is_empty() { "\r\n".to_owned() } else { format!("\r\n{data}\r\n") };
        let answer = self.ask(&format!("{named}{end}"), || format!("{named}!{end}"));
        assert_eq!(answer, expected, "{line}");
    }

    fn run(&mut self, stop: &AtomicBool) {
        let own = self.session;
        let open = format!("session {own:x}\r\n");
        assert_eq!(self.ask(&open, || open.clone()), "OK");
        self.write(&format!("set count-{own} 0 0 1"), "0", "STORED");
        for round in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            self.write(&format!("incr count-{own} 1"), "", &round.to_string());
            self.write(&format!("add lasting-{own}-{round} {round} 3600 1"), "a", "STORED");
            self.write(&format!("append lasting-{own}-{round} 0 0 1"), "b", "STORED");
            self.write(&format!("touch lasting-{own}-{round} 7200"), "", "TOUCHED");
            self.write(&format!("set brief-{own}-{round} 0 1 1"), "x", "STORED");
            self.rounds.store(round, Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
    }
}

/// The cluster, and the rounds of its writers.
struct Upgrade<'a> {
    cluster: TestCluster,
    rounds: &'a [AtomicU64],
}

impl Upgrade<'_> {
    /// A number in a server's statistics.
    fn number(&self, server: &str, name: &str) -> Result<u64, String> {
        let connection = Connection::open(self.cluster.client_address(server));
        let stats = connection.and_then(|mut it| it.stats()).map_err(|error| error.to_string())?;
        let number = stats.get(name).and_then(|text| text.parse().ok());
        number.ok_or_else(|| format!("{server} says no {name}"))
    }

    /// Waits until a number of `server` has reached the leader's commit index of now.
    fn reaches_commit(&self, server: &str, name: &str, commit: u64) {
        eventually(&format!("{name} of {server}"), PATIENCE, || {
            match self.number(server, name)? {
                number if number >= commit => Ok(()),
                number => Err(format!("{number} of {commit}")),
            }
        });
    }

    fn commit(&self) -> u64 {
        let commit = || self.number(&self.cluster.leader()?, "raft_commit");
        eventually("the leader's commit index", PATIENCE, commit)
    }

    /// Waits until each writer has finished some more rounds.
    fn writes_go_on(&self) {
        for rounds in self.rounds {
            let enough = rounds.load(Ordering::Relaxed) + ROUNDS_PER_STEP;
            eventually("writes go on", PATIENCE, || match rounds.load(Ordering::Relaxed) {
                rounds if rounds >= enough => Ok(()),
                rounds => Err(format!("{rounds} rounds")),
            });
        }
    }

    fn restart(&mut self, name: &str, program: &[String]) {
        self.cluster.stop(name);
        self.start(name, program);
    }

    fn start(&mut self, name: &str, program: &[String]) {
        self.cluster.start_server_as(program, name, "");
        self.cluster.wait_for_servers(SERVERS.len());
        self.reaches_commit(name, "raft_applied", self.commit());
        self.writes_go_on();
    }

    fn lead(&self, name: &str) {
        eventually("it leads", PATIENCE, || {
            if self.cluster.leader()? == name {
                return Ok(());
            }
            Err(self.cluster.store(&format!("transfer {name}")).err)
        });
    }

    /// Waits until all servers have compared their data of now, and asserts the leader's format.
    fn agree_in(&self, format: u32) {
        let commit = self.commit();
        for name in SERVERS {
            self.reaches_commit(name, "integrity_agreed_index", commit);
            assert_eq!(self.number(name, "integrity_disagreements"), Ok(0), "{name}");
            let found =
                look_in_log(&self.cluster.home().join(name), &["are not those of the others"]);
            assert!(found.is_err(), "the data of {name} has differed");
        }
        let written = || self.number(&self.cluster.leader()?, "format_version");
        assert_eq!(eventually("the leader's format", PATIENCE, written), u64::from(format));
    }

    /// Lets srv-3 miss so much that it needs a snapshot from the leader.
    fn leave_behind(&mut self, program: &[String]) {
        self.cluster.stop("srv-3");
        let needed = self.commit() + 1;
        let value = "v".repeat(256 * 1024);
        eventually("the others have freed what it needs", PATIENCE, || {
            let lb = Connection::open(self.cluster.lb_client());
            lb.and_then(|mut lb| lb.set("large", &value)).map_err(|error| error.to_string())?;
            SERVERS[..2].iter().try_for_each(|name| {
                let log = self.cluster.home().join(name).join("log-file");
                match storage::log_file::open_read_only(&log)
                    .map_err(|error| error.to_string())?
                    .0
                    .range()
                {
                    (first, _) if first > needed => Ok(()),
                    (first, _) => Err(format!("the log of {name} begins at {first}")),
                }
            })
        });
        self.start("srv-3", program);
        wait_for_log(&self.cluster.home().join("srv-3"), &["continuing with the snapshot"]);
    }

    fn play(&mut self, old: &[String]) {
        self.writes_go_on();
        self.restart("srv-1", NEW);
        self.restart("srv-2", NEW);
        self.lead("srv-1");
        self.leave_behind(old);
        self.agree_in(LAST.format);
        // The way back: the release reads all that the new servers have written.
        self.restart("srv-1", old);
        self.restart("srv-2", old);
        self.restart("srv-3", NEW);
        self.lead("srv-1");
        self.agree_in(LAST.format);
        self.restart("srv-2", NEW);
        self.restart("srv-1", NEW);
        self.cluster.stop_lb();
        self.cluster.start_lb();
        self.writes_go_on();
        self.agree_in(Versions::own().newest);
    }
}

/// Asserts that `server` has all that the writer `own` has written in its rounds.
fn assert_written(server: &mut Connection, own: usize, rounds: u64) {
    assert_eq!(server.get(&format!("count-{own}")).unwrap(), Some(rounds.to_string()));
    for round in 1..=rounds {
        let found = server.ask(format!("mg lasting-{own}-{round} f t v\r\n")).unwrap();
        let left = found.strip_prefix(&format!("VA 2 f{round} t")).and_then(|t| t.parse().ok());
        assert!(left.is_some_and(|left: u64| (3601..=7201).contains(&left)), "{round}: {found}");
        assert_eq!(server.line().unwrap(), "ab");
    }
    let brief: Vec<_> = (1..=rounds).map(|round| format!("brief-{own}-{round}")).collect();
    eventually("the brief items expire", PATIENCE, || {
        let left = server.ask_until(&format!("get {}\r\n", brief.join(" ")), "END").unwrap();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

fn start_cluster(old: &[String]) -> TestCluster {
    let mut cluster = TestCluster::empty(SERVERS.len());
    cluster.start_lb_as(old, "--http off");
    for name in SERVERS {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        let options = format!("{ports} --checkpoint-after 64k --dead-after 0");
        cluster.start_server_as(old, name, &options);
    }
    cluster.wait_for_servers(SERVERS.len());
    cluster
}

#[test]
fn cluster_is_upgraded_under_load_and_can_roll_back() {
    let Some(old) = last_programs().map(|programs| programs.prefix()) else { return };
    let cluster = start_cluster(&old);
    // The second writer's server leads at some times, and forwards at others.
    let addresses = [cluster.lb_client(), cluster.client_address("srv-2")];
    let mut redis_writers = addresses.map(RedisWriter::new);
    let mut job_writers = addresses.map(JobWriter::new);
    let all_rounds: [AtomicU64; 6] = Default::default();
    let (rounds, other_rounds) = all_rounds.split_at(addresses.len());
    let (redis_rounds, job_rounds) = other_rounds.split_at(addresses.len());
    let stop = AtomicBool::new(false);
    let mut upgrade = Upgrade { cluster, rounds: &all_rounds };
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for (session, (address, rounds)) in (1..).zip(addresses.into_iter().zip(rounds)) {
            let mut writer = Writer { address, connection: None, session, sequence: 0, rounds };
            let stop = &stop;
            scope.spawn(move || writer.run(stop));
        }
        for (writer, rounds) in redis_writers.iter_mut().zip(redis_rounds) {
            scope.spawn(|| writer.run(&stop, rounds));
        }
        for (writer, rounds) in job_writers.iter_mut().zip(job_rounds) {
            scope.spawn(|| writer.run(&stop, rounds));
        }
        upgrade.play(&old);
    });
    redis_writers.iter().for_each(RedisWriter::assert_written);
    eventually("no pop is in doubt", PATIENCE, || {
        match answer(addresses[1], &["INDOUBT", "LIST"]) {
            listed if listed == "[]" => Ok(()),
            listed => Err(listed),
        }
    });
    job_writers.iter().for_each(JobWriter::assert_written);
    let mut lb = Connection::open(addresses[0]).unwrap();
    for (own, rounds) in (1..).zip(rounds) {
        assert_written(&mut lb, own, rounds.load(Ordering::Relaxed));
    }
    Redis::open(addresses[0]).unwrap().expect(&[("HSET late a 1", ":1")]);
    upgrade.cluster.store("verify store-data").expect(0);
}
