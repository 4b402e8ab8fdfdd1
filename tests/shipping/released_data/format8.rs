//! Tests of the directory `format8/` in the archives: receipts and released entries of streams, and
//! sharded deployments, also in the middle of a move and after a restore.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::PATIENCE;
use support::resp::pipeline;
use support::{eventually, releases};

use super::replies::Exchange;
use super::stored::Stored;

/// The login of the deployment in `shards/`, and of its backups.
const LOGIN: Option<&str> = Some("AUTH test:password");

/// The first word of each part of `format8/expected.json`. The tests here must check each one.
const PARTS: [&str; 12] = [
    "accepted",
    "config",
    "items",
    "moved",
    "moves",
    "payloads",
    "readmitted",
    "shards",
    "single",
    "users",
    "writes",
    "written",
];

/// The parts that hold for every complete copy of the cluster without shards.
const OF_CLUSTER: &[&str] = &["items", "config", "writes", "written"];

fn each_release(test: impl Fn(&Stored, &Value)) {
    for release in releases::since_format(8) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("format8");
        for part in expected.as_object().unwrap().keys() {
            assert!(PARTS.contains(&part.split(' ').next().unwrap()), "no test checks {part}");
        }
        // `Background` ends the nodes of a failed test only if they are near its top directory.
        stored.types("rm -r store-data && mv format8/* .").expect(0);
        test(&stored, &expected);
    }
}

fn port_of(shard: u64) -> u16 {
    4992 + 10 * u16::try_from(shard).unwrap()
}

/// Returns the first slot, last slot and shard of each range in a shard's `CLUSTER SLOTS`.
fn slots_at(stored: &Stored, shard: u64, login: Option<&str>) -> Value {
    let slots = Exchange { words: &json!(["CLUSTER", "SLOTS"]), reply: &Value::Null };
    let requests = [login.map_or_default(pipeline), slots.request()].concat();
    let replies = stored.ask(port_of(shard), requests);
    let mut replies = replies.strip_prefix(b"+OK\r\n").unwrap_or(&replies);
    let ranges = if replies.is_empty() { Value::Null } else { slots.take_reply(&mut replies) };
    let owner = |range: &Value| (range[2][1].as_u64().unwrap() - 4992) / 10;
    let ranges = ranges.as_array().into_iter().flatten();
    let mut ranges = Vec::from_iter(ranges.map(|range| json!([range[0], range[1], owner(range)])));
    ranges.sort_by_key(|range| range[0].as_u64());
    ranges.into()
}

/// Waits until each shard names the owners in the part `NAME slots`, and has deleted the keys that
/// it gave away. Then asserts the replies of the parts `NAME 1`, `NAME 2` and so on.
fn assert_shards(stored: &Stored, expected: &Value, name: &str, login: Option<&str>) {
    let part = |shard: u64| &expected[format!("{name} {shard}")];
    let shards = Vec::from_iter((1..).take_while(|shard| !part(*shard).is_null()));
    assert!(shards.len() >= 2, "{name}");
    for &shard in &shards {
        eventually("the slots have their owners", PATIENCE, || {
            let slots = slots_at(stored, shard, login);
            if slots == expected[format!("{name} slots")] { Ok(()) } else { Err(slots.to_string()) }
        });
        let size = format!(":{}\r\n", part(shard)[0][1]);
        eventually("the shard has only its own keys", PATIENCE, || {
            let requests = [login.map_or_default(pipeline), pipeline("DBSIZE")].concat();
            let replies = String::from_utf8(stored.ask(port_of(shard), requests)).unwrap();
            if replies.contains(&size) { Ok(()) } else { Err(replies) }
        });
    }
    for shard in shards {
        stored.assert_replies_at(port_of(shard), login, part(shard));
    }
}

/// Asserts the data and users of the three shards, and that they accept a move and further writes.
fn assert_deployment(stored: &Stored, expected: &Value, dir: &str) {
    assert_shards(stored, expected, "shards", LOGIN);
    for shard in 1..=3 {
        stored.assert_replies_at(port_of(shard), LOGIN, &expected[format!("users {shard}")]);
    }
    stored.types(&format!("store shards move --key {{c}} --to 2 --dir {dir}")).expect(0);
    stored.assert_replies_at(port_of(2), LOGIN, &expected["shards writes"]);
    assert_shards(stored, expected, "moved", LOGIN);
}

