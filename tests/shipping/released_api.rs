//! Tests that programs written for the public Rust API of the last release still compile and work.
//!
//! The programs call every function, name every field and match every variant. So they stop
//! compiling if a signature changes, or if an exhaustive type gets another field or variant. They
//! change only to use a new release's additions, or to apply an upgrade step of the changelog.

#[path = "../released/programs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "users' programs need not pass our lints")]
mod programs {
    pub(crate) mod embedding;
    pub(crate) mod items;
    pub(crate) mod redis;
    pub(crate) mod transactions;
}

use support::cluster::TestCluster;

#[tokio::test]
async fn released_client_programs_use_a_cluster() {
    let cluster = TestCluster::start(1);
    let lb = cluster.lb_client();
    programs::items::use_cluster(lb).await.unwrap();
    programs::transactions::use_cluster(lb).await.unwrap();
    programs::redis::use_cluster(lb).await.unwrap();
}

#[tokio::test]
async fn released_program_embeds_a_replica() {
    let dir = tempfile::tempdir().unwrap();
    programs::embedding::embed(dir.path()).await.unwrap();
}
