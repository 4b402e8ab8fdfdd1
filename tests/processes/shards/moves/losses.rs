//! Tests moves whose target is lost or is being removed.

use model::commands::{GET_LAYOUT, SET_LAYOUT};
use model::shards::removal::Departure;
use model::shards::{Layout, Transfer};
use support::cluster::PATIENCE;
use support::eventually;

use super::{Deployment, MOVE_FOO, sizes};

/// Changes the layout of a shard, as a step of an operator's command does.
pub(in crate::shards) fn change_layout(
    deployment: &Deployment,
    shard: u16,
    change: impl Fn(&mut Layout),
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = client::Options { deadline: PATIENCE, ..client::Options::default() };
    let cluster = client::Cluster::new(vec![deployment.address(shard)], options);
    eventually("the layout is not changed concurrently", PATIENCE, || {
        use client::transaction::Reply;
        let reply = runtime.block_on(cluster.command([GET_LAYOUT])).unwrap();
        let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
        let Reply::Bytes(json) = &parts[0] else { panic!("{reply:?}") };
        let old: Layout = str::from_utf8(json).unwrap().parse().unwrap();
        let mut new = old.next(old.stage);
        change(&mut new);
        let (token, json) = (Layout::token(Some(&old)), new.to_string());
        match runtime
            .block_on(cluster.command([SET_LAYOUT, &token, &json]))
            .map_err(|it| it.to_string())
        {
            Err(why) if why.contains("changed in the meantime") => Err(why),
            result => Ok(result.map(drop)),
        }
    })
}

/// Records a plan to move the slot of `key` from the shard `from` to the shard `to`.
fn plan_move(deployment: &Deployment, key: &str, [from, to]: [u16; 2]) -> Result<(), String> {
    let slots = model::shards::slot_of(key.as_bytes()).to_string();
    change_layout(deployment, from, |layout| {
        layout.moves.plan = vec![Transfer { to, slots: slots.parse().unwrap() }];
    })
}

/// Moves the slot of `key` until the source waits for the target's stopped standby `far`. `dir` is
/// the target's data directory.
fn move_past_standby(deployment: &Deployment, key: &str, shards: [u16; 2], dir: &str) {
    let home = &deployment.0;
    home.store(&format!("addsrv --name far --standby --dir {dir}")).expect(0);
    home.store(&format!("stop far --dir {dir}")).expect(0);
    plan_move(deployment, key, shards).unwrap();
    eventually("the move waits", PATIENCE, || {
        let status = home.store("status").out;
        status.contains("its standbys are behind").ok_or(status)
    });
}

#[test]
fn slots_return_to_their_source_if_the_target_is_recovered_from_a_lagging_standby() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    move_past_standby(&deployment, "foo", [2, 1], "store-data");

    home.store("stop lb-1").expect(0);
    home.store("stop srv-1").expect(0);
    home.store("recover store-data/far --i-understand-data-may-be-lost").expect(0);
    home.store("start lb-1 far").expect(0);
    // The slot is not lost, so `--accept-loss` must leave it alone.
    home.store("shards form --readmit --accept-loss").expect(0);
    deployment.await_reply(2, "GET foo", "1");
    deployment.await_reply(1, "GET foo", &deployment.moved_foo(2));
    assert!(deployment.await_finding("slot-move-failed").contains("12182 returned"));

    home.store(&format!("{MOVE_FOO} 1")).expect(0);
    deployment.connect(1).expect(&[("GET foo", "1")]);
}

#[test]
fn a_target_that_dies_before_the_handover_can_be_removed() {
    let deployment = Deployment::start("--shards 3");
    let home = &deployment.0;
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
    home.store("shards move --slots 10923-16383 --to 2").expect(0);

    // A shard refuses a move to a shard that another command has begun to remove.
    let close = |layout: &mut Layout| _ = layout.moves.departures.insert(3, Departure::Closed);
    change_layout(&deployment, 1, close).unwrap();
    assert!(plan_move(&deployment, "bar", [1, 3]).unwrap_err().contains("is being removed"));
    home.store("shards move --key bar --to 3").expect(1).complains("shard 3 is being removed");
    home.store("shards cancel").expect(0).says("cancelled");

    home.store("down --dir store-data/shard-3").expect(0);
    plan_move(&deployment, "bar", [1, 3]).unwrap();
    home.store("shards cancel").expect(0).says("Shard 3 is unreachable");
    plan_move(&deployment, "bar", [1, 3]).unwrap();
    home.store("shards remove 3").expect(0).says("Shard 3 is removed");
    assert!(plan_move(&deployment, "bar", [1, 3]).unwrap_err().contains("has been removed"));
    home.store("shards move --key bar --to 2").expect(0);
    deployment.connect(2).expect(&[("GET bar", "1")]);
}

#[test]
fn a_target_that_dies_after_the_handover_is_removed_only_if_the_loss_is_accepted() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
    deployment.connect(2).expect(&[("SET foo 2", "+OK")]);
    move_past_standby(&deployment, "bar", [1, 2], "store-data/shard-2");
    home.store("down --dir store-data/shard-2").expect(0);

    for line in ["shards cancel", "shards remove 2"] {
        let failed = home.store(line).expect(1).complains("shards remove 2 --accept-loss");
        failed.complains("5061 return to").complains("8192-16383 lose all their keys");
    }
    home.store("shards remove 2 --accept-loss").expect(0).says("Shard 2 is removed");
    deployment.connect(1).expect(&[("GET bar", "1"), ("GET foo", "nil"), ("SET foo 3", "+OK")]);
    assert_eq!(sizes(&deployment, [1]), [2]);
}
