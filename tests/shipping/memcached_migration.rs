//! Tests `store migrate --serve`, which must lose no increment while clients migrate from memcached
//! to a cluster.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::{ChildStdin, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::{Said, command, finish, signal, store_program};
use support::stock::Stock;
use support::{Running, Stop, eventually};

/// A running `store migrate --serve`. Killed when dropped.
struct Move {
    child: Running,
    keys: ChildStdin,
    said: Said,
    at: SocketAddr,
}

impl Move {
    fn start(cluster: &TestCluster, stock: &Stock) -> Move {
        Move::start_with(cluster, stock, &[])
    }

    fn start_with(cluster: &TestCluster, stock: &Stock, options: &[&str]) -> Move {
        let at = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let from = stock.address.to_string();
        let lb = cluster.lb_client().to_string();
        let serve = at.to_string();
        let words = ["migrate", "--from", &from, "--lb", &lb, "--serve", &serve];
        let mut command = command(store_program(), cluster.cwd(), &[&words, options].concat());
        if options.contains(&"--from-login") {
            command.env("STORE_LOGIN", "users");
        }
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = Running::start(command);
        let keys = child.stdin.take().unwrap();
        let said = Said::by(&mut child);
        Move { child, keys, said, at }
    }

    fn press_enter(&mut self) {
        self.keys.write_all(b"\n").unwrap();
    }

    /// Presses Enter until the clients are switched. On a busy machine, copying may be too slow at
    /// first.
    fn switch(&mut self) {
        let keys = &mut self.keys;
        let (waiting, over) = mpsc::channel::<()>();
        thread::scope(|scope| {
            // Pressing ends with the wait, also if that fails.
            let _waiting = waiting;
            scope.spawn(move || {
                while keys.write_all(b"\n").is_ok()
                    && over.recv_timeout(Duration::from_secs(2)) == Err(RecvTimeoutError::Timeout)
                {
                }
            });
            self.said.wait_for("Switched");
        });
    }
}

/// An empty cluster, as the migration demands it.
fn empty_cluster() -> TestCluster {
    let cluster = TestCluster::start(1);
    cluster.wait_for_leader(PATIENCE);
    cluster.client("flush").expect(0);
    cluster
}

/// Counts in its own way until `stop`. Returns how often it was told that it has counted.
fn count(at: SocketAddr, way: usize, stop: &AtomicBool, done: &AtomicU64) -> u64 {
    let mut store = Connection::open(at).unwrap();
    let binary = memcache::connect(format!("memcache://{at}?timeout=5")).unwrap();
    let mut counted = 0;
    while !stop.load(Ordering::Relaxed) {
        counted += match way {
            0 => u64::from(store.ask("incr visits 1\r\n").unwrap().parse::<u64>().is_ok()),
            // Many at once, and most without an answer.
            1 => {
                let quietly = "incr visits 1 noreply\r\n".repeat(9);
                store.ask(quietly + "incr visits 1\r\n").unwrap().parse::<u64>().unwrap();
                10
            }
            2 => u64::from(binary.increment("visits", 1).is_ok()),
            // Changes what it has read, unless somebody else was faster.
            _ => {
                let found = store.ask_until("gets guarded\r\n", "END").unwrap();
                let token = found[0].rsplit(' ').next().unwrap();
                let next = (found[1].parse::<u64>().unwrap() + 1).to_string();
                let cas = format!("cas guarded 0 0 {} {token}\r\n{next}\r\n", next.len());
                u64::from(store.ask(cas).unwrap() == "STORED")
            }
        };
        done.fetch_add(1, Ordering::Relaxed);
    }
    counted
}

