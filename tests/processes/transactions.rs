//! Tests transactions through the client library's builder and `client txn`.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use client::transaction::{
    Condition, Content, Done, Expiry, Op, Output, Reply, Transaction, TransactionError,
};
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::process::{client_program, run};
use support::stock::Stock;
use support::{Stop, eventually};

const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
const BALANCE: i64 = 100;

/// The library, for a test that is not async.
struct Library(tokio::runtime::Runtime, client::Cluster);

impl Library {
    fn new(
        connect: fn(Vec<SocketAddr>, client::Options) -> client::Cluster,
        at: SocketAddr,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = client::Options { deadline: 3 * PATIENCE, ..client::Options::default() };
        Library(runtime, connect(vec![at], options))
    }

    fn run(&self, transaction: &Transaction) -> Result<Done, TransactionError> {
        self.0.block_on(self.1.transact(transaction))
    }

    fn results(&self, operations: impl IntoIterator<Item = Op>) -> Vec<Output> {
        self.run(&Transaction::new().then(operations)).unwrap().results
    }
}

/// Moves money until `stop`. Each transfer also counts itself, and so shows that it ran once.
fn transfer(store: &Library, client: usize, all: &AtomicI64, stop: &AtomicBool) -> i64 {
    let mut count = 0;
    for round in (client..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let read = store.results(ACCOUNTS.map(Op::get));
        let balances: Vec<_> = read.iter().map(|it| it.item().unwrap().number().unwrap()).collect();
        assert_eq!(balances.iter().sum::<i64>(), 4 * BALANCE, "{balances:?}");
        assert!(balances.iter().all(|balance| *balance >= 0), "{balances:?}");
        let from = round % 4;
        let to = (round + 1 + round / 4 % 3) % 4;
        let amount = balances[from] * 2 / 3;
        let transfer = Transaction::new()
            .when([Condition::token(ACCOUNTS[from], read[from].item().unwrap().token)])
            .then([Op::incr(ACCOUNTS[from], -amount), Op::incr(ACCOUNTS[to], amount)])
            .then([Op::hash_incr("transfers", client.to_string(), 1)]);
        let done = store.run(&transfer).unwrap();
        if done.is_met {
            count += 1;
            assert_eq!(done.results[0], Output::Number(balances[from] - amount));
            assert_eq!(done.results[2], Output::Number(count));
            all.fetch_add(1, Ordering::Relaxed);
        }
    }
    count
}

#[test]
fn transfers_keep_the_sum_and_take_effect_once_while_leaders_die() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    let store = Library::new(client::Cluster::new, lb);
    store.results(ACCOUNTS.map(|account| Op::set(account, BALANCE.to_string())));
    let all = &AtomicI64::new(0);
    let stop = &AtomicBool::new(false);
    let counts = std::thread::scope(|scope| {
        let stopper = Stop(stop);
        // The last one sends its transactions through the load balancer.
        let ways = [client::Cluster::new, client::Cluster::new, client::Cluster::with_servers];
        let clients = [0, 1, 2].map(|client| {
            scope.spawn(move || transfer(&Library::new(ways[client], lb), client, all, stop))
        });
        let more_transfers = || {
            let wanted = all.load(Ordering::Relaxed) + 20;
            eventually("transfers go on", PATIENCE, || match all.load(Ordering::Relaxed) {
                done if done >= wanted => Ok(()),
                done => Err(format!("{done} of {wanted}")),
            });
        };
        for _ in 0..3 {
            let leader = cluster.wait_for_leader(PATIENCE);
            more_transfers();
            cluster.kill9(&leader);
            more_transfers();
            cluster.start_server(&leader);
        }
        drop(stopper);
        clients.map(|client| client.join().unwrap())
    });
    let stored = store.results(["0", "1", "2"].map(|client| Op::hash_incr("transfers", client, 0)));
    assert_eq!(stored, counts.map(Output::Number));
}

#[test]
fn a_transaction_is_all_or_nothing() {
    let cluster = TestCluster::start_with(1, "-m 2");
    let store = Library::new(client::Cluster::new, cluster.lb_client());
    each_operation_has_its_result(&store);
    store.results([Op::set("text", "x")]);
    let after_a_write = |operations: Vec<Op>| {
        let error = store.run(&Transaction::new().then([Op::delete("text")]).then(operations));
        let read = store.results([Op::get("text"), Op::get("0")]);
        assert_eq!((read[0].value(), read[1].value()), (Some(&b"x"[..]), None));
        error.unwrap_err()
    };
    let failed = after_a_write(vec![Op::set("0", "x"), Op::hash_get("0", "field")]);
    assert!(matches!(&failed, TransactionError::Failed(why) if why.starts_with("WRONGTYPE")));
    let sets = |count| (0..count).map(|n: u8| Op::set(n.to_string(), vec![n; 800_000])).collect();
    assert_eq!(after_a_write(sets(3)), TransactionError::OutOfMemory);
    let too_many = vec![Op::get("0"); model::limits::MAX_COMMANDS];
    assert!(matches!(after_a_write(too_many), TransactionError::Invalid(_)));
    assert_eq!(store.results(sets(2)).len(), 2);
    the_command_line_has_them(&cluster);
}

