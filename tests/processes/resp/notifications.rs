//! Tests `CONFIG SET` and keyspace notifications the way a session store uses them.

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::Redis;

#[test]
fn each_expiry_is_notified_once_across_a_failover() {
    let mut cluster = TestCluster::start(3);
    let [mut client, mut subscriber] = [(); 2].map(|()| Redis::open(cluster.lb_client()).unwrap());
    client.expect(&[
        ("CONFIG SET notify-keyspace-events Egx", "+OK"),
        ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, gxE]"),
    ]);
    let channel = "__keyevent@0__:expired";
    assert_eq!(subscriber.call(&["SUBSCRIBE", channel]), format!("[subscribe, {channel}, :1]"));
    for number in 1..=50 {
        client.expect(&[(&format!("SET session:{number} x PX {}", 30 * number), "+OK")]);
    }
    cluster.kill9(&cluster.wait_for_leader(PATIENCE));
    for number in 1..=50 {
        assert_eq!(subscriber.reply(), format!("[message, {channel}, session:{number}]"));
    }

    cluster.store("config set notify-keyspace-events Em").expect(2).complains("key misses");
    cluster.store("config set notify-keyspace-events none").expect(0);
    assert!(client.ask("CONFIG SET notify-keyspace-events Ex").contains("an operator has chosen"));
    client.expect(&[("SET silent x PXAT 1", "+OK"), (&format!("PUBLISH {channel} end"), ":1")]);
    assert_eq!(subscriber.reply(), format!("[message, {channel}, end]"));

    client.expect(&[("CONFIG SET maxmemory 8mb", "+OK")]);
    eventually("the limit is in force", PATIENCE, || {
        let told = client.ask("INFO memory") + &cluster.store("config").out;
        let is_there = told.contains("maxmemory:8388608") && told.contains("set by CONFIG SET");
        if is_there { Ok(()) } else { Err(told) }
    });
}
