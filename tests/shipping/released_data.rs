//! Tests that the data stored by each release opens completely: a data directory, a fixed cluster
//! and a backup. The archives in `tests/released/` were written by those releases using the default
//! ports, so the clusters run in their own network.

mod format5;
mod format6;
mod format7;
mod format8;
mod replies;
mod stored;

use std::fs;

use model::operation::Outcome;
use serde_json::{Value, json};
use state::command::RequestId;
use state::keystore::sessions::WriteStatus;
use storage::log_file::LogArchive;
use stored::{Stored, state_at};
use support::process::Process;
use support::releases;

const LOGIN: Option<&str> = Some("AUTH admin admin-password");

fn each_release(test: impl Fn(&Stored)) {
    for release in releases::ALL {
        eprintln!("the data of {}", release.commit);
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        test(&stored);
    }
}

#[test]
fn the_commands_read_the_files_of_each_release_and_change_nothing() {
    each_release(|stored| {
        let before = stored.files("store-data fixed items.backup");
        stored.types("store verify store-data items.backup").expect(0).says("Everything is well");
        stored.types("cd fixed && store verify log-2.server").expect(0);
        for (dir, server, part) in
            [("store-data", "srv-2", "up"), ("fixed", "log-3.server", "fixed")]
        {
            stored.assert_printed(dir, server, part);
            stored
                .types(&format!("cd {dir} && store log {server}"))
                .expect(0)
                .says("log/counter (");
        }
        assert_eq!(stored.files("store-data fixed items.backup"), before);
    });
}

#[test]
fn data_directory_of_each_release_starts_again() {
    each_release(|stored| {
        stored.types("store up").expect(0).says("restarted");
        stored.assert_served(5002, "up");
        stored.assert_current_rules(5002);
        let settings = fs::read_to_string(stored.path("store-data/lb-1/settings.json")).unwrap();
        assert!(settings.contains(r#""expect": "3""#), "{settings}");
        stored.types("store stop srv-2 && store addsrv --name srv-2 && store addsrv").expect(0);
        stored.types("store down && store verify store-data").expect(0);
        stored.assert_printed("store-data", "srv-4", "up");
    });
}

#[test]
fn the_fixed_cluster_of_each_release_starts_again() {
    each_release(|stored| {
        let start = |pid| {
            let path = |name: String| stored.path("fixed").join(name).display().to_string();
            let files = ["config.json".to_owned(), format!("log-{pid}"), format!("keystore-{pid}")];
            let args = [["run".to_owned(), format!("{pid}")].as_slice(), &files.map(path)].concat();
            let log = stored.path(&format!("run-{pid}.log"));
            Process::start_as(&format!("srv-{pid}"), stored.network.prefix(), &args, &log)
        };
        let _servers = [1, 2, 3].map(start);
        stored.assert_served(7002, "fixed");
        stored.assert_current_rules(7002);
    });
}

#[test]
fn the_backup_of_each_release_is_restored() {
    each_release(|stored| {
        stored
            .types("store restore items.backup --dir new && store up --servers 1 --dir new")
            .expect(0);
        stored.assert_served(5002, "up");
        stored.assert_current_rules(5002);
    });
}

#[test]
fn redis_data_loads_from_a_directory_a_backup_and_a_dump() {
    for release in releases::since_format(3) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("redis");
        stored.types("store verify redis/store-data redis/items.backup").expect(0);
        // The second start reads what the first one has written.
        for _ in 0..2 {
            stored.types("store up --dir redis/store-data -s lb").expect(0);
            stored.assert_replies(&expected, LOGIN, &["items", "cluster", "history"]);
            stored.types("store down --dir redis/store-data").expect(0);
        }
        stored.types("store restore redis/items.backup --dir restored").expect(0);
        stored.types("store up --servers 1 --dir restored -s lb").expect(0);
        stored.assert_replies(&expected, LOGIN, &["items", "cluster"]);
        stored.types("store down --dir restored").expect(0);

        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("client load redis/items.dump").expect(0);
        stored.assert_replies(&expected, None, &["items"]);
    }
}

fn each_release_with_collections(test: impl Fn(&Stored, &Value)) {
    for release in releases::since_format(4) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        test(&stored, &stored.expected_in("collections"));
    }
}

