//! Increments counters with the unmodified `redis` crate through the load balancer while leaders
//! are killed. It uses `INCR`, `WATCH`, `MULTI` and a script, in RESP2 and RESP3 concurrently.
//! There must be no errors, and each number must be returned exactly once.
//! `tests/clients/run_redis` covers clients in other languages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use redis::{Commands, Connection, RedisResult, Script};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;

const KILLS: usize = 3;

fn connect(lb: SocketAddr, protocol: &str) -> RedisResult<Connection> {
    let client = redis::Client::open(format!("redis://{lb}/2?protocol={protocol}"))?;
    let connection = client.get_connection_with_timeout(Duration::from_secs(5))?;
    connection.set_read_timeout(Some(Duration::from_secs(5)))?;
    Ok(connection)
}

/// Adds 1 to four counters, each in another way, and returns their values.
fn round(store: &mut Connection, add: &Script) -> RedisResult<[i64; 4]> {
    let counted = store.incr("counter", 1)?;
    let watched = redis::transaction(store, &["watched"], |store, pipe| {
        let count = store.get::<_, Option<i64>>("watched")?.unwrap_or(0) + 1;
        let executed: Option<()> = pipe.set("watched", count).ignore().query(store)?;
        Ok(executed.map(|()| count))
    })?;
    let (debit, credit): (i64, i64) =
        redis::pipe().atomic().decr("from", 1).incr("to", 1).query(store)?;
    assert_eq!(debit + credit, 0);
    Ok([counted, watched, credit, add.key("hash").arg(1).invoke(store)?])
}

/// A client that plays rounds until it is stopped.
struct Counting {
    rounds: Arc<AtomicU64>,
    thread: JoinHandle<Vec<[i64; 4]>>,
}

impl Counting {
    fn start(mut store: Connection, stop: Arc<AtomicBool>) -> Counting {
        let rounds = Arc::new(AtomicU64::new(0));
        let played = rounds.clone();
        let thread = std::thread::spawn(move || {
            let add = Script::new("return redis.call('hincrby', KEYS[1], 'count', ARGV[1])");
            let mut values = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                values.push(round(&mut store, &add).unwrap());
                played.fetch_add(1, Ordering::Relaxed);
            }
            values
        });
        Counting { rounds, thread }
    }

    fn wait_for_rounds(&self) {
        let before = self.rounds.load(Ordering::Relaxed);
        eventually("five more rounds", PATIENCE, || {
            assert!(!self.thread.is_finished(), "the client has failed");
            let played = self.rounds.load(Ordering::Relaxed) - before;
            if played >= 5 { Ok(()) } else { Err(format!("{played} so far")) }
        });
    }
}

#[test]
fn counts_exactly_while_leaders_are_killed() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    let stop = Arc::new(AtomicBool::new(false));
    let clients = ["resp2", "resp3"]
        .map(|protocol| Counting::start(connect(lb, protocol).unwrap(), stop.clone()));
    clients.iter().for_each(Counting::wait_for_rounds);
    for _ in 0..KILLS {
        let leader = cluster.wait_for_leader(PATIENCE);
        cluster.kill9(&leader);
        // Only a new leader can answer these.
        clients.iter().for_each(Counting::wait_for_rounds);
        cluster.start_server(&leader);
        cluster.wait_for_servers(3);
    }
    stop.store(true, Ordering::Relaxed);
    let rounds: Vec<_> = clients.into_iter().flat_map(|one| one.thread.join().unwrap()).collect();
    let total = rounds.len() as i64;
    for counter in 0..4 {
        let mut values: Vec<_> = rounds.iter().map(|round| round[counter]).collect();
        values.sort_unstable();
        let wrong = values.into_iter().zip(1..).find(|(found, right)| found != right);
        assert_eq!(wrong, None, "counter {counter}");
    }
    for protocol in ["resp2", "resp3"] {
        let mut store = connect(lb, protocol).unwrap();
        let hash: BTreeMap<String, i64> = store.hgetall("hash").unwrap();
        assert_eq!(hash, BTreeMap::from([("count".to_owned(), total)]));
        let values: Vec<Option<i64>> = store.mget(&["counter", "nothing", "from"]).unwrap();
        assert_eq!(values, [Some(total), None, Some(-total)]);
    }
}