#[test]
fn no_write_is_lost_when_clients_migrate() {
    let Some(stock) = Stock::start() else { return };
    let mut old = Connection::open(stock.address).unwrap();
    for key in ["visits", "guarded", "kept", "changed", "deleted"] {
        old.set(key, "0").unwrap();
    }
    old.set("invalidated", "0").unwrap();
    assert_eq!(old.ask("md invalidated I\r\n").unwrap(), "HD");
    let cluster = empty_cluster();
    let mut moving = Move::start(&cluster, &stock);
    moving.said.wait_for("press Enter");

    let mut client = Connection::open(moving.at).unwrap();
    assert_eq!(client.ask("mg invalidated\r\n").unwrap(), "HD X W", "a client makes it anew");
    assert_eq!(client.ask("delete deleted\r\n").unwrap(), "DELETED");
    assert_eq!(client.ask("touch kept 1000\r\n").unwrap(), "TOUCHED");
    let mut token = |key: &str| {
        let found = client.ask_until(&format!("gets {key}\r\n"), "END").unwrap();
        found[0].rsplit(' ').next().unwrap().to_owned()
    };
    let tokens = [token("kept"), token("changed")];
    client.set("changed", "1").unwrap();

    let stop = AtomicBool::new(false);
    let done = AtomicU64::new(0);
    let at = moving.at;
    let (visits, guarded) = thread::scope(|scope| {
        let stop = &stop;
        let done = &done;
        let ways = [0, 1, 2, 3, 3];
        let stopping = Stop(stop);
        let counting = ways.map(|way| scope.spawn(move || count(at, way, stop, done)));
        let more = || {
            let before = done.load(Ordering::Relaxed);
            eventually("the clients go on", PATIENCE, || {
                let now = done.load(Ordering::Relaxed);
                if now > before + 500 { Ok(()) } else { Err(format!("{now}, {before} before")) }
            });
        };
        more();
        moving.switch();
        more();
        drop(stopping);
        let counted = counting.map(|client| client.join().unwrap());
        (counted[..3].iter().sum::<u64>(), counted[3..].iter().sum::<u64>())
    });

    let mut new = Connection::open(cluster.lb_client()).unwrap();
    assert_eq!(new.get("visits").unwrap(), Some(visits.to_string()));
    assert_eq!(new.get("guarded").unwrap(), Some(guarded.to_string()));
    assert_eq!((new.get("deleted").unwrap(), new.get("invalidated").unwrap()), (None, None));
    let ttl = new.ask("mg kept t\r\n").unwrap();
    let ttl: u64 = ttl.strip_prefix("HD t").unwrap().parse().unwrap();
    assert!((900..=1001).contains(&ttl), "{ttl}");
    // A token that a client has read from the memcached is good until somebody changes the item.
    for (key, token, outcome) in [("kept", 0, "STORED"), ("changed", 1, "EXISTS")] {
        let cas = format!("cas {key} 0 0 1 {}\r\n9\r\n", tokens[token]);
        assert_eq!(client.ask(cas).unwrap(), outcome, "{key}");
    }

    // It ends between two requests. If it is started again, it does not go back to the memcached.
    signal(moving.child.id(), Signal::SIGTERM);
    assert!(moving.child.wait().unwrap().success());
    let again = Move::start(&cluster, &stock);
    again.said.wait_for("use the cluster");
    assert_eq!(Connection::open(again.at).unwrap().get("kept").unwrap(), Some("9".to_owned()));
}

#[test]
fn flush_reaches_both_stores_and_direct_clients_are_reported() {
    let Some(stock) = Stock::start() else { return };
    Connection::open(stock.address).unwrap().set("old", "1").unwrap();
    let cluster = empty_cluster();
    let mut moving = Move::start(&cluster, &stock);
    moving.said.wait_for("press Enter");
    let mut client = Connection::open(moving.at).unwrap();
    assert_eq!(client.ask("flush_all\r\n").unwrap(), "OK");
    client.set("new", "2").unwrap();

    // A client of another host, which still uses the memcached itself.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut stranger = runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.9:0".parse().unwrap()).unwrap();
        socket.connect(stock.address).await.unwrap().into_std().unwrap()
    });
    // The memcached lists a connection once it has accepted it. An answer shows that it has.
    stranger.set_nonblocking(false).unwrap();
    stranger.write_all(b"mn\r\n").unwrap();
    stranger.read_exact(&mut [0; 4]).unwrap();
    moving.press_enter();
    moving.said.wait_for("would be lost: 127.0.0.9.");
    moving.switch();
    let mut new = Connection::open(cluster.lb_client()).unwrap();
    assert_eq!((new.get("old").unwrap(), new.get("new").unwrap()), (None, Some("2".to_owned())));

    // After a flush, a second run must still know that the clients have moved.
    assert_eq!(new.ask("flush_all\r\n").unwrap(), "OK");
    let mark = format!("migrated:{}.lock", stock.address);
    eventually("the note is back", PATIENCE, || {
        new.get(&mark).unwrap().map(drop).ok_or_else(|| format!("{mark} is missing"))
    });
}