#[test]
fn collections_open_from_a_directory_and_accept_further_writes() {
    each_release_with_collections(|stored, expected| {
        let dir = "collections/store-data";
        // The second start reads what the first one has written.
        for parts in
            [&["items", "groups", "cluster", "history", "writes", "written"][..], &["written"]]
        {
            stored.types(&format!("store verify {dir} && store up --dir {dir} -s lb")).expect(0);
            stored.assert_replies(expected, LOGIN, parts);
            stored.assert_settings(expected, dir);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn collections_are_restored_from_a_backup_and_from_a_scheduled_one_with_its_log() {
    each_release_with_collections(|stored, expected| {
        stored.types("store verify collections/items.backup").expect(0);
        let all = ["items", "groups", "cluster", "writes", "written"];
        for (source, dir, parts) in [
            ("collections/items.backup", "restored", &all[..]),
            ("--from collections/scheduled", "replayed", &["written"]),
        ] {
            stored.types(&format!("store restore {source} --dir {dir}")).expect(0);
            // The scheduled backup names a location outside the test's directory.
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb --backup-to=")).expect(0);
            stored.assert_replies(expected, LOGIN, parts);
            stored.assert_settings(expected, dir);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn collections_are_loaded_from_a_dump_and_from_the_payloads_of_dump() {
    each_release_with_collections(|stored, expected| {
        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("client load collections/items.dump").expect(0);
        stored.assert_replies(expected, None, &["items", "groups"]);
        stored.types("store down --dir loaded && store up --servers 1 --dir empty -s lb").expect(0);
        stored.assert_replies(expected, None, &["payloads", "items", "groups"]);
    });
}

/// `tests/released/README.md` says what happened to this cluster.
#[test]
fn crashed_format_0_cluster_restarts_with_identical_servers() {
    let Some(stored) = Stored::unpack("b67f1a9", "crashed.tar.gz") else { return };
    stored.types("store verify store-data").expect(0);
    // What one server has in its checkpoint, the other one has in its log.
    stored.assert_equal(&["srv-1", "srv-2"]);
    let log = LogArchive::open(&stored.path("store-data/srv-1/log-file")).unwrap();
    let keystore = state_at(&stored.path("store-data/srv-1"), log.range().1).keystore;
    let outcomes = [Outcome::Number(42), Outcome::NonNumeric, Outcome::NotStored];
    for (sequence, outcome) in (1..).zip(outcomes) {
        let id = RequestId { session: 0xabc, sequence, done_below: 1 };
        let now = keystore.clock_ms();
        assert_eq!(keystore.sessions().lookup(id, now, now), WriteStatus::Applied(outcome));
    }

    stored.types("store restore --log store-data/srv-1 --dir history").expect(0);
    stored.types("store up --servers 1 --dir history").expect(0);
    stored.assert_served(5002, "committed");
    stored.types("store down --dir history").expect(0);

    // Without srv-2, only the former leader can be elected. So its last entry is committed.
    stored.types("store addlb --name lb-1 && store addsrv --name srv-1 --wait 0").expect(0);
    stored.types("store addsrv --name srv-3").expect(0);
    stored.assert_served(5002, "up");
    stored.types("store addsrv --name srv-2").expect(0);
    stored.assert_served(7002, "up");
    stored.types("store down && store verify store-data").expect(0);
    stored.assert_equal(&["srv-1", "srv-2", "srv-3"]);
    let options = |node: &str| {
        let settings = fs::read(stored.folder.home().join(node).join("settings.json")).unwrap();
        serde_json::from_slice::<Value>(&settings).unwrap()["options"].take()
    };
    let size = "2097152";
    assert_eq!(
        options("lb-1"),
        json!({"expect": "3", "max_item_size": size, "policy": "round-robin"})
    );
    let typed = json!({
        "checkpoint_after": "65536", "dead_after": "0ms", "election_timeout": "250ms..500ms",
        "heartbeat": "40ms", "keep_log": "true", "max_item_size": size, "memory_limit": "64",
    });
    assert_eq!(options("srv-1"), typed);
}
