//! Determines whether a store can hold items other than plain ones, meaning the strings in database
//! 0 that meta commands can access. A memcached server cannot.

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Transaction, TransactionError};
use client_core::error::Error;

/// Returns whether the store supports transactions. If it does not, all of its items are plain.
///
/// # Errors
/// Fails if the store cannot be reached, or refuses transactions to this client.
pub(super) async fn has_transactions(store: &Cluster) -> Result<bool, Error> {
    match store.transact(&Transaction::new()).await {
        Ok(_) => Ok(true),
        Err(TransactionError::Unsupported | TransactionError::NotUpgraded) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use client_core::routing::router::Options;
    use fake_server::{Fake, clock, reply};

    use super::*;

    async fn probe(line: &'static str) -> Result<bool, Error> {
        let node = Fake::start(move |_, _| reply(format!("{line}\r\n")));
        has_transactions(&Cluster::with_servers(vec![node.address], Options::default())).await
    }

    #[tokio::test]
    async fn probe_recognizes_memcached_and_reports_a_refusal() {
        clock::start();
        assert_eq!(probe("ERROR").await, Ok(false));
        assert_eq!(probe("CLIENT_ERROR no").await, Err(Error::ClientError("no".into())));
    }
}
