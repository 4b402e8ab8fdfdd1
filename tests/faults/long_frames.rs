//! Tests requests and replies larger than a frame, and waits longer than a deadline, between real
//! nodes.

use model::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_FRAME_BYTES};

use support::cluster::TestCluster;
use support::resp::{Redis, ask_all};

#[test]
fn messages_larger_than_a_frame_pass_through_forwarders() {
    let cluster = TestCluster::start(3);
    let keys = (0..=MAX_FRAME_BYTES / DEFAULT_MAX_VALUE_BYTES).map(|number| format!("k{number}"));
    let keys: Vec<_> = keys.collect();
    let [_, follower, lb] = cluster.nodes();
    for (node, letter) in [(follower, "f"), (lb, "l")] {
        let mut client = Redis::open(node).unwrap();
        let value = letter.repeat(DEFAULT_MAX_VALUE_BYTES);
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        assert_eq!(client.call(&std::iter::once("MSET").chain(pairs).collect::<Vec<_>>()), "+OK");
        // A follower leaves a read with a cursor to the leader.
        let replies =
            ask_all(&mut client, &format!("MULTI; MGET {}; SCAN 0; EXEC", keys.join(" ")));
        let values = vec![value; keys.len()].join(", ");
        assert!(
            replies.starts_with(&format!("+OK; +QUEUED; +QUEUED; [[{values}], ")),
            "{replies:.200}"
        );
    }
}

#[test]
fn forwarders_wait_for_a_script_that_exceeds_their_deadline() {
    let cluster = TestCluster::start(3);
    // This is processor time. On a busy machine, two scripts of 5 s could outlast the test's patience.
    cluster.store("config set script-time 3s").expect(0);
    let [_, follower, lb] = cluster.nodes();
    std::thread::scope(|scope| {
        for node in [follower, lb] {
            scope.spawn(move || {
                let reply = Redis::open(node).unwrap().call(&["EVAL", "while true do end", "0"]);
                assert!(reply.starts_with("-STORELIMIT the script"), "{reply}");
            });
        }
    });
}
