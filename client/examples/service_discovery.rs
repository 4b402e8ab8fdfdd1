//! Shows service discovery. Each instance keeps refreshing a key that has a TTL, and clients mirror
//! these keys.
//!
//! ```text
//! store up
//! cargo run -p store-client --example service_discovery [-- LOAD_BALANCER]
//! ```
//!
//! One instance shuts down cleanly and deletes its key. The other crashes, and its key expires.

use std::error::Error;
use std::time::Duration;

use store_client::transaction::{Expiry, Op, Transaction};
use store_client::watch::Mirror;
use store_client::{Cluster, Options};
use tokio::time::sleep;

const PREFIX: &str = "example/services/web/";

/// The time after its last refresh at which an instance is considered dead. It must be longer than
/// a cluster failover.
const TTL: Duration = Duration::from_secs(3);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let lb = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5002".to_owned());
    run(&Cluster::new(vec![lb.parse()?], Options::default()), |line| println!("{line}")).await
}

pub(crate) async fn run(
    store: &Cluster,
    mut print_line: impl FnMut(String),
) -> Result<(), Box<dyn Error>> {
    let mut instances = store.mirror(PREFIX).await?;

    let first = tokio::spawn(stay_registered(store.clone(), "web-1", "10.0.0.1:80"));
    let second = tokio::spawn(stay_registered(store.clone(), "web-2", "10.0.0.2:80"));
    print_line(format!("two have started: {:?}", addresses(&mut instances, 2).await));

    first.abort();
    let _ = first.await;
    store.delete(format!("{PREFIX}web-1")).await?;
    print_line(format!("web-1 has left: {:?}", addresses(&mut instances, 1).await));

    second.abort();
    print_line(format!("web-2 has crashed: {:?}", addresses(&mut instances, 0).await));
    Ok(())
}

/// Keeps an instance registered. Each refresh stores the entire item, so the instance reappears
/// even if its key has expired.
async fn stay_registered(store: Cluster, name: &str, address: &str) {
    let register = Op::set_with(format!("{PREFIX}{name}"), address, 0, Expiry::In(TTL));
    let register = Transaction::new().then([register]);
    loop {
        if let Err(error) = store.transact(&register).await {
            eprintln!("{name} could not register: {error}");
        }
        sleep(TTL / 3).await;
    }
}

/// Waits until exactly `count` instances are registered, and returns their addresses as a client
/// would read them.
async fn addresses(instances: &mut Mirror, count: usize) -> Vec<String> {
    let mut snapshot = instances.snapshot();
    while snapshot.items().len() != count {
        snapshot = instances.changed().await;
    }
    let values = snapshot.items().values().filter_map(|item| item.value());
    values.map(|address| String::from_utf8_lossy(address).into_owned()).collect()
}