/// Restores three shards into `dir`, each from the arguments that `source` returns, and readmits
/// them.
fn restore_shards(stored: &Stored, dir: &str, source: impl Fn(u64) -> String) {
    for shard in 1..=3 {
        let nested = if shard == 1 { dir.to_owned() } else { format!("{dir}/shard-{shard}") };
        let ports = format!("--cport {} --sport {}", 7000 + shard, 6000 + shard);
        stored.types(&format!("store restore {} --dir {nested} {ports}", source(shard))).expect(0);
    }
    // Restored shards are suspended, so this starts them but fails. The scheduled backups name a
    // location outside the test's directory.
    stored.types(&format!("store up --servers 1 --dir {dir} --backup-to=")).expect(1);
    stored.types(&format!("store shards form --readmit --dir {dir}")).expect(0);
}

#[test]
fn data_directory_opens_and_accepts_further_writes() {
    each_release(|stored, expected| {
        // The second start reads what the first one has written.
        for parts in [OF_CLUSTER, &["written"]] {
            stored.types("store verify store-data && store up -s lb").expect(0);
            stored.assert_replies(expected, None, parts);
            stored.types("store down").expect(0);
        }
    });
}

#[test]
fn backups_are_restored() {
    each_release(|stored, expected| {
        for (source, dir, parts) in [
            ("items.backup", "restored", OF_CLUSTER),
            ("--from scheduled", "replayed", &["config", "written"]),
        ] {
            stored.types(&format!("store restore {source} --dir {dir}")).expect(0);
            // The scheduled backup names a location outside the test's directory.
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb --backup-to=")).expect(0);
            stored.assert_replies(expected, None, parts);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn rdb_file_dump_and_payloads_are_loaded() {
    each_release(|stored, expected| {
        for (dir, load, first) in [
            ("rdb", "store migrate --from items.rdb --dir rdb", &[][..]),
            ("dump", "client load items.dump", &[]),
            ("payloads", "true", &["payloads"]),
        ] {
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb && {load}")).expect(0);
            stored.assert_replies(
                expected,
                None,
                &[first, &["items", "writes", "written"]].concat(),
            );
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn single_hosts_start_again_and_their_append_only_file_loads() {
    each_release(|stored, expected| {
        stored.types("mkdir aof && cp -r stopped/redis.conf stopped/appendonlydir aof").expect(0);
        for dir in ["stopped", "killed", "aof"] {
            // The second start reads what the first one has written. The part includes writes, so
            // it can be checked only once.
            let start = || stored.serve(dir, "store redis-server redis.conf");
            start().stop(Signal::SIGTERM);
            let mut store = start();
            stored.assert_replies_at(6380, None, &expected["single"]);
            store.stop(Signal::SIGTERM);
        }
    });
}

#[test]
fn deployment_starts_again_and_its_removed_shard_only_redirects() {
    each_release(|stored, expected| {
        stored.types("store up --servers 1 --dir shards").expect(0);
        assert_deployment(stored, expected, "shards");
        stored.types("store down --dir shards && store up --servers 1 --dir shards").expect(0);
        assert_shards(stored, expected, "moved", LOGIN);

        stored.types("store start lb-1 srv-1 --dir shards/shard-4").expect(0);
        stored.assert_replies_at(port_of(4), LOGIN, &json!([[["GET", "log/{a}text"], "-MOVED"]]));
        stored.types("store down --dir shards/shard-4 && store down --dir shards").expect(0);
    });
}

#[test]
fn deployment_is_restored_from_backups_and_from_kept_logs() {
    each_release(|stored, expected| {
        restore_shards(stored, "restored", |shard| format!("backups/shard-{shard}.backup"));
        assert_deployment(stored, expected, "restored");
        stored.types("store down --dir restored").expect(0);

        restore_shards(stored, "replayed", |shard| format!("--from scheduled-shards/{shard}"));
        assert_shards(stored, expected, "moved", LOGIN);
        stored.types("store down --dir replayed").expect(0);
    });
}

#[test]
fn interrupted_moves_are_finished() {
    each_release(|stored, expected| {
        for dir in ["copying", "copying-stopped", "handed-over", "handed-over-stopped", "serving"] {
            eprintln!("the move in {dir}");
            stored.types(&format!("store up --servers 1 --dir {dir}")).expect(0);
            assert_shards(stored, expected, "moves", None);
            stored.assert_replies_at(port_of(2), None, &expected["moves writes"]);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn readmitted_shard_refuses_its_missing_slot_until_the_loss_is_accepted() {
    each_release(|stored, expected| {
        for dir in ["readmitted", "readmitted-stopped"] {
            stored.types(&format!("store up --servers 1 --dir {dir}")).expect(0);
            stored.assert_replies_at(port_of(2), None, &expected["readmitted"]);
            stored.types(&format!("store shards form --accept-loss --dir {dir}")).expect(0);
            assert_shards(stored, expected, "accepted", None);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}
