//! A program for what release 72932c11 has added to the Rust API. It never changes.
//!
//! It names the new functions, fields and variants. So it stops compiling if one of them changes.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::transaction::{Content, Op, Reply, Transaction};
use client::transfer::redis::{
    CopyError, ExtraKeys, Follower, Forecast, RdbFile, Report, Source, Url, repair,
};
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

    watch_a_large_string(&store).await?;
    let access: io::Result<Access> = AccessArgs::default().read_for(&[url]);
    read_status(lb, &access?).await?;
    let repaired: Result<(), CopyError> = repair(&store).await;
    repaired?;
    assert_eq!(ExtraKeys::default(), ExtraKeys::Report);
    // These only have to compile.
    let _ = (copy, check);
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

async fn copy(file: File, source: Source, to: &Cluster) -> Result<(), CopyError> {
    let _: Source = source.with_extra_keys(ExtraKeys::Ignore).with_extra_keys(ExtraKeys::Remove);
    let file = RdbFile::verify(file)?.with_extra_keys(ExtraKeys::RemoveStale, "dump.rdb");
    let Report { libraries, extra, .. } = file.copy(to, false, |_: u64| {}).await?;
    let _: (u64, Vec<String>) = (libraries, extra);
    Ok(())
}

async fn check(url: &Url, to: &Cluster, forecast: &mut Forecast) -> Result<(), CopyError> {
    Follower::check(url, Access::default(), to, forecast).await
}
