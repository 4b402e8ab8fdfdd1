//! Determines whether a store can hold items other than plain ones, meaning the strings in database
//! 0 that meta commands can access.
//!
//! A load balancer from an earlier release does not support transactions, but its servers may
//! already have hashes and databases. A transfer through that load balancer would silently miss
//! them.

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Transaction, TransactionError};
use client_core::error::Error;
use model::version::TRANSACTIONS;
use tokio::time::Instant;

const OLD_LOAD_BALANCER: &str = "this load balancer runs an earlier release, and would hide the cluster's hashes and \
     databases: upgrade it, or specify a server with --server";

/// Returns whether the store supports transactions. If it does not, all of its items are plain.
///
/// # Errors
/// Fails if the store cannot be reached or may have items that this client cannot access.
pub(super) async fn has_transactions(store: &Cluster) -> Result<bool, Error> {
    match store.transact(&Transaction::new()).await {
        Ok(_) => Ok(true),
        Err(TransactionError::NotUpgraded) => Ok(false),
        Err(TransactionError::Unsupported) => {
            let stats = store.stats("").await?;
            let is_load_balancer = stats.iter().any(|(name, _)| name.starts_with("lb."));
            match is_load_balancer
                && cluster_format_version(store).await.is_none_or(|it| it >= TRANSACTIONS)
            {
                true => Err(Error::ClientError(OLD_LOAD_BALANCER.into())),
                false => Ok(false),
            }
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the format version of the cluster behind a load balancer, or `None` if no server can be
/// asked.
async fn cluster_format_version(lb: &Cluster) -> Option<u32> {
    let mut options = lb.options().clone();
    let servers = lb.open().await.ok()?.discover(Instant::now() + options.deadline).await.ok()?;
    options.access.unix_socket = None;
    let stats = Cluster::with_servers(servers, options).stats("").await.ok()?;
    let format = stats.iter().find(|(name, _)| name == "format_version");
    format.map_or(Some(0), |(_, format)| format.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use client_core::routing::router::Options;
    use fake_server::{Fake, clock, refusing_address, reply};

    use super::*;

    /// Probes a node that sends these replies to `txn` and `stats`, and that lists `server`.
    async fn ask(txn: &'static str, stat: &'static str, server: SocketAddr) -> Result<bool, Error> {
        let node = Fake::start(move |line, _| match line {
            "stats" => reply(format!("STAT {stat}\r\nEND\r\n")),
            "get-servers" => reply(format!("{server}\r\nend\r\n")),
            _ => reply(format!("{txn}\r\n")),
        });
        has_transactions(&Cluster::with_servers(vec![node.address], Options::default())).await
    }

    #[tokio::test]
    async fn only_a_store_that_cannot_have_other_items_counts_as_plain() {
        clock::start();
        let [old, new] = [2, 3].map(|format| {
            Fake::start(move |_, _| reply(format!("STAT format_version {format}\r\nEND\r\n")))
        });
        assert_eq!(ask("ERROR", "pid 1", new.address).await, Ok(false));
        assert_eq!(ask("ERROR", "lb.name lb-1", old.address).await, Ok(false));
        for server in [new.address, refusing_address()] {
            let hidden = Err(Error::ClientError(OLD_LOAD_BALANCER.into()));
            assert_eq!(ask("ERROR", "lb.name lb-1", server).await, hidden);
        }
        let refused = ask("CLIENT_ERROR no", "pid 1", new.address).await;
        assert_eq!(refused, Err(Error::ClientError("no".into())));
    }
}
