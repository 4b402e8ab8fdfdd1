//! Upgrades a running cluster of an earlier release, built from the Git history, one server at a
//! time under load. The upgrade is rolled back once, while one server still runs the release. No
//! write may be lost or applied twice, and old and new servers must agree on their data.
//!
//! The tests are in `last_release`, which the CI gate runs, and in `older_releases`.

mod collections;
mod job_writer;
mod last_release;
mod older_releases;
mod polls;
mod redis_writer;
mod restarts;
mod rollback;
mod standbys;
mod users;

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use job_writer::JobWriter;
use model::version::{COLLECTIONS, FUNCTIONS, HIGH_DATABASES, TRANSACTIONS, Versions};
use redis_writer::RedisWriter;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::finish;
use support::releases::Release;
use support::resp::Redis;
use support::{Stop, eventually, look_in_log, wait_for_log};

const SERVERS: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

/// The words before `store` for the program under test.
const NEW: &[String] = &[];

/// The pause between two rounds of a writer.
const PAUSE: Duration = Duration::from_millis(20);

/// The rounds that each writer must finish after a step of the upgrade.
const ROUNDS_PER_STEP: u64 = 3;

fn assert_builds(release: Release) {
    let Some(old) = release.programs() else { return };
    for program in [old.store, old.client] {
        finish(Command::new(program).arg("--version")).expect(0).says(release.version);
    }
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
    from: Release,
    /// When srv-2, which has clients at its own port, has ended as a release that loses acks then.
    stops: Vec<Instant>,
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
        let loses_acks = self.from.commit == "72932c11" && name == "srv-2" && program == NEW;
        self.stops.extend(loses_acks.then(Instant::now));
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

    /// Asserts that a new server refuses the transactions that the release lacks, and says why.
    fn refuses_transactions(&self, server: &str) {
        if self.from.format >= HIGH_DATABASES {
            // The release lacks none, so even its newest ones must work.
            let mut redis = Redis::open(self.cluster.client_address(server)).unwrap();
            return redis.expect(&[("SELECT 16", "+OK"), ("SET early 1", "+OK")]);
        }
        if self.from.format >= FUNCTIONS {
            let mut redis =
                support::resp::Redis::open(self.cluster.client_address(server)).unwrap();
            let mut monitor =
                support::resp::Redis::open(self.cluster.client_address(server)).unwrap();
            monitor.expect(&[("MONITOR", "+OK")]);
            redis.expect(&[
                ("EVAL return{redis.call('echo','a'),2} 0", "[a, :2]"),
                ("SELECT 16", "+OK"),
            ]);
            for line in ["SET early 1", "BLPOP early 0.1"] {
                let reply = redis.ask(line);
                assert!(reply.contains("finish the upgrade"), "{line}: {reply}");
            }
            return;
        }
        if self.from.format >= COLLECTIONS {
            let library = "#!lua name=early\nredis.register_function('f', function() end)";
            let commands: [&[&str]; 3] = [
                &["FUNCTION", "LOAD", library],
                &["HSETEX", "early", "FIELDS", "1", "a", "1"],
                &["SWAPDB", "0", "1"],
            ];
            for words in commands {
                let reply = collections::answer(self.cluster.client_address(server), words);
                assert!(reply.contains("finish the upgrade") || reply.contains("lacks"), "{reply}");
            }
            return;
        }
        if self.from.format >= TRANSACTIONS {
            return collections::are_refused(self.cluster.client_address(server));
        }
        let words = ["HSET", "early", "a", "1"];
        let reply = collections::answer(self.cluster.client_address(server), &words);
        assert!(reply.contains("finish the upgrade"), "{server} has answered {reply}");
    }

    fn play(&mut self, old: &[String]) {
        self.writes_go_on();
        self.restart("srv-1", NEW);
        self.restart("srv-2", NEW);
        self.lead("srv-1");
        self.leave_behind(old);
        self.refuses_transactions("srv-1");
        self.refuses_transactions("srv-2");
        self.agree_in(self.from.format);
        // The way back: the release reads all that the new servers have written.
        self.restart("srv-1", old);
        self.restart("srv-2", old);
        self.restart("srv-3", NEW);
        self.lead("srv-1");
        self.refuses_transactions("srv-3");
        self.agree_in(self.from.format);
        self.restart("srv-2", NEW);
        self.restart("srv-1", NEW);
        if self.from.format == TRANSACTIONS {
            let server = self.cluster.client_address("srv-1");
            collections::pass_no_old_load_balancer(self.cluster.lb_client(), server);
        }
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

fn upgrade(from: Release) {
    let Some(old) = from.programs().map(|programs| programs.prefix()) else { return };
    let cluster = start_cluster(&old);
    // The second writer's server leads at some times, and forwards at others.
    let addresses = [cluster.lb_client(), cluster.client_address("srv-2")];
    let redis_at = if from.format >= TRANSACTIONS { &addresses[..] } else { &[] };
    let mut redis_writers =
        Vec::from_iter(redis_at.iter().copied().map(|at| RedisWriter::new(at, from.format)));
    let jobs_at = if from.format >= FUNCTIONS { &addresses[..] } else { &[] };
    let mut job_writers = Vec::from_iter(jobs_at.iter().copied().map(JobWriter::new));
    let writers_at = addresses.iter().chain(redis_at).chain(jobs_at);
    let all_rounds = Vec::from_iter(writers_at.map(|_| AtomicU64::new(0)));
    let (rounds, other_rounds) = all_rounds.split_at(addresses.len());
    let (redis_rounds, job_rounds) = other_rounds.split_at(redis_at.len());
    let stop = AtomicBool::new(false);
    let mut upgrade = Upgrade { cluster, rounds: &all_rounds, from, stops: Vec::new() };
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
    for writer in &job_writers {
        writer.assert_written(&job_writer::pops_in_doubt(addresses[1], &upgrade.stops));
    }
    let mut lb = Connection::open(addresses[0]).unwrap();
    for (own, rounds) in (1..).zip(rounds) {
        assert_written(&mut lb, own, rounds.load(Ordering::Relaxed));
    }
    Redis::open(addresses[0]).unwrap().expect(&[("HSET late a 1", ":1"), ("EXISTS early", ":0")]);
    upgrade.cluster.store("verify store-data").expect(0);
}
