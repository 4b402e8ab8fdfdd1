//! Clients that write between the steps of a move. Scripted clusters make these moments exact.

use std::sync::{Arc, Mutex};

use model::transaction::Reply as Raw;

use super::*;
use crate::api::cluster::Cluster;
use crate::routing::router::Options;
use crate::tests::{Act, Fake, clock, commands_of, met, packed};

fn item(value: &str, token: i64) -> Act {
    let parts = [Raw::bulk("string"), Raw::bulk(value)].into_iter();
    met([Raw::Array(parts.chain([0, token, -1].map(Raw::Integer)).collect())])
}

fn numbers<const N: usize>(numbers: [i64; N]) -> Act {
    met(numbers.map(Raw::Integer))
}

fn not_met() -> Act {
    packed(&Raw::Array(vec![Raw::Integer(0), Raw::Array(Vec::new())]))
}

/// Moves `k` between two clusters that answer so. Returns the report and their writes, in order.
async fn play(source: Vec<Act>, owner: Vec<Act>) -> (Report, Vec<String>) {
    let writes = Arc::new(Mutex::new(Vec::new()));
    let fakes = [("a", source), ("b", owner)].map(|(name, acts)| {
        let (mut acts, writes) = (acts.into_iter(), writes.clone());
        let fake = Fake::start(move |_, body| {
            // A connection begins with an empty transaction.
            let Some(last) = commands_of(body).pop() else { return met([]) };
            if !last.starts_with("item.get") {
                writes.lock().unwrap().push(format!("{name}: {last}"));
            }
            acts.next().unwrap()
        });
        (name, fake)
    });
    let cluster = |fake: &Fake| Cluster::with_servers(vec![fake.address], Options::default());
    let clusters = fakes.iter().map(|(name, fake)| (name.to_string(), cluster(fake))).collect();
    let (plan, mut report) = (Plan { clusters, ..Plan::default() }, Report::default());
    let copied = Copied::default();
    Mover::new(&plan, 0, (0, 1), &copied).move_keys(&[b"k".to_vec()], &mut report).await.unwrap();
    (report, writes.lock().unwrap().clone())
}

#[tokio::test]
async fn a_write_to_the_original_is_copied_too() {
    clock::start();
    let source = vec![item("old", 1), not_met(), item("new", 2), numbers([-1, 1])];
    let owner = vec![met([Raw::Nil]), numbers([7]), item("old", 7), numbers([8])];
    let (report, writes) = play(source, owner).await;
    let put = |value| format!("b: item.put k string {value} 0 -1");
    assert_eq!(writes, [&put("old"), "a: del k", &put("new"), "a: del k"]);
    assert_eq!((report.moved[&(0, 1)], report.problems.len()), (1, 0));
}

#[tokio::test]
async fn a_write_at_the_owner_is_a_conflict() {
    clock::start();
    let owner = vec![met([Raw::Nil]), not_met(), item("new", 7)];
    let (report, writes) = play(vec![item("old", 1), item("old", 1)], owner).await;
    assert_eq!((report.conflicts, writes.len()), (1, 1), "{writes:?}");
}

#[tokio::test]
async fn a_new_expiry_reaches_the_copy() {
    clock::start();
    let owner = vec![met([Raw::Nil]), numbers([7]), numbers([1])];
    let (_, writes) = play(vec![item("v", 1), numbers([5000, 1])], owner).await;
    assert_eq!(writes[2], "b: pexpireat k 5000");
}

#[tokio::test]
async fn the_copy_of_a_deleted_original_is_reported() {
    clock::start();
    let owner = vec![met([Raw::Nil]), numbers([7]), item("v", 7)];
    let (report, writes) = play(vec![item("v", 1), not_met(), met([Raw::Nil])], owner).await;
    assert_eq!((report.failed, writes.len()), (1, 2), "{writes:?}");
}
