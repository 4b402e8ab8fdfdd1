//! Measures puts, transactions and linearizable ranges against etcd v3, with the options and the
//! report of `client bench`, so that the results can be compared.
//!
//! Each client has one pending request, as in etcd's own `benchmark put --conns C --clients N`.
//!
//! ```text
//! cargo run --release -p store-client --example etcd_load -- \
//!     --endpoint 127.0.0.1:2379 --endpoint 127.0.0.1:22379 --target-leader --op set
//! ```

mod grpc;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use clap::Parser;
use h2::client::SendRequest;
use store_client::bench::{Operation, Plan, Results, Stopwatch, Tally};
use tokio::task::JoinSet;

use grpc::{Failure, call, field_bytes, leader, open, push_field};

/// Measures etcd like `client bench` measures the store
#[derive(Parser)]
struct Arguments {
    /// Client address of an etcd server; connections are spread over all that are given
    #[arg(long, default_value = "127.0.0.1:2379")]
    endpoint: Vec<SocketAddr>,
    /// Find the leader, and use only that one
    #[arg(long)]
    target_leader: bool,
    /// Clients that share one connection, each with one pending request
    #[arg(long, default_value_t = 1)]
    clients_per_connection: usize,
    /// Make each write a transaction of two puts, like `client bench --redis --workload multi`
    #[arg(long)]
    txn: bool,
    #[command(flatten)]
    plan: Plan,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error: {error}");
            return ExitCode::from(3);
        }
    };
    let tasks = tokio::task::LocalSet::new();
    match tasks.block_on(&runtime, run(&arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::from(3)
        }
    }
}

async fn run(arguments: &Arguments) -> Result<(), Failure> {
    let plan = &arguments.plan;
    if plan.op == Operation::Mix || plan.pipeline != 1 || plan.rate.is_some() {
        return Err("only --op set and --op get, without --pipeline and --rate".into());
    }
    let mut endpoints = arguments.endpoint.clone();
    if arguments.target_leader {
        endpoints = vec![leader(&endpoints).await?];
    }
    let clients = connect(plan, &endpoints, arguments.clients_per_connection).await?;
    if plan.is_filled() {
        let prefill = Plan {
            op: Operation::Set,
            requests: Some(plan.keys),
            warmup: None,
            sequential: true,
            ..plan.clone()
        };
        measure(&prefill, false, &clients).await?;
    }
    let tally = measure(plan, arguments.txn, &clients).await?;
    let names: Vec<String> = endpoints.iter().map(SocketAddr::to_string).collect();
    let mut report = Results::new(plan, names.join(","), &tally);
    if arguments.txn && plan.op == Operation::Set {
        report.op = "txn";
    }
    match arguments.json {
        true => println!("{}", report.to_json()),
        false => print!("{report}"),
    }
    if report.ops == 0 {
        return Err("nothing succeeded; the report names the errors".into());
    }
    Ok(())
}

/// One handle per client.
async fn connect(
    plan: &Plan,
    endpoints: &[SocketAddr],
    clients_per_connection: usize,
) -> Result<Vec<SendRequest<Bytes>>, Failure> {
    let mut clients = Vec::with_capacity(plan.connections);
    while clients.len() < plan.connections {
        let connection = clients.len() / clients_per_connection.max(1);
        let handle = open(endpoints[connection % endpoints.len()]).await?;
        let sharers = clients_per_connection.max(1).min(plan.connections - clients.len());
        clients.extend((0..sharers).map(|_| handle.clone()));
    }
    Ok(clients)
}

/// The state that the clients share.
struct Shared {
    plan: Plan,
    tally: Tally,
    issued: u64,
    next_key: u64,
    state: u64,
    stop: bool,
}

impl Shared {
    /// The next key. `None` once the measurement is over.
    fn next(&mut self) -> Option<u64> {
        if self.stop || self.plan.requests.is_some_and(|requests| self.issued >= requests) {
            return None;
        }
        self.issued += 1;
        if self.plan.sequential {
            self.next_key += 1;
            return Some((self.next_key - 1) % self.plan.keys);
        }
        // A scrambled Weyl sequence, in which all keys are about equally likely.
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        Some((mixed >> 11) % self.plan.keys)
    }
}

async fn measure(
    plan: &Plan,
    is_txn: bool,
    clients: &[SendRequest<Bytes>],
) -> Result<Tally, Failure> {
    let shared = Rc::new(RefCell::new(Shared {
        plan: plan.clone(),
        tally: Tally::new(),
        issued: 0,
        next_key: 0,
        state: plan.seed,
        stop: false,
    }));
    let begin = Instant::now();
    let mut watch = Stopwatch::start();
    let mut tasks = JoinSet::new();
    for handle in clients {
        tasks.spawn_local(one_client(handle.clone(), is_txn, shared.clone()));
    }
    let mut warm = plan.warmup().is_zero();
    loop {
        tokio::select! {
            finished = tasks.join_next() => if finished.is_none() { break },
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
        let now = Instant::now();
        let mut shared = shared.borrow_mut();
        if !warm && now - begin >= plan.warmup() {
            warm = true;
            watch = Stopwatch::start();
            shared.tally = Tally::new();
        }
        let over = plan.requests.is_none() && now - watch.started() >= plan.duration;
        if warm && over {
            shared.stop = true;
            break;
        }
    }
    let mut tally = std::mem::take(&mut shared.borrow_mut().tally);
    tally.close(watch.read());
    while tasks.join_next().await.is_some() {}
    Ok(tally)
}

async fn one_client(handle: SendRequest<Bytes>, is_txn: bool, shared: Rc<RefCell<Shared>>) {
    let (operation, value) = {
        let plan = &shared.borrow().plan;
        (plan.op, vec![b'x'; plan.value_size])
    };
    loop {
        let Some(key) = shared.borrow_mut().next() else { return };
        let (path, message) = request(operation, is_txn, &format!("key-{key:08}"), &value);
        let since = Instant::now();
        let reply = call(&handle, path, &message).await;
        let now = Instant::now();
        let tally = &mut shared.borrow_mut().tally;
        match reply {
            // RangeResponse: 2 kvs, absent if there is no such key.
            Ok(reply) if operation == Operation::Get => {
                tally.get(now - since, field_bytes(&reply, 2).is_some());
                tally.mark(now);
            }
            Ok(_) => {
                tally.set(now - since);
                tally.mark(now);
            }
            Err(error) => {
                tally.error(&error.to_string(), 1);
                if error.downcast_ref::<h2::Error>().is_some() {
                    return;
                }
            }
        }
    }
}

/// The path and the message of a request.
fn request(
    operation: Operation,
    is_txn: bool,
    key: &str,
    value: &[u8],
) -> (&'static str, BytesMut) {
    // PutRequest: 1 key, 2 value.
    let put = |key: &str| {
        let mut put = BytesMut::with_capacity(value.len() + 32);
        push_field(&mut put, 1, key.as_bytes());
        push_field(&mut put, 2, value);
        put
    };
    let mut message = BytesMut::new();
    if operation == Operation::Get {
        // RangeRequest: 1 key; linearizable by default.
        push_field(&mut message, 1, key.as_bytes());
        return ("/etcdserverpb.KV/Range", message);
    }
    if !is_txn {
        return ("/etcdserverpb.KV/Put", put(key));
    }
    // TxnRequest: 2 success, for each RequestOp { 2 request_put }.
    for key in [key, &format!("{key}:2")] {
        let mut operation = BytesMut::new();
        push_field(&mut operation, 2, &put(key));
        push_field(&mut message, 2, &operation);
    }
    ("/etcdserverpb.KV/Txn", message)
}
