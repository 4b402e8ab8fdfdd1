//! Runs the request path from socket to socket, without the kernel, QUIC or encryption.
//! `benches/run instructions` uses this program to count the instructions per request.
//!
//! The client connections, a load balancer's router and the replicas all run the production code
//! on one thread. They exchange the same frames that they would send over real links.

mod balancer;
mod cluster;
mod devices;
mod load;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use base::telemetry::commands::ErrorStats;
use bytes::Buf;
use clap::Parser;
use frontend::connection::Step;
use frontend::handler::{Delivery, Handler};
use frontend::{BatchOrigin, ClientAddress, FinishedBatch, PortConfig};
use protocol::Protocol;
use replica::control::Input;

use balancer::Balancer;
use cluster::Cluster;
use load::{Load, Numbers};

/// The allocator that nodes use.
#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

#[derive(Parser)]
struct Options {
    /// The number of servers. If there are several, Redis's commands pass through a load balancer
    #[arg(long)]
    servers: u64,
    /// Send the request in memcached's protocol. The preparation is always in Redis's
    #[arg(long)]
    memcached: bool,
    /// The number of connections
    #[arg(long)]
    connections: usize,
    /// The number of requests that a connection sends at once
    #[arg(long)]
    pipeline: usize,
    /// The number of times that each connection sends a pipeline, before and while it is measured
    #[arg(long, num_args = 2, value_names = ["WARM_UP", "MEASURED"])]
    rounds: Vec<usize>,
    /// Replace __rand_int__ with random numbers below this bound, instead of counting up from 0
    #[arg(long)]
    keys: Option<u64>,
    /// A directory with the encoded commands that prepare the data, in the file `preparation`, and
    /// with the measured request, in `request`. The log-files are written there too
    dir: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let cluster = Cluster::start(&options.dir, options.servers)?;
    let has_balancer = options.servers > 1 && !options.memcached;
    let balancer = has_balancer.then(|| Balancer::new(cluster.now()));
    let mut world = World { errors: ErrorStats::default(), cluster, balancer, clients: Vec::new() };

    world.connect(Protocol::Resp, 1);
    let preparation = fs::read(options.dir.join("preparation"))?;
    for piece in preparation.chunks(64 * 1024) {
        world.send(&mut Load::new(piece.to_vec(), Numbers::Sequential), 1, 1);
    }

    let protocol = if options.memcached { Protocol::Memcached } else { Protocol::Resp };
    world.connect(protocol, options.connections);
    let numbers = options.keys.map_or(Numbers::Sequential, Numbers::Random);
    let mut load = Load::new(fs::read(options.dir.join("request"))?, numbers);
    world.send(&mut load, options.pipeline, options.rounds[0]);

    // Wait while the caller turns on valgrind's counting, which would slow down the preparation.
    println!("ready");
    io::stdin().read_line(&mut String::new())?;
    world.send(&mut load, options.pipeline, options.rounds[1]);
    // Freeing the items would be counted, too.
    let _kept = std::mem::ManuallyDrop::new(world);
    Ok(())
}

/// Holds a client's finished batch.
#[derive(Default)]
struct Origin(Mutex<Option<FinishedBatch>>);

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        *self.0.lock().expect("no thread has panicked") = Some(finished);
    }
}

struct Client {
    protocol: Protocol,
    handler: Handler,
    origin: Arc<Origin>,
}

struct World {
    errors: ErrorStats,
    cluster: Cluster,
    balancer: Option<Balancer>,
    clients: Vec<Client>,
}

impl World {
    /// Replaces the clients with `count` new ones.
    fn connect(&mut self, protocol: Protocol, count: usize) {
        let address = ClientAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], 1)));
        let connect = |_| {
            let handler = Handler::new(protocol, address, PortConfig::default());
            Client { protocol, handler, origin: Arc::default() }
        };
        self.clients = (0..count).map(connect).collect();
    }

    /// In each round, all connections send a pipeline and wait for its replies.
    fn send(&mut self, load: &mut Load, pipeline: usize, rounds: usize) {
        for _ in 0..rounds {
            for client in 0..self.clients.len() {
                let handler = &mut self.clients[client].handler;
                let bytes = load.write(pipeline, handler.connection_mut().input_buffer());
                handler.handle_input(self.cluster.now(), bytes);
                self.poll(client);
            }
            while self.clients.iter().any(|client| client.handler.is_batch_in_flight()) {
                self.cluster.pass_time(self.clients.len() * pipeline);
                match &mut self.balancer {
                    Some(balancer) => balancer.run(&mut self.cluster),
                    None => self.cluster.run(),
                }
                (0..self.clients.len()).for_each(|client| self.collect(client));
            }
        }
    }

    /// Passes a client's batch back to its handler, if it has finished.
    fn collect(&mut self, client: usize) {
        let Client { protocol, handler, origin } = &mut self.clients[client];
        let finished = origin.0.lock().expect("no thread has panicked").take();
        let Some(mut finished) = finished else { return };
        let refusals = protocol.inspect(&finished.out, &finished.requests, &self.errors);
        let is_error = finished.out.chunk().starts_with(b"-");
        assert!(finished.complete && refusals == 0 && !is_error, "{:?}", finished.out);
        finished.out.clear();
        handler.handle_finished(self.cluster.now(), finished, Delivery::Written);
        self.poll(client);
    }

    /// Submits a client's next batch, if it has one.
    fn poll(&mut self, client: usize) {
        let now = self.cluster.now();
        let Client { handler, origin, .. } = &mut self.clients[client];
        loop {
            match handler.poll(now) {
                Step::Wait => return,
                Step::Decode => handler.decode(),
                Step::Call(_) => break,
                step => unreachable!("the benchmark's loads never need {step:?}"),
            }
        }
        let batch = handler.take_batch(now, origin.clone());
        match &mut self.balancer {
            Some(balancer) => balancer.call(now, batch),
            None => self.cluster.tell_leader(Input::Client(batch)),
        }
    }
}
