//! Tests migration from real Redis and Valkey servers through their files, `DUMP` and `RESTORE`,
//! and `store migrate --follow`, as well as migration back to them.
//!
//! Set `STORE_TEST_REDIS` to the absolute path of another server to test it with `--follow` (Redis
//! 6.2 or later) and `DUMP` (7.4).

mod clusters;
mod encodings;
mod files;
mod follow;
mod functions;
mod payloads;
mod reliable_queues;
mod sources;
mod swap;
mod way_back;

use std::net::SocketAddr;

use tempfile::TempDir;

use support::cluster::TestCluster;
use support::process::Finished;
use support::resp::Redis;
use support::stock::{Stock, VALKEY};

/// A real server, and a connection to it.
struct Original {
    redis: Redis,
    stock: Stock,
    folder: TempDir,
}

impl Original {
    fn start(program: &str, options: &str) -> Option<Original> {
        let folder = TempDir::new().unwrap();
        let mut words = vec!["--dir", folder.path().to_str()?, "--repl-diskless-sync-delay", "0"];
        words.extend(options.split_whitespace());
        let stock = Stock::start_like_redis(program, &words)?;
        Some(Original { redis: Redis::open(stock.address).unwrap(), stock, folder })
    }

    fn address(&self) -> SocketAddr {
        self.stock.address
    }

    fn url(&self) -> String {
        format!("redis://{}", self.address())
    }
}

fn redis_server() -> String {
    std::env::var("STORE_TEST_REDIS").unwrap_or_else(|_| "redis-server".to_owned())
}

/// A connection to a cluster that has no items.
fn emptied(cluster: &TestCluster) -> Redis {
    let mut redis = Redis::open(cluster.lb_client()).unwrap();
    redis.expect(&[("FLUSHALL", "+OK")]);
    redis
}

fn migrate(cluster: &TestCluster, from: &str) -> Finished {
    cluster.store(&format!("migrate --lb {} --from {from}", cluster.lb_client()))
}

/// Runs commands with `;` between them, none of which may fail.
#[track_caller]
fn play(redis: &mut Redis, lines: &str) {
    for line in lines.split(';') {
        let reply = redis.ask(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

fn fill(redis: &mut Redis, fields_expire: bool) {
    let option = if fields_expire { "fields" } else { "" };
    assert_eq!(redis.call(&["EVAL", include_str!("../../rdb/fill.lua"), "0", option]), "nil");
}

/// A line for each key of the selected database.
fn describe(redis: &mut Redis) -> Vec<String> {
    let text = redis.call(&["EVAL", include_str!("../../rdb/describe.lua"), "0"]);
    assert!(!text.starts_with('-') && !text.is_empty(), "{text}");
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_has(redis: &mut Redis, wanted: &[String]) {
    let found = describe(redis);
    let differing = wanted.iter().zip(&found).find(|(wanted, found)| wanted != found);
    assert_eq!((differing, found.len()), (None, wanted.len()));
}
