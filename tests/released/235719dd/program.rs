//! A program for what release 235719dd has added to the Rust API. It never changes.
//!
//! It names the new functions, fields and variants. So it stops compiling if one of them changes.

use std::fs::File;
use std::net::SocketAddr;
use std::time::Duration;

use client::transaction::{Content, Op, Reply, Transaction};
use client::transfer::redis::{
    Comparison, CopyError, Event, Follower, Forecast, Lag, Queue, RdbFile, Report, Source,
    SourceError, Url,
};
use client::{Access, Cluster, Options};

type Failure = Box<dyn std::error::Error>;

const LONG: Duration = Duration::from_secs(600);

/// Uses the cluster of the load balancer `lb`.
pub(crate) async fn use_cluster(lb: SocketAddr) -> Result<(), Failure> {
    let store = Cluster::new(vec![lb], Options { deadline: LONG, ..Options::default() });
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

    let mut queue = Queue::open(lb, &Access::default(), "c/list").await?;
    queue.clear().await?;
    queue.push(7_usize).await?;
    assert_eq!(queue.pop(Duration::from_secs(1)).await?, Some(7));
    // These only have to compile.
    let _ = (load, follow);
    let _: fn(String) -> SourceError = SourceError::Spool;
    let _: fn(String) -> CopyError = CopyError::Unfit;
    let _: Access = Access::default().with_host_names([String::from("a.example")]);
    Ok(())
}

async fn load(open: fn() -> File, source: Source, to: &Cluster) -> Result<(), CopyError> {
    let Forecast { items, bytes, problems, notes, .. } = source.check(to, |_: u64| {}).await?;
    let _: (u64, u64, Vec<String>, Vec<String>) = (items, bytes, problems, notes);
    let file = RdbFile::verify(open())?;
    let _: u64 = file.keys();
    let _: Forecast = file.check(to, |_: u64| {}).await?;
    let report: Report = RdbFile::verify(open())?.copy(to, true, |_: u64| {}).await?;
    let _: (bool, Option<String>) = (report.is_whole(), report.flaw);
    Ok(())
}

async fn follow(url: &Url, to: &Cluster) -> Result<(), CopyError> {
    let (mut follower, mut events) = Follower::prepare(url, Access::default(), to).await?;
    let _: u64 = follower.keys();
    follower.start(|_: u64| {});
    match events.recv().await {
        Some(Event::Copied(Report { .. }) | Event::Resumed | Event::Restarted) => {}
        Some(Event::LinkLost(error)) => return Err(CopyError::Source(error)),
        _ => return follower.abandon().await,
    }
    let _: Option<Lag> = follower.lag().await?;
    let _ = [Lag::Snapshot, Lag::Bytes(1_u64), Lag::InStep(LONG)];
    if let Some(Comparison { items, is_sample, differences, examples, .. }) =
        follower.switch(Some(LONG)).await?
    {
        let _: (u64, bool, u64, Vec<String>) = (items, is_sample, differences, examples);
    }
    Ok(())
}
