//! Uses the client library's items, locks and status queries.

use std::net::SocketAddr;
use std::time::Duration;

use client::status::{self, Peer};
use client::{
    Access, AccessArgs, Cluster, Delta, Error, Item, Lock, LockOptions, MetaCount, MetaDelete,
    MetaGet, MetaSet, NodeKind, Options, Outcome, Page, StoreVerb, Tried, Value, race,
};

const LONG: Duration = Duration::from_secs(60);

/// Uses the cluster of the load balancer `lb`.
pub(crate) async fn use_cluster(lb: SocketAddr) -> Result<(), Error> {
    let args = AccessArgs { login: None, tls_ca: None, tls_name: None, tls_identity: None };
    let options = Options { access: args.read().unwrap(), deadline: LONG, ..Default::default() };
    let store = Cluster::new(vec![lb], options);
    let servers: Vec<SocketAddr> = store.discover().await?;
    let direct = Cluster::with_servers(servers, store.options().clone()).another(Options {
        deadline: LONG,
        attempt_timeout: LONG,
        connect_timeout: LONG,
        max_value_bytes: 100,
        connections: 1,
        access: Access::default(),
    });
    store.set("a", "1").await?;
    assert!(!store.add("a", "2").await? && store.replace("a", "2").await?);
    assert!(store.append("a", "0").await? && store.prepend("a", "1").await?);
    assert_eq!((store.incr("a", 2).await?, store.decr("a", 1).await?), (Some(122), Some(121)));
    let Value { key, flags: 0, cas: Some(token), value } = direct.gets(&["a"]).await?.remove(0)
    else {
        panic!("no token");
    };
    assert_eq!(store.cas(key, value, token).await?, Outcome::Stored);
    assert_eq!(store.store(StoreVerb::APPEND, b"a", 0, 0, b"0").await?, Outcome::Stored);
    assert!(store.touch("a", 0).await? && direct.connected_to().is_some());
    assert_eq!(store.gat(0, &["a"]).await?[0].value, store.get(&["a"]).await?[0].value);
    assert!(direct.set("a", [0; 101]).await.unwrap_err().is_refusal());

    let how = MetaSet { flags: 7, exptime: 0, cas: None, invalidate: false, vivify: None };
    assert!(matches!(store.meta_set(StoreVerb::Set, "m", "5", how).await?, (Outcome::Stored, _)));
    let how = MetaCount { compare: None, initial: None::<(u64, i64)>, touch: None };
    assert_eq!(store.meta_count("m", Delta::Incr(1), how).await?, Some(6));
    let how = MetaGet { touch: None, vivify: None, recache: None };
    let item: Item = store.meta_get("m", how).await?.unwrap();
    assert_eq!((item.value, item.flags, item.ttl), (b"6".to_vec(), 7, None::<Duration>));
    let Page { keys, next: _ } = store.list("m", None).await?;
    assert!(keys.iter().all(|key| key == b"m"));
    let how = MetaDelete { compare: None, invalidate: None::<Option<i64>>, empty: false };
    store.meta_delete("m", how).await?;
    store.delete_prefix("a").await?;
    assert!(!store.delete("a").await? && !store.delete("m").await?);

    let options = LockOptions { ttl: LONG, wait: None, holder: "program".to_owned() };
    let lock = Lock::acquire(&store, "job", options).await?;
    let second = LockOptions { wait: Some(Duration::ZERO), ..Default::default() };
    assert!(matches!(Lock::acquire(&store, "job", second).await, Err(Error::Locked { .. })));
    assert!(lock.token() > 0_u64 && lock.release().await?);

    let _: (SocketAddr, Duration) = store.ping("a").await?;
    let _: (String, Vec<(String, String)>) = (store.version().await?, store.stats("").await?);
    let status = status::ask(lb, LONG, &Access::default()).await.unwrap().load_balancer().unwrap();
    assert_eq!(status.servers[&status.leader.unwrap()].client, direct.ping("a").await?.0);
    store.flush_all(0).await
}

/// The rest only has to compile.
#[allow(dead_code, unused_variables, clippy::needless_pass_by_value)]
mod compiled {
    use super::*;

    fn variants_of_the_client(error: Error, outcome: Outcome, verb: StoreVerb, delta: Delta) {
        match error {
            Error::Unreachable { mut tried, advice } => {
                let Tried { address, kind, said } = tried.remove(0);
                let (NodeKind::Server | NodeKind::LoadBalancer) = kind;
                let _: (SocketAddr, String, &'static str) = (address, said, advice);
            }
            Error::Busy { connections } => {}
            Error::OutcomeUnknown { cause } | Error::ListingBroken { cause } => {}
            Error::Locked { name, holder } => {}
            Error::ServerError(text) | Error::ClientError(text) => {}
            Error::InvalidKey { key, why } => {}
            Error::TooLarge { bytes, limit } => {}
        }
        let (Outcome::Stored | Outcome::NotStored | Outcome::Exists | Outcome::NotFound) = outcome;
        match verb.within(1) {
            StoreVerb::Set | StoreVerb::Add | StoreVerb::Replace | StoreVerb::PREPEND => {}
            StoreVerb::Append(_) | StoreVerb::Prepend(_) | StoreVerb::Cas(_) => {}
        }
        let (Delta::Incr(_) | Delta::Decr(_)) = delta;
    }

    async fn locks(store: &Cluster, item: Item) -> Result<tokio::time::Instant, Error> {
        let Item { value, flags, cas, ttl, was_read, idle, wins, is_claimed, is_stale } = item;
        let mut lock = Lock::acquire_until(store, "job", LockOptions::default(), async {}).await?;
        lock.lost().await;
        Ok(lock.held_until())
    }

    async fn questions(at: SocketAddr, access: &Access, peer: Peer) -> Result<(), String> {
        let (Peer::LoadBalancer(_) | Peer::Server(_) | Peer::Memcached(_)) = peer;
        let _: (u64, u64) = (peer.server()?.term, status::current(at, LONG, access).await?.keys);
        let _: String = status::events(at, LONG, access).await?.remove(0).text;
        let ask = |_: SocketAddr| async { Ok::<u8, String>(1) };
        let _: Result<(SocketAddr, u8), Vec<(SocketAddr, String)>> =
            race::first_good(&[at], ask).await;
        let _ = race::first_good_after(race::HEAD_START, &[at], ask).await;
        let _: bool = client::is_about_access("");
        let _: Access = Access::default().with_host_names(["a.example"]);
        let _: Access = Access::default().with_host_names([String::from("a.example")]);
        let _: Cluster = Cluster::with_unix_socket("store.sock", Options::default());
        status::ready(at, access).await
    }
}
