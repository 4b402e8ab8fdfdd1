//! Tests the `format6/` directory of the archives: high-numbered databases, ACLs, `CONFIG SET`,
//! standbys, and stores that were created from Redis's files.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::releases;
use support::stock::VALKEY;

use super::stored::Stored;

const LOGIN: Option<&str> = Some("AUTH test:password");

/// The parts of `format6/expected.json`. The tests here must check each one.
const PARTS: [&str; 11] = [
    "config",
    "from-aof",
    "from-aof users",
    "from-rdb",
    "from-rdb users",
    "items",
    "recovered",
    "roles",
    "users",
    "writes",
    "written",
];

/// The parts that hold for each copy of the cluster.
const OF_CLUSTER: &[&str] = &["items", "users", "config", "writes", "written"];

fn each_release(test: impl Fn(&Stored, &Value)) {
    for release in releases::since_format(6) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("format6");
        for part in expected.as_object().unwrap().keys() {
            assert!(PARTS.contains(&part.as_str()), "no test checks the part {part}");
        }
        test(&stored, &expected);
    }
}

/// Asserts these parts at the load balancer, and that it serves nobody without a login.
fn assert_cluster(stored: &Stored, expected: &Value, parts: &[&str]) {
    stored.assert_replies(expected, LOGIN, parts);
    let reply = stored.ask(5002, "DBSIZE\r\n");
    assert!(reply.starts_with(b"-NOAUTH"), "{}", reply.escape_ascii());
}

#[test]
fn data_directory_opens_with_its_roles_and_accepts_further_writes() {
    each_release(|stored, expected| {
        let dir = "format6/store-data";
        // The second start reads what the first one has written.
        for parts in [OF_CLUSTER, &["written"]] {
            stored.types(&format!("store verify {dir} && store up --dir {dir} -s lb")).expect(0);
            stored.assert_roles(expected, dir);
            for port in 7001..=7004 {
                stored.assert_replies_at(port, LOGIN, &expected[parts[0]]);
            }
            assert_cluster(stored, expected, parts);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn released_standby_can_be_recovered() {
    each_release(|stored, expected| {
        stored.types("cd format6/store-data && rm -r far srv-1 srv-2").expect(0);
        stored
            .types("cd format6 && store recover store-data/srv-3 --i-understand-data-may-be-lost")
            .expect(0);
        stored.types("store up --dir format6/store-data -s lb").expect(0);
        assert_cluster(stored, expected, OF_CLUSTER);
    });
}

#[test]
fn manual_backup_and_scheduled_backup_with_log_are_restored() {
    each_release(|stored, expected| {
        stored.types("store verify format6/items.backup").expect(0);
        for (source, dir, parts) in [
            ("format6/items.backup", "restored", OF_CLUSTER),
            ("--from format6/scheduled", "replayed", &["written"]),
        ] {
            stored.types(&format!("store restore {source} --dir {dir}")).expect(0);
            // The scheduled backup names a location outside the test's directory.
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb --backup-to=")).expect(0);
            assert_cluster(stored, expected, parts);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn an_rdb_file_and_a_dump_are_loaded() {
    each_release(|stored, expected| {
        stored.types("store up --servers 1 --dir rdb -s lb").expect(0);
        stored.types("store migrate --from format6/items.rdb --dir rdb").expect(0);
        stored.assert_replies(expected, None, &["items"]);
        stored.types("store down --dir rdb && store up --servers 1 --dir dump -s lb").expect(0);
        stored.types("client load format6/items.dump").expect(0);
        stored.assert_dumped(&expected["items"]);
    });
}

#[test]
fn a_recovered_standby_serves_and_a_replaced_server_only_keeps_its_data() {
    each_release(|stored, expected| {
        let dir = "format6/recovered";
        stored.types(&format!("store start lb-1 far --dir {dir}")).expect(0);
        let refused = stored.types(&format!("store start srv-1 --dir {dir}"));
        assert_ne!(refused.complains("serves no more").code, 0);
        stored.assert_replies_at(5002, None, &expected["recovered"]);
        stored.types(&format!("store keystore {dir}/srv-1")).expect(0).says("lost");
    });
}

#[test]
fn stores_created_from_valkey_files_restart_and_can_swap_back() {
    if !support::has(&[VALKEY], "the way back from released directories") {
        return;
    }
    each_release(|stored, expected| {
        for dir in ["from-rdb", "from-aof"] {
            // If the test fails, `Background` finds its nodes only this near the top.
            stored.types(&format!("mv format6/{dir} . && store verify {dir}/store-data")).expect(0);
            // The second start reads what the first one has written.
            for _ in 0..2 {
                let mut store = stored.serve(dir, "store redis-server redis.conf");
                stored.assert_replies_at(6380, LOGIN, &expected[dir]);
                stored.assert_replies_at(6380, LOGIN, &expected[format!("{dir} users")]);
                store.stop(Signal::SIGTERM);
            }
            let valkey = format!("{} redis.conf", support::root().join(VALKEY).display());
            let _valkey = stored.serve(dir, &valkey);
            stored.assert_replies_at(6380, LOGIN, &expected[dir]);
        }
    });
}
