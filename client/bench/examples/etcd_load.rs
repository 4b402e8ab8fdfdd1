//! Benchmarks puts, transactions and linearizable range reads against etcd v3. It uses the same
//! options and report as `client bench`, so that the results are comparable.
//!
//! Each client has one request in flight, as in etcd's own `benchmark put --conns C --clients N`.
//! etcd has no per-key TTLs, so keys with the same kind of value share a lease.
//!
//! ```text
//! cargo run --release -p store-client-bench --example etcd_load -- \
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
use store_client_bench::{Operation, Plan, Results, Sampler, Shape, Stopwatch, Tally};
use tokio::task::JoinSet;

use grpc::{Failure, call, field_bytes, field_number, leader, open, push_field};

/// The maximum number of puts in a prefill transaction, and its approximate maximum size. etcd's
/// default limits are 128 operations and 1.5 MiB.
const PREFILL_PUTS: usize = 100;
const PREFILL_BYTES: usize = 256 << 10;

/// Benchmark etcd in the same way that `client bench` benchmarks the store
#[derive(Parser)]
struct Arguments {
    /// Client address of an etcd server; if repeated, connections are spread across all of them
    #[arg(long, default_value = "127.0.0.1:2379")]
    endpoint: Vec<SocketAddr>,
    /// Find the leader and send all requests to it
    #[arg(long)]
    target_leader: bool,
    /// Number of clients that share a connection, each with one request in flight
    #[arg(long, default_value_t = 1)]
    clients_per_connection: usize,
    /// Make each write a transaction of two puts, like `client bench --redis --workload multi`
    #[arg(long)]
    txn: bool,
    #[command(flatten)]
    plan: Plan,
    #[command(flatten)]
    shape: Shape,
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
    if plan.pipeline != 1 || plan.rate.is_some() {
        return Err("--pipeline and --rate do not work with etcd; leave them out".into());
    }
    let mut endpoints = arguments.endpoint.clone();
    if arguments.target_leader {
        endpoints = vec![leader(&endpoints).await?];
    }
    let clients = connect(plan, &endpoints, arguments.clients_per_connection).await?;
    let sampler = Sampler::new(plan, &arguments.shape);
    let values = values(&sampler, &clients[0]).await?;
    let requests = Requests { sampler, values, seed: plan.seed, is_txn: arguments.txn };
    if plan.is_filled() {
        prefill(plan, requests.clone(), &clients[0]).await?;
    }
    let tally = measure(plan, requests, &clients).await?;
    let names: Vec<String> = endpoints.iter().map(SocketAddr::to_string).collect();
    let mut report = Results::new(plan, names.join(","), &tally);
    report.value_size = arguments.shape.mean_value_size(plan);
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

/// Opens the connections and returns one handle per client.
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

/// Encodes the `PutRequest` fields that follow the key, value (2) and lease (3), for each kind of
/// value.
async fn values(sampler: &Sampler, handle: &SendRequest<Bytes>) -> Result<Vec<BytesMut>, Failure> {
    let mut values = Vec::new();
    for kind in sampler.value_kinds() {
        let mut fields = BytesMut::new();
        push_field(&mut fields, 2, &vec![b'x'; kind.bytes]);
        if let Some(ttl) = kind.ttl_s {
            // In `LeaseGrantRequest`, field 1 is the TTL. In `LeaseGrantResponse`, field 2 is the
            // ID.
            let mut grant = BytesMut::new();
            push_number(&mut grant, 1, ttl);
            let reply = call(handle, "/etcdserverpb.Lease/LeaseGrant", &grant).await?;
            push_number(&mut fields, 3, field_number(&reply, 2).ok_or("etcd granted no lease")?);
        }
        values.push(fields);
    }
    Ok(values)
}

/// Appends a varint protobuf field.
fn push_number(out: &mut BytesMut, field: u8, mut number: u64) {
    out.extend_from_slice(&[field << 3]);
    while number >= 0x80 {
        out.extend_from_slice(&[number as u8 | 0x80]);
        number >>= 7;
    }
    out.extend_from_slice(&[number as u8]);
}

/// Puts every key once, in transactions, because individual puts would take longer than most runs.
async fn prefill(
    plan: &Plan,
    mut requests: Requests,
    handle: &SendRequest<Bytes>,
) -> Result<(), Failure> {
    let mut txn = BytesMut::new();
    let mut puts = 0;
    for number in 0..plan.keys {
        requests.push_put(&mut txn, &requests.key(number as u32));
        puts += 1;
        if puts == PREFILL_PUTS || txn.len() >= PREFILL_BYTES || number + 1 == plan.keys {
            call(handle, "/etcdserverpb.KV/Txn", &txn.split()).await?;
            puts = 0;
        }
    }
    Ok(())
}

/// The state that the clients share.
struct Shared {
    plan: Plan,
    tally: Tally,
    issued: u64,
    requests: Requests,
    stop: bool,
}

impl Shared {
    /// Returns the next request, or `None` once the run is over.
    fn next(&mut self) -> Option<Request> {
        if self.stop || self.plan.requests.is_some_and(|requests| self.issued >= requests) {
            return None;
        }
        self.issued += 1;
        Some(self.requests.draw())
    }
}

async fn measure(
    plan: &Plan,
    requests: Requests,
    clients: &[SendRequest<Bytes>],
) -> Result<Tally, Failure> {
    let shared = Rc::new(RefCell::new(Shared {
        plan: plan.clone(),
        tally: Tally::new(),
        issued: 0,
        requests,
        stop: false,
    }));
    let begin = Instant::now();
    let mut stopwatch = Stopwatch::start();
    let mut tasks = JoinSet::new();
    for handle in clients {
        tasks.spawn_local(one_client(handle.clone(), shared.clone()));
    }
    let mut is_warm = plan.warmup().is_zero();
    loop {
        tokio::select! {
            finished = tasks.join_next() => if finished.is_none() { break },
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
        let now = Instant::now();
        let mut shared = shared.borrow_mut();
        if !is_warm && now - begin >= plan.warmup() {
            is_warm = true;
            stopwatch = Stopwatch::start();
            shared.tally = Tally::new();
        }
        let is_over = plan.requests.is_none() && now - stopwatch.started() >= plan.duration;
        if is_warm && is_over {
            shared.stop = true;
            break;
        }
    }
    let mut tally = std::mem::take(&mut shared.borrow_mut().tally);
    tally.close(stopwatch.read());
    while tasks.join_next().await.is_some() {}
    Ok(tally)
}

/// Sends one request at a time until the run is over or an HTTP/2 error occurs.
async fn one_client(handle: SendRequest<Bytes>, shared: Rc<RefCell<Shared>>) {
    loop {
        let Some(Request { is_get, path, message }) = shared.borrow_mut().next() else { return };
        let since = Instant::now();
        let reply = call(&handle, path, &message).await;
        let now = Instant::now();
        let tally = &mut shared.borrow_mut().tally;
        match reply {
            // Field 2 of `RangeResponse` is `kvs`, which is absent if the key does not exist.
            Ok(reply) if is_get => {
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

struct Request {
    is_get: bool,
    path: &'static str,
    message: BytesMut,
}

/// Generates requests with the same keys and random draws as `client bench`.
#[derive(Clone)]
struct Requests {
    sampler: Sampler,
    /// The encoded fields for each kind of value. See [`values`].
    values: Vec<BytesMut>,
    seed: u64,
    is_txn: bool,
}

impl Requests {
    fn draw(&mut self) -> Request {
        let number = self.sampler.key();
        let key = self.key(number);
        let is_get = self.sampler.is_get();
        let mut message = BytesMut::new();
        let path = if is_get {
            // Field 1 of `RangeRequest` is the key. Reads are linearizable by default.
            push_field(&mut message, 1, key.as_bytes());
            "/etcdserverpb.KV/Range"
        } else if self.is_txn {
            self.push_put(&mut message, &key);
            self.push_put(&mut message, &format!("{key}:2"));
            "/etcdserverpb.KV/Txn"
        } else {
            message = self.put(&key);
            "/etcdserverpb.KV/Put"
        };
        Request { is_get, path, message }
    }

    fn key(&self, number: u32) -> String {
        format!("bench:{}:{number:08}", self.seed)
    }

    /// Encodes a `PutRequest` with the key (field 1) and a randomly drawn kind of value.
    fn put(&mut self, key: &str) -> BytesMut {
        let value = &self.values[self.sampler.value_kind()];
        let mut put = BytesMut::with_capacity(value.len() + 48);
        push_field(&mut put, 1, key.as_bytes());
        put.extend_from_slice(value);
        put
    }

    /// Appends a put to a `TxnRequest`. Its field 2, `success`, holds a `RequestOp` whose field 2
    /// is `request_put`.
    fn push_put(&mut self, txn: &mut BytesMut, key: &str) {
        let mut operation = BytesMut::new();
        push_field(&mut operation, 2, &self.put(key));
        push_field(txn, 2, &operation);
    }
}
