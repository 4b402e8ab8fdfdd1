//! Configuration: a service reads its settings from a local copy, which follows the cluster.
//!
//! ```text
//! store up
//! cargo run -p store-client --example configuration [-- LOAD_BALANCER]
//! ```
//!
//! An operator changes two settings in one transaction. The service never sees only one of them.

use std::error::Error;

use store_client::transaction::{Op, Transaction};
use store_client::watch::Snapshot;
use store_client::{Cluster, Options};

const PREFIX: &str = "example/config/";
const HOST: &str = "example/config/host";
const PORT: &str = "example/config/port";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let lb = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5002".to_owned());
    run(&Cluster::new(vec![lb.parse()?], Options::default()), |line| println!("{line}")).await
}

pub(crate) async fn run(
    store: &Cluster,
    mut say: impl FnMut(String),
) -> Result<(), Box<dyn Error>> {
    configure(store, "db-1", "5432").await?;

    // Reads of the mirror need no request, and also work while the cluster is out of reach.
    let mut settings = store.mirror(PREFIX).await?;
    say(format!("the service starts with {}", database(&settings.snapshot())));

    configure(store, "db-2", "6432").await?;
    say(format!("the service changes to {}", database(&settings.changed().await)));

    // A read that must not be out of date asks the cluster first.
    store.delete_prefix(PREFIX).await?;
    say(format!("without settings, it uses {}", database(&settings.sync().await?)));
    Ok(())
}

/// What the operator does.
async fn configure(store: &Cluster, host: &str, port: &str) -> Result<(), Box<dyn Error>> {
    store.transact(&Transaction::new().then([Op::set(HOST, host), Op::set(PORT, port)])).await?;
    Ok(())
}

/// Both settings are from one snapshot, so they belong together.
fn database(settings: &Snapshot) -> String {
    let text = |key| str::from_utf8(settings.get(key)?.value()?).ok();
    format!("{}:{}", text(HOST).unwrap_or("localhost"), text(PORT).unwrap_or("5432"))
}
