//! Upgrades a deployment of two shards under writes, and rolls it back once. Slots move in each
//! phase, in particular between an old and a new leader. Forwarding begins only once all nodes are
//! upgraded, and cluster clients are redirected throughout.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use model::version::Versions;
use support::background::Background;
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::process::{Finished, run, store_program};
use support::releases::{LAST, last_programs};
use support::resp::{Redis, is_of_outage};
use support::{Stop, eventually};

use super::{PAUSE, ROUNDS_PER_STEP};

/// The data directory of each shard.
const SHARDS: [&str; 2] = ["store-data", "store-data/shard-2"];

/// The hash tags that the writer uses. Shard 1 begins with the first two, and shard 2 with the
/// others. `b` and `a` move, and the others stay.
const TAGS: [&str; 4] = ["b", "c", "a", "d"];

/// Sends a command, and follows its redirections. Returns `None` if a node or a leader is away, in
/// which case a write may or may not have taken effect.
fn try_call(mut node: SocketAddr, arguments: &[&str]) -> Option<String> {
    // While a slot changes its owner, the shards may briefly refer to each other.
    for _ in 0..3 {
        let reply = Redis::open(node).ok()?.try_call(arguments).ok()?;
        match reply.strip_prefix("-MOVED ") {
            Some(rest) => node = rest.split_once(' ').unwrap().1.parse().unwrap(),
            None if is_of_outage(&reply) || reply.starts_with("-CLUSTERDOWN ") => break,
            None => return Some(reply),
        }
    }
    None
}

/// Appends the number of each round to a list for each tag, and never repeats a write. Counts the
/// rounds in which all writes were acknowledged. Returns the acknowledged numbers of each list.
fn write(node: SocketAddr, stop: &AtomicBool, rounds: &AtomicU64) -> [Vec<u64>; 4] {
    let mut acknowledged: [Vec<u64>; 4] = Default::default();
    for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let mut is_complete = true;
        for (tag, numbers) in TAGS.iter().zip(&mut acknowledged) {
            match try_call(node, &["RPUSH", &format!("{{{tag}}}"), &round.to_string()]) {
                Some(reply) if reply.starts_with(':') => numbers.push(round),
                Some(reply) => panic!("RPUSH {tag} {round}: {reply}"),
                None => is_complete = false,
            }
        }
        rounds.fetch_add(is_complete.into(), Ordering::Relaxed);
        std::thread::sleep(PAUSE);
    }
    acknowledged
}

struct Deployment {
    home: Background,
    /// The writer's complete rounds.
    rounds: AtomicU64,
}

impl Deployment {
    fn run(&self, program: &str, line: &str) -> Finished {
        run(program, self.home.cwd(), &Vec::from_iter(line.split(' ')))
    }

    /// The load balancer of a shard, counted from 1.
    fn lb(&self, shard: u16) -> SocketAddr {
        SocketAddr::new(self.home.lb.ip(), 4992 + 10 * shard)
    }

    fn await_writes(&self) {
        let enough = self.rounds.load(Ordering::Relaxed) + ROUNDS_PER_STEP;
        eventually("writes go on", PATIENCE, || match self.rounds.load(Ordering::Relaxed) {
            rounds if rounds >= enough => Ok(()),
            rounds => Err(format!("{rounds} rounds")),
        });
    }

    /// Restarts the first server and the load balancer of each shard with `program`.
    fn switch_first_nodes(&self, program: &str) {
        for dir in SHARDS {
            for node in ["srv-1", "lb-1"] {
                self.run(program, &format!("stop {node} --dir {dir}")).expect(0);
                self.run(program, &format!("start {node} --dir {dir}")).expect(0);
                self.await_writes();
            }
        }
    }

    /// Returns a line of `stats cluster` or `stats` at `node`.
    fn stat(node: SocketAddr, name: &str) -> Result<String, String> {
        let stats = Connection::open(node).and_then(|mut it| it.stats());
        stats.map_err(|error| error.to_string())?.remove(name).ok_or(format!("no {name}"))
    }

    fn lead(&self, shard: u16, server: &str) {
        eventually("it leads", PATIENCE, || {
            if Self::stat(self.lb(shard), "lb.leader")? == server {
                return Ok(());
            }
            let dir = SHARDS[usize::from(shard) - 1];
            Err(self.home.store(&format!("transfer {server} --dir {dir}")).err)
        });
    }

    /// Waits until the leaders of both shards write `format`.
    fn await_format(&self, format: u32) {
        for lb in [self.lb(1), self.lb(2)] {
            eventually("the leader's format", PATIENCE, || {
                let leader = Self::stat(lb, "lb.leader")?;
                let address = Self::stat(lb, &format!("server.{leader}.client"))?;
                let found = Self::stat(address.parse().unwrap(), "format_version")?;
                if found == format.to_string() { Ok(()) } else { Err(found) }
            });
        }
    }

    /// Moves the slot of `tag` with `program`, and checks that it has changed its owner.
    fn move_slot(&self, program: &str, tag: &str, to: u16) {
        let await_owner = |shard| {
            eventually(&format!("shard {shard} serves {tag}"), PATIENCE, || {
                let client = Redis::open(self.lb(shard));
                let reply =
                    client.and_then(|mut it| it.try_call(&["EXISTS", &format!("{{{tag}}}")]));
                if reply.as_ref().is_ok_and(|it| it == ":1") {
                    Ok(())
                } else {
                    Err(format!("{reply:?}"))
                }
            });
        };
        await_owner(3 - to);
        self.run(program, &format!("shards move --key {tag} --to {to}")).expect(0);
        await_owner(to);
        self.await_writes();
    }

