//! Tests for pops that no node acknowledges.

use model::request::Request;
use model::settings::{Change, RETURN_IN_DOUBT, Source};

use super::transactions::batch;
use super::*;

/// Returns a cluster that has lost the replies to one pop from `jobs` and one from `tokens`. The
/// `return-in-doubt` setting covers only `jobs`.
fn with_lost_pops() -> Cluster {
    let mut cluster = Cluster::led(3);
    let now = cluster.now();
    let setting = Change::of(Source::Options, RETURN_IN_DOUBT, Some("job".to_owned()));
    cluster.driver(1).local.configure(now, &setting).unwrap();
    for (tag, key) in (1..).zip(["jobs", "tokens"]) {
        cluster.command(1, &format!("rpush {key} a b")).is(":2");
        let mut pop = batch(&format!("blpop {key} 0"))[0].transaction().unwrap().clone();
        pop.delivery_tag = tag;
        cluster.play_requests(2, vec![Request::Transaction(pop)]);
    }
    cluster
}

fn pass_seconds(cluster: &mut Cluster, seconds: u64) {
    (0..20 * seconds).for_each(|_| cluster.advance_ms(50));
}

#[test]
fn unacknowledged_pops_are_requeued_or_reported_after_ten_seconds() {
    let mut cluster = with_lost_pops();
    pass_seconds(&mut cluster, 9);
    cluster.command(1, "llen jobs").is(":1");
    assert_eq!(cluster.driver(3).report(0).driver.pops_in_doubt, 0);
    pass_seconds(&mut cluster, 5);
    cluster.command(1, "lindex jobs 0").is("$1 a");
    cluster.command(1, "llen tokens").is(":1");
    for id in 1..=3 {
        assert_eq!(cluster.driver(id).report(0).driver.pops_in_doubt, 1);
    }
}

#[test]
fn outage_does_not_count_toward_requeue_timeout() {
    let mut cluster = with_lost_pops();
    (1..=3).for_each(|id| cluster.isolate(id));
    pass_seconds(&mut cluster, 30);
    cluster.heal();
    cluster.elect(1);
    pass_seconds(&mut cluster, 8);
    cluster.command(1, "llen jobs").is(":1");
    pass_seconds(&mut cluster, 5);
    cluster.command(1, "llen jobs").is(":2");
}