fn each_operation_has_its_result(store: &Library) {
    let key = b"\0 \r\n";
    let hour = Duration::from_secs(3600);
    let run = |operations: &[Op]| {
        store.run(&Transaction::in_database(9).then(operations.to_vec())).unwrap().results
    };
    let done = run(&[Op::set_with(key, "v", 7, Expiry::In(hour)), Op::get(key)]);
    let found = done[1].item().unwrap();
    assert_eq!(done[0], Output::Stored { token: found.token });
    assert_eq!((found.value(), found.flags), (Some(&b"v"[..]), 7));
    let left = found.expires.unwrap().duration_since(SystemTime::now()).unwrap();
    assert!(left.abs_diff(hour) < PATIENCE, "{left:?}");
    assert_eq!(store.results([Op::get(key)]), [Output::Item(None)], "databases are apart");

    let (operations, results): (Vec<_>, Vec<_>) = [
        (Op::touch(key, Expiry::Never), Output::Existed(true)),
        (Op::command([&b"TTL"[..], key]), Output::Reply(Reply::Integer(-1))),
        (Op::touch("none", Expiry::In(hour)), Output::Existed(false)),
        (Op::hash_set("h", "f", "1"), Output::Existed(false)),
        (Op::hash_set("h", "g", "1"), Output::Existed(false)),
        (Op::hash_incr("h", "f", -3), Output::Number(-2)),
        (Op::hash_get("h", "f"), Output::Value(Some(b"-2".to_vec()))),
        (Op::hash_delete("h", "g"), Output::Existed(true)),
    ]
    .into_iter()
    .unzip();
    assert_eq!(run(&operations), results);
    let fields = Content::Hash(vec![(b"f".to_vec(), b"-2".to_vec())]);
    assert_eq!(run(&[Op::get("h")])[0].item().unwrap().content, fields);
    for (condition, is_met) in [
        (Condition::token(key, found.token), true),
        (Condition::token("h", found.token), false),
        (Condition::value(key, "v"), true),
        (Condition::value(key, ""), false),
        (Condition::exists("h"), true),
        (Condition::missing("h"), false),
    ] {
        let transaction = Transaction::in_database(9).when([Condition::exists(key), condition]);
        let done = store.run(&transaction.otherwise([Op::delete("none")])).unwrap();
        assert_eq!((done.is_met, done.results.len()), (is_met, usize::from(!is_met)));
    }
}

fn the_command_line_has_them(cluster: &TestCluster) {
    let lb = cluster.lb_client().to_string();
    let txn = |line: &str| {
        let words: Vec<_> =
            ["--lb", &lb, "--timeout=60s", "txn"].into_iter().chain(line.split('|')).collect();
        run(client_program(), cluster.cwd(), &words)
    };
    cluster.client("set alice 100").expect(0);
    let pay = "--if|value alice 100|--then|decr alice 30|--then|incr bob 30|--else|get alice";
    assert_eq!(txn(pay).expect(0).out, "70\n30\n");
    assert_eq!(txn(pay).expect(1).complains("conditions are not met").out, "alice 70\n");
    let json = "{\"outcome\":\"not_met\",\"results\":[{\"key\":\"alice\",\"value\":\"70\"}]}\n";
    assert_eq!(txn(&format!("{pay}|--json")).expect(1).out, json);
    assert_eq!(
        txn("--then|incr bob|--then|incr text").expect(1).complains("not an integer").out,
        ""
    );
    let gets = cluster.client("gets bob").expect(0).says(" 30\n").out;
    let token = gets.split(' ').nth(1).unwrap();
    let swap = format!("--if|token bob {token}|--then|gets bob|--then|set bob 0 --exptime -1");
    assert_eq!(txn(&swap).expect(0).out, format!("{gets}Success\n"));
    cluster.client("get bob").expect(1);
}

#[test]
fn transaction_sent_to_memcached_has_no_effect() {
    let Some(stock) = Stock::start() else { return };
    let mut connection = Connection::open(stock.address).unwrap();
    assert_eq!(connection.set("a", "1").unwrap(), "STORED");
    let store = Library::new(client::Cluster::with_servers, stock.address);
    let transaction = Transaction::new().then([Op::set("b", "\r\ndelete a\r\n")]);
    assert_eq!(store.run(&transaction), Err(TransactionError::Unsupported));
    assert_eq!(connection.get("a").unwrap().as_deref(), Some("1"));
}
