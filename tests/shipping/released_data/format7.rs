//! Tests of the directory `format7/` in the archives: long keys, sets of integers, eviction
//! policies, an unfinished switchover, rival clusters, and single hosts that keep Redis's files.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::PATIENCE;
use support::stock::VALKEY;
use support::{eventually, releases};

use super::stored::Stored;

/// The login of the single hosts in `stopped/` and `killed/`.
const LOGIN: Option<&str> = Some("AUTH test:password");

/// The parts of `format7/expected.json`. The tests in this file must check each one.
const PARTS: [&str; 16] = [
    "config",
    "earlier killed",
    "earlier stopped",
    "history",
    "items",
    "killed",
    "killed config",
    "killed history",
    "payloads",
    "rivals",
    "roles",
    "stopped",
    "stopped config",
    "stopped history",
    "writes",
    "written",
];

/// The parts that hold for every copy of the cluster.
const OF_CLUSTER: &[&str] = &["items", "config", "writes", "written"];

const SINGLE_HOST: &str = "store redis-server redis.conf";

fn each_release(test: impl Fn(&Stored, &Value)) {
    for release in releases::since_format(7) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("format7");
        for part in expected.as_object().unwrap().keys() {
            assert!(PARTS.contains(&part.as_str()), "no test checks the part {part}");
        }
        // `Background` ends the nodes of a failed test only if they are near its top directory.
        stored.types("mv format7/stopped format7/killed .").expect(0);
        test(&stored, &expected);
    }
}

#[test]
fn data_directory_opens_and_accepts_further_writes() {
    each_release(|stored, expected| {
        let dir = "format7/store-data";
        // The second start reads what the first one has written.
        for parts in [&["items", "config", "history", "writes", "written"][..], &["written"]] {
            stored.types(&format!("store verify {dir} && store up --dir {dir} -s lb")).expect(0);
            stored.assert_replies(expected, None, parts);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn backups_are_restored_and_a_restored_directory_starts() {
    each_release(|stored, expected| {
        stored.types("store verify format7/items.backup").expect(0);
        stored.types("store restore format7/items.backup --dir restored").expect(0);
        stored.types("store restore --from format7/scheduled --dir replayed").expect(0);
        for (dir, parts) in [
            ("format7/unstarted", OF_CLUSTER),
            ("restored", OF_CLUSTER),
            ("replayed", &["written"]),
        ] {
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
        stored.types("store up --servers 1 --dir rdb -s lb").expect(0);
        stored.types("store migrate --from format7/items.rdb --dir rdb").expect(0);
        stored.assert_replies(expected, None, &["items"]);
        stored.assert_replies(expected, None, &["payloads", "items"]);
        stored.types("store down --dir rdb && store up --servers 1 --dir dump -s lb").expect(0);
        stored.types("client load format7/items.dump").expect(0);
        stored.assert_dumped(&expected["items"]);
    });
}

#[test]
fn interrupted_switchover_is_finished() {
    each_release(|stored, expected| {
        let dir = "format7/switchover";
        stored.types(&format!("store verify {dir} && store up --dir {dir}")).expect(0);
        stored.assert_roles(expected, dir);
    });
}

#[test]
fn old_cluster_yields_to_its_recovered_rival_which_counts_the_lost_writes() {
    each_release(|stored, expected| {
        for dir in ["format7/rivals", "format7/met"] {
            stored.types(&format!("store start lb-1 far --dir {dir}")).expect(0);
            // The old server yields during this command or soon after it, so any status is valid.
            stored.types(&format!("store start srv-1 --wait 0 --dir {dir}"));
            eventually("the survivor reports the rival's writes", PATIENCE, || {
                let rivals = stored.status(dir)?["stopped_rivals"].take();
                if rivals[0]["writes"] == 3 { Ok(()) } else { Err(rivals.to_string()) }
            });
            stored.assert_replies_at(5002, None, &expected["rivals"]);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn single_hosts_start_again_and_valkey_reads_their_files() {
    if !support::has(&[VALKEY], "the way back from released directories") {
        return;
    }
    each_release(|stored, expected| {
        for dir in ["stopped", "killed"] {
            stored.types(&format!("store verify {dir}/store-data")).expect(0);
            // The second start reads what the first one has written.
            for _ in 0..2 {
                let mut store = stored.serve(dir, SINGLE_HOST);
                for part in [dir.to_owned(), format!("{dir} history"), format!("{dir} config")] {
                    stored.assert_replies_at(6380, LOGIN, &expected[part]);
                }
                store.stop(Signal::SIGTERM);
            }
            let valkey = format!("{} redis.conf", support::root().join(VALKEY).display());
            let _valkey = stored.serve(dir, &valkey);
            stored.assert_replies_at(6380, LOGIN, &expected[dir]);
        }
    });
}

#[test]
fn earlier_snapshots_replace_the_data_of_single_hosts() {
    each_release(|stored, expected| {
        for (dir, restore) in [
            ("stopped", "cp earlier.rdb dump.rdb"),
            ("killed", "store restore earlier.rdb --replace"),
        ] {
            stored.types(&format!("cd {dir} && {restore}")).expect(0);
            let mut store = stored.serve(dir, SINGLE_HOST);
            stored.assert_replies_at(6380, LOGIN, &expected[format!("earlier {dir}")]);
            store.stop(Signal::SIGTERM);
        }
    });
}
