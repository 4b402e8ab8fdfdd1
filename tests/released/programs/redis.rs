//! Uses the client library's URLs, Redis commands and types of values.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::transaction::{Content, Op, Reply, Transaction};
use client::watch::{Update, WatchOptions};
use client::{Access, AccessArgs, Cluster, Options, status};

type Failure = Box<dyn std::error::Error>;

const LONG: Duration = Duration::from_secs(600);

/// Uses the cluster of the load balancer `lb`.
pub(crate) async fn use_cluster(lb: SocketAddr) -> Result<(), Failure> {
    let url = format!("redis://{lb}/3");
    let options = Options { deadline: LONG, ..Options::default() };
    let opened: io::Result<(Cluster, u8)> = Cluster::from_url(&url, options);
    let (store, db) = opened?;
    assert_eq!(db, 3);
    assert_eq!(store.command_in_database(db, ["RPUSH", "u/jobs", "a"]).await?, Reply::Integer(1));
    assert!(Cluster::from_url(&format!("{url}?option=1"), Options::default()).is_err());

    read_collections(&store).await?;
    watch_a_large_string(&store).await?;
    let access: io::Result<Access> = AccessArgs::default().read_for(&[url]);
    read_status(lb, &access?).await
}

async fn read_collections(store: &Cluster) -> Result<(), Failure> {
    for (words, content, name) in [
        (&["RPUSH", "c/list", "a"][..], Content::List, "list"),
        (&["SADD", "c/set", "a"], Content::Set, "set"),
        (&["ZADD", "c/zset", "1", "a"], Content::SortedSet, "zset"),
        (&["XADD", "c/stream", "*", "a", "1"], Content::Stream, "stream"),
    ] {
        let _: Reply = store.command(words).await?;
        let done = store.transact(&Transaction::new().then([Op::get(words[1])])).await?;
        assert_eq!(done.results[0].item().ok_or("no item")?.content, content);
        assert_eq!(content.type_name(), name);
    }
    assert_eq!(Content::LargeHash.type_name(), "hash");
    assert_eq!(store.command(["LLEN", "c/list"]).await?, Reply::Integer(1));
    assert_eq!(store.command_in_database(2, ["LLEN", "c/list"]).await?, Reply::Integer(0));
    Ok(())
}

async fn watch_a_large_string(store: &Cluster) -> Result<(), Failure> {
    let mut watch = store.watch("large/", WatchOptions::now()).await?;
    let length = store.command(["SETRANGE", "large/text", "2000000", "end"]).await?;
    assert_eq!(length, Reply::Integer(2_000_003));
    let events = loop {
        if let Update::Events(events) = watch.next().await.ok_or("the watch has ended")?? {
            break events;
        }
    };
    assert_eq!(events[0].item.as_ref().ok_or("no item")?.content, Content::LargeString);
    assert_eq!(events[0].value(), None);
    assert_eq!(Content::LargeString.type_name(), "string");
    let done = store.transact(&Transaction::new().then([Op::get("large/text")])).await?;
    let value = done.results[0].item().and_then(|item| item.value()).ok_or("no value")?;
    assert_eq!(&value[2_000_000..], b"end");
    Ok(())
}

async fn read_status(lb: SocketAddr, access: &Access) -> Result<(), Failure> {
    let status = status::ask(lb, LONG, access).await?.load_balancer()?;
    let _: u64 = status.lb.ok_or("no load balancer")?.routing.one_trip_reads;
    for listed in status.load_balancers {
        let _: (String, SocketAddr, _) = (listed.name, listed.client, listed.state);
        let _: (bool, bool) = (listed.may_be_master, listed.is_master);
    }
    for said in status.servers.into_values().filter_map(|server| server.said) {
        assert_eq!(said.condition.pops_in_doubt, 0_u64);
        assert_eq!(said.condition.unfinished_moves, 0_u16);
        for it in said.longest.into_iter().filter_map(|queue| queue.backlog) {
            let _: [u64; 4] = [it.waiting, it.undrained_secs, it.groups, it.pending];
            let _: Option<String> = it.group;
        }
    }
    Ok(())
}
