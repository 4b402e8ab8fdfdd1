//! Tests for databases 16 and above.

use model::item::EventKind;

use super::*;

#[test]
fn high_databases_are_isolated_from_scripts_and_each_other() {
    let mut cluster = Cluster::led(3);
    let loaded = cluster.command(1, "script load return(0)").text().unwrap();
    let sha = loaded.strip_prefix("$40").unwrap().trim();
    let all = [0, 16, 17, 126, 254, 255];
    for db in all {
        cluster
            .command(2, &format!("select {db}; incrby k {db}; dbsize"))
            .is(&format!("*3 +OK :{db} :1"));
    }
    cluster.command(2, "select 16; flushdb; select 255; move k 16").is("*4 +OK +OK +OK :1");
    cluster.command(2, "select 16; copy k k db 255; pexpire k 9000").is("*3 +OK :1 :1");
    cluster.elect(3);
    let info = cluster.command(3, "info keyspace").text().unwrap();
    assert!(all.iter().all(|db| info.contains(&format!("db{db}:keys=1,"))), "{info}");
    assert_eq!(info.matches("avg_ttl=0").count(), all.len() - 1, "{info}");
    cluster.command(3, &format!("flushall, evalsha {sha} 0")).is("+OK :0");
    assert_eq!(cluster.driver(3).local.keystore.len(), 0);
}

#[test]
fn flushall_flushes_only_high_databases_in_use() {
    let many: String = (0..101).map(|key| format!(" {key} v")).collect();
    // The database receives its items either in an unapplied entry or in the same transaction.
    for next in [",", ";"] {
        for fill in ["copy 0 0 db 200", "swapdb 0 200"] {
            let mut cluster = Cluster::led(3);
            cluster.command(1, &format!("mset{many}")).is("+OK");
            let before = cluster.driver(1).local.keystore.history().newest();
            let lines = format!("{fill}{next} flushall");
            let answers = Vec::from_iter(lines.split(", ").map(|line| cluster.submit(1, line)));
            for answer in &answers {
                cluster.wait_for(answer);
            }
            let keystore = &cluster.driver(1).local.keystore;
            assert_eq!(keystore.len(), 0, "{fill}{next}");
            let events = keystore.history().events_after(before).unwrap();
            assert_eq!(events.filter(|it| it.kind == EventKind::Flush).count(), 17);
        }
    }
}
