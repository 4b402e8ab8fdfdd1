//! Shows how a service can read its configuration from a local mirror that follows the cluster.
//!
//! ```text
//! store up
//! cargo run -p store-client --example configuration [-- LOAD_BALANCER]
//! ```
//!
//! An operator changes two settings in one transaction, so the service never sees one change
//! without the other.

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
    mut print_line: impl FnMut(String),
) -> Result<(), Box<dyn Error>> {
    configure(store, "db-1", "5432").await?;

    // Reading the mirror sends no request, and works even while the cluster is unreachable.
    let mut settings = store.mirror(PREFIX).await?;
    print_line(format!("the service starts with {}", database(&settings.snapshot())));

    configure(store, "db-2", "6432").await?;
    print_line(format!("the service changes to {}", database(&settings.changed().await)));

    // For a read that must be up to date, `sync` checks with the cluster first.
    store.delete_prefix(PREFIX).await?;
    print_line(format!("without settings, it uses {}", database(&settings.sync().await?)));
    Ok(())
}

/// Changes both settings atomically, as an operator would.
async fn configure(store: &Cluster, host: &str, port: &str) -> Result<(), Box<dyn Error>> {
    store.transact(&Transaction::new().then([Op::set(HOST, host), Op::set(PORT, port)])).await?;
    Ok(())
}

/// Formats the database address. Both settings come from one snapshot, so they are consistent.
fn database(settings: &Snapshot) -> String {
    let text = |key| str::from_utf8(settings.get(key)?.value()?).ok();
    format!("{}:{}", text(HOST).unwrap_or("localhost"), text(PORT).unwrap_or("5432"))
}
