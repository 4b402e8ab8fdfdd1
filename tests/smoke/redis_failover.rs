//! Tests Redis clients that stay connected to a load balancer while leaders are killed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use support::cluster::{PATIENCE, TestCluster};
use support::resp::{Redis, ask_all, command, executes};
use support::{Stop, eventually};

const CLIENTS: u64 = 4;

#[test]
fn failover_preserves_redis_connections_and_transactions() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    let [mut kept, mut changed, mut queued] = [(); 3].map(|()| Redis::open(lb).unwrap());
    assert_eq!(ask_all(&mut kept, "MSET a 1 b 1 c 1; WATCH a"), "+OK; +OK");
    assert_eq!(ask_all(&mut changed, "WATCH b; SET b 1"), "+OK; +OK");
    assert_eq!(ask_all(&mut queued, "WATCH c; MULTI; INCR c"), "+OK; +OK; +QUEUED");
    let sha = kept.call(&[
        "SCRIPT",
        "LOAD",
        "redis.call('INCR', 'all') return redis.call('INCR', KEYS[1])",
    ]);

    let stop = AtomicBool::new(false);
    let rounds = AtomicU64::new(0);
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        let sha = &sha;
        let stop = &stop;
        let rounds = &rounds;
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| scope.spawn(move || count(lb, number, sha, stop, rounds)))
            .collect();
        let wait_for_load = || {
            let wanted = rounds.load(Ordering::Relaxed) + 5 * CLIENTS;
            eventually("the clients count", PATIENCE, || {
                assert!(!clients.iter().any(|client| client.is_finished()), "a client has failed");
                let done = rounds.load(Ordering::Relaxed);
                if done >= wanted { Ok(()) } else { Err(format!("{done} of {wanted} rounds")) }
            });
        };
        for _ in 0..2 {
            wait_for_load();
            cluster.fail_over();
        }
        wait_for_load();
    });
    assert_eq!(kept.ask("GET all"), (2 * rounds.into_inner()).to_string());
    assert!(executes(&mut kept) && !executes(&mut changed));
    assert_eq!(ask_all(&mut queued, "INCR c; EXEC"), "+QUEUED; [:2, :3]");
}

/// Counts in a key of its own in all ways, and expects each number. Each round adds 2 to `all`.
fn count(lb: SocketAddr, number: u64, sha: &str, stop: &AtomicBool, rounds: &AtomicU64) {
    let mut client = Redis::open(lb).unwrap();
    let key = format!("n/{number}");
    let mut n = 0;
    while !stop.load(Ordering::Relaxed) {
        let round = [
            (vec!["INCR", &key], format!(":{}", n + 1)),
            (vec!["GET", &key], format!("{}", n + 1)),
            (vec!["MULTI"], "+OK".to_owned()),
            (vec!["INCR", &key], "+QUEUED".to_owned()),
            (vec!["EVALSHA", sha, "1", &key], "+QUEUED".to_owned()),
            (vec!["EXEC"], format!("[:{}, :{}]", n + 2, n + 3)),
            (vec!["EVALSHA", sha, "1", &key], format!(":{}", n + 4)),
            (vec!["MGET", &key, "none"], format!("[{}, nil]", n + 4)),
        ];
        client
            .send(round.iter().flat_map(|(words, _)| command(words)).collect::<Vec<_>>())
            .unwrap();
        for (words, expected) in round {
            assert_eq!(client.reply(), expected, "{words:?}");
        }
        n += 4;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
}
