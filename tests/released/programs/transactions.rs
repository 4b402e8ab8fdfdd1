//! Uses the client library's transactions and watches.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use client::transaction::{
    Condition, Content, Done, Expiry, Found, Op, Output, Reply, Transaction, TransactionError,
};
use client::watch::{
    Bookmark, Event, EventId, EventKind, Mirror, ParseEventIdError, Snapshot, Update, Watch,
    WatchError, WatchOptions,
};
use client::{Cluster, Error, Options};
use tokio::time::Instant;

type Failure = Box<dyn std::error::Error>;

const LONG: Duration = Duration::from_secs(600);

/// Uses the cluster of the load balancer `lb`.
pub(crate) async fn use_cluster(lb: SocketAddr) -> Result<(), Failure> {
    let store = Cluster::new(vec![lb], Options { deadline: LONG, ..Options::default() });
    transact(&store).await?;
    watch(&store).await?;
    // This only has to compile.
    let _ = describe;
    Ok(())
}

async fn transact(store: &Cluster) -> Result<(), Failure> {
    let first = Transaction::new().when([Condition::missing("t/a")]).then([
        Op::set_with("t/a", "5", 7, Expiry::In(LONG)),
        Op::get("t/a"),
        Op::hash_set("t/h", "f", "1"),
        Op::hash_incr("t/h", "f", 2),
        Op::hash_get("t/h", "f"),
        Op::get("t/h"),
    ]);
    let Done { is_met: true, results, .. } = store.transact(&first).await? else { panic!() };
    let Output::Stored { token, .. } = results[0] else { panic!("{results:?}") };
    let item: &Found = results[1].item().ok_or("no item")?;
    assert_eq!((item.value(), item.number()), (Some(&b"5"[..]), Some(5_i64)));
    assert_eq!((item.flags, item.token), (7_u32, token));
    assert!(item.expires > Some(SystemTime::now()));
    assert_eq!(item.content, Content::String(b"5".to_vec()));
    assert_eq!((results[3].number(), results[4].value()), (Some(3), Some(&b"3"[..])));
    let fields = Content::Hash(vec![(b"f".to_vec(), b"3".to_vec())]);
    assert_eq!(results[5].item().ok_or("no hash")?.content, fields);
    assert!(store.ttl("t/a").await? > Some(Some(LONG / 2)));

    let second = Transaction::in_database(0)
        .when([
            Condition::exists("t/h"),
            Condition::token("t/a", token),
            Condition::value("t/a", "6"),
        ])
        .then([Op::touch("t/a", Expiry::At(SystemTime::now())), Op::hash_delete("t/h", "f")])
        .otherwise([Op::incr("t/a", -6), Op::touch("t/a", Expiry::Never), Op::delete("t/h")])
        .otherwise([Op::get("t/h"), Op::hash_get("t/h", "f"), Op::command(["MGET", "t/a", "t/h"])]);
    let expected = [
        Output::Number(-1),
        Output::Existed(true),
        Output::Existed(true),
        Output::Item(None),
        Output::Value(None),
        Output::Reply(Reply::Array(vec![Reply::Bytes(b"-1".to_vec()), Reply::Nil])),
    ];
    assert_eq!(store.transact(&second).await?.results, expected);
    let wrong = store.transact(&Transaction::new().then([Op::hash_incr("t/a", "f", 1)])).await;
    assert!(matches!(wrong, Err(TransactionError::Failed(_))), "{wrong:?}");
    Ok(())
}

async fn watch(store: &Cluster) -> Result<(), Failure> {
    let first: Watch = store.watch("w/", WatchOptions::now().in_database(0)).await?;
    let mut mirror: Mirror = store.mirror("w/").await?;
    store.transact(&Transaction::new().then([Op::set("w/a", "1"), Op::set("w/b", "2")])).await?;
    let saved: Result<EventId, ParseEventIdError> = first.began_at().to_string().parse();
    let options = WatchOptions::after(saved?).of_cluster(first.cluster_id());
    let mut resumed = store.watch("w/", options).await?;
    let events: Vec<Event> = loop {
        match resumed.next().await.ok_or("the watch has ended")?? {
            Update::Events(events) => break events,
            Update::Bookmark(Bookmark { id, current_at, .. }) => {
                let _: (EventId, Option<Instant>) = (id, current_at);
            }
            Update::Stalled(error) => return Err(error.into()),
            other => panic!("{other:?}"),
        }
    };
    let Event { id, kind, key, item, expires, .. } = events[0].clone();
    assert_eq!((kind, key, expires), (EventKind::Set, b"w/a".to_vec(), None::<SystemTime>));
    assert_eq!(events[1].value(), Some(&b"2"[..]));
    assert!(id < EventId::end_of(id.revision()));

    let snapshot: Snapshot = mirror.changed().await;
    assert!(snapshot.current_at() <= Instant::now());
    assert!(mirror.sync().await?.revision() >= id.revision() && mirror.error().is_none());
    assert_eq!((mirror.snapshot().get("w/a"), &mirror.get("w/a")), (item.as_ref(), &item));
    assert!(store.mirror_in_database(1, "w/").await?.snapshot().items().is_empty());
    let listed = store.watch("w/", WatchOptions::list()).await?.next().await;
    let Some(Ok(Update::Items(listed))) = listed else { panic!("{listed:?}") };
    let items: BTreeMap<Vec<u8>, Found> = listed.into_items();
    assert_eq!(items.len(), 2);
    Ok(())
}

fn describe(transaction: TransactionError, watch: WatchError, reply: Reply) -> [String; 3] {
    use EventKind::{Deadline, Delete, DeletePrefix, Evict, Expire, Flush};
    let _ = [Deadline, Delete, DeletePrefix, Evict, Expire, Flush];
    let transaction = match transaction {
        TransactionError::Failed(text) | TransactionError::Invalid(text) => text,
        TransactionError::OutOfMemory => "full".to_owned(),
        TransactionError::Unsupported | TransactionError::NotUpgraded => "old".to_owned(),
        TransactionError::Store(error) => Error::to_string(&error),
        other => other.to_string(),
    };
    let watch = match watch {
        WatchError::TooOld { oldest, .. } => EventId::to_string(&oldest),
        WatchError::OtherCluster | WatchError::NoHistory => "lost".to_owned(),
        WatchError::Unsupported | WatchError::NotUpgraded => "old".to_owned(),
        WatchError::Refused(text) => text,
        WatchError::Store(error) => Error::to_string(&error),
        other => other.to_string(),
    };
    let reply = match reply {
        Reply::Status(text) | Reply::Error(text) => text,
        Reply::Integer(number) => i64::to_string(&number),
        Reply::Map(pairs) => Vec::<(Reply, Reply)>::len(&pairs).to_string(),
        other => format!("{other:?}"),
    };
    [transaction, watch, reply]
}