/// A memcached 1.6.18 holds the lock of some items while its listing is not read.
#[test]
fn a_memcached_with_many_items_is_copied() {
    const ITEMS: usize = 100_000;
    let Some(stock) = Stock::start() else { return };
    stock.fill(ITEMS, 1);
    let cluster = empty_cluster();
    let moving = Move::start(&cluster, &stock);
    let mut new = Connection::open(cluster.lb_client()).unwrap();
    // It may take long on a crowded machine, but it must come further.
    for share in 1..=10 {
        eventually("more items are copied", PATIENCE, || {
            let stats = new.stats().map_err(|error| error.to_string())?;
            let items: usize = stats["curr_items"].parse().unwrap();
            if items >= ITEMS / 10 * share { Ok(()) } else { Err(items.to_string()) }
        });
    }
    moving.said.wait_for("All items are copied. ");
}

#[test]
fn evictions_are_reported_before_the_switch() {
    let Some(stock) = Stock::start() else { return };
    stock.fill(300, 10_000);
    let cluster = TestCluster::start_with(1, "-m 2 --evict lru");
    cluster.client("flush").expect(0);
    let mut moving = Move::start(&cluster, &stock);
    let said = moving.said.wait_for("press Enter");
    let gone = 300 - cluster.client("list").expect(0).out.lines().count();
    assert!(said.contains(&format!("has evicted {gone} of them")), "{said}");
    moving.press_enter();
    moving.said.wait_for(&format!("evicted {gone} items, which would be lost"));
    moving.switch();
}

#[test]
fn clients_that_log_in_move_with_their_logins() {
    let mut cluster = empty_cluster();
    let Some(stock) = Stock::start_guarded(cluster.cwd()) else { return };
    let options = "--from-tls-ca ca.pem --from-tls-name localhost --from-login users";
    let options: Vec<_> = options.split(' ').collect();
    let refused = |options: &[&str]| {
        let from = stock.address.to_string();
        let lb = cluster.lb_client().to_string();
        let words = ["migrate", "--from", &from, "--lb", &lb, "--serve", "127.0.0.1:0"];
        finish(&mut command(store_program(), cluster.cwd(), &[&words, options].concat())).expect(1)
    };
    refused(&[]).complains("demands TLS");
    refused(&options[..4]).complains("--from-login");
    refused(&options).complains("does not have the users of the memcached");
    cluster.client("list").expect(1).complains("there are no keys");

    cluster.stop_lb();
    cluster.start_lb_with(&format!("--auth-file {}", cluster.cwd().join("users").display()));
    eventually("the cluster is back", PATIENCE, || match cluster.client("--login users ping") {
        ping if ping.code == 0 => Ok(()),
        ping => Err(ping.err),
    });
    let mut moving = Move::start_with(&cluster, &stock, &options);
    moving.said.wait_for("use no TLS");
    moving.said.wait_for("press Enter");
    let log_in = |at| {
        let mut client = Connection::open(at).unwrap();
        assert_eq!(client.ask("get n\r\n").unwrap(), "CLIENT_ERROR unauthenticated");
        assert!(client.set("login", "other guess").unwrap().starts_with("CLIENT_ERROR"));
        assert_eq!(client.ask("get n\r\n").unwrap(), "CLIENT_ERROR unauthenticated");
        assert_eq!(client.ask("set login 0 0 10\r\nother word\r\nmn\r\n").unwrap(), "STORED");
        assert_eq!(client.line().unwrap(), "MN");
        client
    };
    let mut early = log_in(moving.at);
    assert_eq!(early.set("n", "1").unwrap(), "STORED");
    moving.switch();
    assert_eq!(early.ask("incr n 1\r\n").unwrap(), "2");
    assert_eq!(log_in(moving.at).ask("incr n 1\r\n").unwrap(), "3");
    cluster.client("--login users get n").expect(0).says("3");
    cluster.client("--login users get login").expect(1);
}
