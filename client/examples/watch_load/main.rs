//! Measures the watches of the store and of etcd v3, for `benches/run watch`.
//!
//! Both systems get the same loops (`loads.rs`) on one thread, and a connection for each writer and
//! watcher. Their events are read in place. The report has this program's own CPU time, so that you
//! can see when it is the limit. A missing, repeated or misplaced event is an error.
//!
//! ```text
//! cargo run --release -p store-client --example watch_load -- \
//!     --endpoint 127.0.0.1:7001 --endpoint 127.0.0.1:7002 --endpoint 127.0.0.1:7003 delay
//! ```

mod etcd;
#[path = "../grpc/mod.rs"]
mod grpc;
mod loads;
mod store;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, value_parser};

use etcd::Etcd;
use grpc::Failure;
use loads::Report;
use store::Store;

/// A load that takes longer has lost an event, or is far too large.
const TIME_LIMIT: Duration = Duration::from_secs(300);

/// Measures watches, and prints a report as JSON
#[derive(Parser)]
struct Arguments {
    /// Client address of a server; give all of them. Writes go to the leader
    #[arg(long, required = true)]
    endpoint: Vec<SocketAddr>,
    /// The servers are etcd's
    #[arg(long)]
    etcd: bool,
    /// Watch at a follower, not at the leader
    #[arg(long)]
    follower: bool,
    #[command(subcommand)]
    load: Load,
}

#[derive(Subcommand)]
enum Load {
    /// The time until one watcher has the event of a write. The next write follows after a pause
    Delay {
        /// Number of writes
        #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
        writes: u32,
    },
    /// Events per second, from the first write until all watchers of one prefix have all events
    Fanout {
        /// Number of watchers
        #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
        watchers: u32,
        /// Number of writers, each with one pending write
        #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(1..))]
        writers: u32,
        /// Number of writes of each writer
        #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
        writes: u32,
    },
    /// Run a command while watchers wait for quiet prefixes of their own. Not for etcd
    Idle {
        /// Number of watchers
        #[arg(long, default_value_t = 10_000)]
        watchers: u32,
        /// The command with its arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// The time from the deadline of a key until its watcher knows. Not for etcd
    Expiry {
        /// Number of keys
        #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
        keys: u32,
    },
}

/// The store or etcd. A value is a connection that writes.
trait System: Sized + 'static {
    type Watcher: Watcher;

    async fn leader(endpoints: &[SocketAddr]) -> Result<SocketAddr, Failure>;

    async fn connect(endpoint: SocketAddr) -> Result<Self, Failure>;

    async fn set(&mut self, key: &str, value: &[u8]) -> Result<(), Failure>;

    /// A watcher for each prefix, which gets every event from now on.
    async fn watch(at: SocketAddr, prefixes: &[String]) -> Result<Vec<Self::Watcher>, Failure>;
}

/// A connection that watches a prefix.
trait Watcher: 'static {
    /// Waits for the next reply, and visits the values that its events have set.
    async fn values(
        &mut self,
        visit: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure>;
}

/// Where writers and watchers connect.
#[derive(Clone, Copy)]
struct Places {
    writers: SocketAddr,
    watchers: SocketAddr,
}

fn main() -> ExitCode {
    match measure(&Arguments::parse()) {
        Ok(report) => {
            println!("{:#}", serde_json::Value::from_iter(report));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::from(3)
        }
    }
}

fn measure(arguments: &Arguments) -> Result<Report, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let load = async {
            match arguments.etcd {
                true => run::<Etcd>(arguments).await,
                false => run::<Store>(arguments).await,
            }
        };
        let late =
            |_| format!("no end after {TIME_LIMIT:?}: an event is lost, or the load too large");
        tokio::time::timeout(TIME_LIMIT, load).await.map_err(late)?
    })
}

async fn run<S: System>(arguments: &Arguments) -> Result<Report, Failure> {
    let leader = S::leader(&arguments.endpoint).await?;
    let watchers = arguments.endpoint.iter().find(|at| (**at != leader) == arguments.follower);
    let watchers = *watchers.ok_or("no endpoint is a follower; give all, each with --endpoint")?;
    let places = Places { writers: leader, watchers };
    match arguments.load {
        Load::Delay { writes } => loads::delay::<S>(places, writes).await,
        Load::Fanout { watchers, writers, writes } => {
            loads::fanout::<S>(places, watchers, writers, writes).await
        }
        _ if arguments.etcd => Err("etcd is measured only by `delay` and `fanout`".into()),
        Load::Idle { watchers, ref command } => loads::idle(places, watchers, command).await,
        Load::Expiry { keys } => loads::expiry(places, keys).await,
    }
}