    /// Checks that each shard redirects a cluster client for the tag that stays on the other one.
    fn assert_redirects(&self) {
        for (shard, tag) in [(1, "{d}"), (2, "{c}")] {
            let reply = self.ask(shard, &["LLEN", tag]);
            let is_redirected = reply.ends_with(&format!(" {}", self.lb(3 - shard)));
            assert!(reply.starts_with("-MOVED ") && is_redirected, "at shard {shard}: {reply}");
        }
    }

    /// Returns the first reply of a shard's load balancer that is not due to an outage.
    fn ask(&self, shard: u16, arguments: &[&str]) -> String {
        eventually("the shard replies", PATIENCE, || {
            let reply = Redis::open(self.lb(shard)).and_then(|mut it| it.try_call(arguments));
            let reply = reply.map_err(|error| error.to_string())?;
            if is_of_outage(&reply) { Err(reply) } else { Ok(reply) }
        })
    }

    /// Checks that the shards refuse what release 1.1.0 refuses: other databases, and memcached's
    /// protocol.
    fn assert_forwards_nothing(&self) {
        self.assert_redirects();
        for shard in [1, 2] {
            let reply = self.ask(shard, &["SELECT", "1"]);
            assert!(reply.starts_with("-ERR "), "at shard {shard}: {reply}");
            let reply = Connection::open(self.lb(shard)).unwrap().set("early", "1").unwrap();
            assert!(reply.starts_with("SERVER_ERROR "), "at shard {shard}: {reply}");
        }
    }

    /// Waits until both load balancers forward, and then uses each for what the other has written.
    fn assert_forwards(&self) {
        let open = |shard| {
            eventually("the load balancer forwards", PATIENCE, || {
                let mut client = Redis::open(self.lb(shard)).map_err(|error| error.to_string())?;
                match [client.ask("SELECT 1"), client.ask("EXISTS none")] {
                    replies if replies == ["+OK", ":0"] => Ok(client),
                    replies => Err(replies.join(", ")),
                }
            })
        };
        let [mut first, mut second] = [1, 2].map(open);
        first.expect(&[("MSET c 1 d 2", "+OK")]);
        second.expect(&[("MGET c d", "[1, 2]")]);
        self.home.store("shards move --database 1 --to 2").expect(0);
        first.expect(&[("RENAME c d", "+OK")]);
        second.expect(&[("MGET c d", "[nil, 1]")]);

        let mut clients = [1, 2].map(|shard| Connection::open(self.lb(shard)).unwrap());
        for (writer, tag) in [(0, "c"), (0, "d"), (1, "c"), (1, "d")] {
            let key = format!("{{{tag}}}:{writer}");
            assert_eq!(clients[writer].set(&key, tag).unwrap(), "STORED");
            assert_eq!(clients[1 - writer].get(&key).unwrap().as_deref(), Some(tag));
        }
        self.assert_redirects();
    }

    fn play(&self, old: &str, new: &str) {
        // In release 1.1.0, shards redirect whatever this setting is.
        self.run(old, "config set cluster-clients false").expect(0);
        self.await_writes();
        self.assert_forwards_nothing();
        // Both shards keep the release's format, so slots can move between them.
        self.switch_first_nodes(new);
        self.lead(1, "srv-1");
        self.lead(2, "srv-2");
        self.await_format(LAST.format);
        self.move_slot(new, "b", 2);
        self.move_slot(old, "a", 1);
        self.assert_forwards_nothing();

        // The release reads what the new servers have recorded about those moves.
        self.switch_first_nodes(old);
        self.lead(1, "srv-1");
        self.move_slot(old, "a", 2);
        self.assert_forwards_nothing();

        self.run(new, "restart --all").expect(0);
        self.await_format(Versions::own().newest);
        self.move_slot(new, "b", 1);
        self.assert_forwards();
    }
}

#[test]
fn deployment_is_upgraded_while_slots_move_and_can_roll_back() {
    let Some(old) = last_programs() else { return };
    let deployment = Deployment { home: Background::new(), rounds: AtomicU64::new(0) };
    let node = deployment.lb(1);
    deployment.run(&old.store, &format!("up --shards 2 --ip {} --http off", node.ip())).expect(0);
    let stop = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let stopper = Stop(&stop);
        let writer = scope.spawn(|| write(node, &stop, &deployment.rounds));
        deployment.play(&old.store, store_program());
        drop(stopper);
        writer.join().unwrap()
    });

    for (tag, acknowledged) in TAGS.iter().zip(acknowledged) {
        let list = eventually("the list is read", PATIENCE, || {
            try_call(node, &["LRANGE", &format!("{{{tag}}}"), "0", "-1"])
                .ok_or("no reply".to_owned())
        });
        let numbers = list.trim_matches(['[', ']']).split(", ").map(|it| it.parse().expect(&list));
        let mut stored: Vec<u64> = numbers.collect();
        // A write without a reply may be missing or late, but no write may be there twice.
        let acknowledged_part = stored.iter().filter(|it| acknowledged.binary_search(it).is_ok());
        assert!(acknowledged_part.eq(&acknowledged), "{tag}: {stored:?} for {acknowledged:?}");
        stored.sort_unstable();
        assert!(stored.is_sorted_by(|a, b| a < b), "{tag}: {stored:?}");
    }
    deployment.home.store(&format!("verify {}", SHARDS.join(" "))).expect(0);
}
