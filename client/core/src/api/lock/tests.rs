use std::sync::Mutex;

use fake_server::{Fake, clock};

use super::*;
use crate::routing::router::Options;

fn cluster(store: &Fake) -> Cluster {
    let options = Options { deadline: Duration::from_secs(10), ..Options::default() };
    Cluster::with_servers(vec![store.address], options)
}

fn named(holder: &str) -> LockOptions {
    LockOptions { holder: holder.to_owned(), ..LockOptions::default() }
}

/// Returns the value of an item, or an empty string if the item is missing.
async fn value(cluster: &Cluster, key: &str) -> String {
    let found = cluster.get(&[key]).await.unwrap().pop();
    found.map_or_else(String::new, |found| String::from_utf8(found.value).unwrap())
}

async fn until_queue_has(cluster: &Cluster, count: usize) {
    while value(cluster, "job.queue").await.lines().count() != count {
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn waiters_acquire_in_order_with_increasing_tokens() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    let first = Lock::acquire(&cluster, "job", named("first")).await.unwrap();
    let order = Arc::new(Mutex::new(vec![(0, first.token())]));
    let mut tasks = Vec::new();
    for number in 1..=4 {
        let cluster = cluster.clone();
        let order = order.clone();
        let task_cluster = cluster.clone();
        tasks.push(tokio::spawn(async move {
            let lock = Lock::acquire(&task_cluster, "job", named("other")).await.unwrap();
            order.lock().unwrap().push((number, lock.token()));
            assert_eq!(lock.release().await, Ok(true));
        }));
        until_queue_has(&cluster, number).await;
    }
    assert!(value(&cluster, "job.lock").await.starts_with("first #"));
    assert_eq!(first.release().await, Ok(true));
    for task in tasks {
        task.await.unwrap();
    }
    let order = order.lock().unwrap().clone();
    assert!(order.is_sorted_by(|a, b| a < b && a.1 < b.1), "{order:?}");
    assert_eq!(order.len(), 5);
    assert_eq!(value(&cluster, "job.queue").await + &value(&cluster, "job.lock").await, "");
}

#[tokio::test]
async fn failed_acquire_leaves_queue_and_names_holder() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    let lock = Lock::acquire(&cluster, "job", named("web-1")).await.unwrap();
    let is_locked = |result: Result<Lock, Error>| match result {
        Err(error @ Error::Locked { .. }) => {
            assert_eq!(error.to_string(), "the lock `job` is held by web-1");
        }
        other => panic!("{other:?}"),
    };
    for wait in [0, 120] {
        let options = LockOptions { wait: Some(Duration::from_millis(wait)), ..named("b") };
        is_locked(Lock::acquire(&cluster, "job", options).await);
        until_queue_has(&cluster, 0).await;
    }
    let stop = until_queue_has(&cluster, 1);
    is_locked(Lock::acquire_until(&cluster, "job", named("b"), stop).await);
    until_queue_has(&cluster, 0).await;
    assert_eq!(lock.release().await, Ok(true));
}

#[tokio::test]
async fn overwritten_lock_is_reported_as_lost() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    let options = LockOptions { ttl: Duration::from_secs(1), ..named("a") };
    let mut lock = Lock::acquire(&cluster, "job", options).await.unwrap();
    let began = lock.held_until();
    while lock.held_until() == began {
        // Wait for the first renewal.
        sleep(Duration::from_millis(5)).await;
    }
    cluster.set("job.lock", "somebody else").await.unwrap();
    lock.lost().await;
    assert_eq!(lock.release().await, Ok(false));
    assert_eq!(value(&cluster, "job.lock").await, "somebody else");
}

#[tokio::test]
async fn lock_is_lost_when_store_is_unreachable() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    let options = LockOptions { ttl: Duration::from_secs(1), ..named("a") };
    let mut lock = Lock::acquire(&cluster, "job", options).await.unwrap();
    store.stop();
    lock.lost().await;
}

#[tokio::test]
async fn acquire_skips_dead_waiters() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    cluster.set("job.queue", "dead-1\ndead-2\n").await.unwrap();
    for wait in [0, 100] {
        let wait = Some(Duration::from_millis(wait));
        let lock =
            Lock::acquire(&cluster, "job", LockOptions { wait, ..named("b") }).await.unwrap();
        assert_eq!(lock.release().await, Ok(true));
        cluster.set("job.queue", "dead-1\ndead-2\n").await.unwrap();
    }
    let lock = Lock::acquire(&cluster, "job", named("a")).await.unwrap();
    assert_eq!(value(&cluster, "job.queue").await, "");
    assert_eq!(lock.release().await, Ok(true));
}

#[tokio::test]
async fn long_ttl_is_clamped_below_timestamp_range() {
    clock::start();
    let store = Fake::store();
    let options = LockOptions { ttl: Duration::MAX, ..named("a") };
    let lock = Lock::acquire(&cluster(&store), "job", options).await.unwrap();
    assert!((1..=30 * 24 * 3600).contains(&lock.item.exptime()));
    assert_eq!(lock.release().await, Ok(true));
}

#[tokio::test]
async fn acquire_reports_conflicting_item_without_changing_it() {
    clock::start();
    let store = Fake::store();
    let cluster = cluster(&store);
    let options = LockOptions { wait: Some(Duration::ZERO), ..named("a") };
    for (found, holder) in [
        ("# yarn lockfile v1", "the item `repo/yarn.lock`, which is not a lock"),
        ("web\x1b[2J #0123456789abcdef", "web?[2J"),
    ] {
        cluster.set("repo/yarn.lock", found).await.unwrap();
        let error = Lock::acquire(&cluster, "repo/yarn", options.clone()).await.unwrap_err();
        assert_eq!(error.to_string(), format!("the lock `repo/yarn` is held by {holder}"));
        assert_eq!(value(&cluster, "repo/yarn.lock").await, found);
    }
}
