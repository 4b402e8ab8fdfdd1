//! Tests that monitoring tools find the same statistics in `stats` as they do in memcached.
//!
//! Prometheus's `memcached_exporter` reads `stats`, `stats items`, `stats slabs` and some settings.
//! Telegraf's plugin reads `stats`. Both look up statistics by name and omit a chart if its name is
//! missing. The exporter reports `memcached_up 0` if a value has an unexpected format.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::stock::Stock;

/// The settings that the exporter reads. It reads the last seven only if `lru_crawler` is `yes`.
const SETTINGS: [&str; 9] = [
    "maxconns",
    "lru_crawler",
    "lru_crawler_sleep",
    "lru_crawler_tocrawl",
    "lru_maintainer_thread",
    "hot_lru_pct",
    "warm_lru_pct",
    "hot_max_factor",
    "warm_max_factor",
];

#[derive(PartialEq, Eq, Debug)]
enum Form {
    Integer,
    Decimal,
    YesOrNo,
    Text,
}

fn form(value: &str) -> Form {
    match value {
        "yes" | "no" => Form::YesOrNo,
        _ if value.parse::<u64>().is_ok() => Form::Integer,
        _ if value.parse::<f64>().is_ok() => Form::Decimal,
        _ => Form::Text,
    }
}

/// All that the tools read, by name.
fn figures(address: SocketAddr) -> BTreeMap<String, String> {
    let mut connection = Connection::open(address).unwrap();
    let mut figures = BTreeMap::new();
    for what in ["", " items", " slabs", " settings"] {
        let lines = connection.ask_until(&format!("stats{what}\r\n"), "END").unwrap();
        for line in lines {
            let ["STAT", name, value] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!("stats{what} at {address}: {line:?} is no name with a value");
            };
            // The exporter takes what comes before a colon for the number of a class.
            assert!(!what.is_empty() || !name.contains(':'), "{address}: {line}");
            // It takes a setting with more than one blank in its value for an error.
            assert!(what != " settings" || value.matches(' ').count() < 2, "{address}: {line}");
            if what != " settings" || SETTINGS.contains(&name) {
                figures.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    figures
}

#[test]
fn stats_include_the_memcached_fields_that_tools_read() {
    let Some(stock) = Stock::start() else { return };
    let cluster = TestCluster::start(3);
    cluster.wait_for_leader(PATIENCE);
    for address in [stock.address, cluster.lb_client()] {
        assert_eq!(Connection::open(address).unwrap().set("a", "1").unwrap(), "STORED");
    }
    let mut expected = figures(stock.address);
    // The version of a library that is not used here. It is 0.
    expected.remove("libevent");
    assert!(expected.contains_key("items:1:number") && expected.contains_key("1:chunk_size"));

    let servers = cluster.running().into_iter().map(|name| cluster.client_address(&name));
    for address in servers.chain([cluster.lb_client()]) {
        // An empty class is left out, and not every node knows of the item at once.
        eventually("it has all figures", PATIENCE, || {
            let ours = figures(address);
            let is_alike = |name| ours.get(name).map(|it| form(it)) == Some(form(&expected[name]));
            let others: Vec<_> = expected.keys().filter(|name| !is_alike(*name)).collect();
            let is_right = others.is_empty() && ours["lru_crawler"] == "yes";
            is_right.ok_or_else(|| format!("{address}: {others:?} in {ours:?}"))
        });
    }
}
