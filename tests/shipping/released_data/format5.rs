//! Tests the `format5/` directory of the archives: large strings, functions, pops with uncertain
//! delivery, swapped databases, RDB files, and the data of `store redis-server`.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::certificates::write_certificates;
use support::releases;

use super::stored::Stored;

/// The parts of `format5/expected.json`. The tests here must check each one.
const PARTS: [&str; 9] = [
    "doubts",
    "functions",
    "history",
    "items",
    "payload",
    "settings",
    "single",
    "writes",
    "written",
];

fn each_release(test: impl Fn(&Stored, &Value)) {
    for release in releases::since_format(5) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("format5");
        for part in expected.as_object().unwrap().keys() {
            assert!(PARTS.contains(&part.as_str()), "no test checks the part {part}");
        }
        test(&stored, &expected);
    }
}

/// Asserts that the cluster still has its note of a `store migrate`.
fn assert_noted(stored: &Stored) {
    stored.types("client redis move.notes").expect(0).says("127.0.0.1:6379");
}

#[test]
fn data_directory_opens_and_accepts_further_writes() {
    each_release(|stored, expected| {
        let dir = "format5/store-data";
        let unsent_acks = || frontend::unsent_acks(&stored.path(dir).join("lb-1")).len();
        assert_ne!(unsent_acks(), 0, "the load balancer's file is not understood");
        let all = ["items", "functions", "doubts", "history", "writes", "written"];
        // The second start reads what the first one has written.
        for parts in [&all[..], &["written"]] {
            stored.types(&format!("store verify {dir} && store up --dir {dir} -s lb")).expect(0);
            stored.assert_replies(expected, None, parts);
            stored.assert_settings(expected, dir);
            assert_noted(stored);
            stored.types(&format!("store down --dir {dir}")).expect(0);
            assert_eq!(unsent_acks(), 0);
        }
    });
}

#[test]
fn manual_backup_and_scheduled_backup_with_log_are_restored() {
    each_release(|stored, expected| {
        stored.types("store verify format5/items.backup").expect(0);
        let all = ["items", "functions", "doubts", "writes", "written"];
        for (source, dir, parts) in [
            ("format5/items.backup", "restored", &all[..]),
            ("--from format5/scheduled", "replayed", &["written"]),
        ] {
            stored.types(&format!("store restore {source} --dir {dir}")).expect(0);
            // The scheduled backup names a location outside the test's directory.
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb --backup-to=")).expect(0);
            stored.assert_replies(expected, None, parts);
            stored.assert_settings(expected, dir);
            assert_noted(stored);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn an_rdb_file_is_loaded_with_its_functions() {
    each_release(|stored, expected| {
        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("store migrate --from format5/items.rdb --dir loaded").expect(0);
        stored.assert_replies(expected, None, &["items", "functions"]);
    });
}

#[test]
fn a_dump_is_loaded_and_functions_are_restored_from_their_payload() {
    each_release(|stored, expected| {
        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("client load format5/items.dump").expect(0);
        stored.assert_dumped(&expected["items"]);
        stored.assert_replies(expected, None, &["payload", "functions"]);
    });
}

#[test]
fn a_killed_redis_server_starts_again_at_another_path() {
    each_release(|stored, expected| {
        // If the test fails, `Background` finds its nodes only this near the top.
        stored.types("mv format5/single single").expect(0);
        // The second start reads what the first one has written.
        for _ in 0..2 {
            stored.types("store verify single/store-data").expect(0);
            let mut server = stored.serve("single", "store redis-server redis.conf");
            stored.assert_replies_at(6380, None, &expected["single"]);
            server.stop(Signal::SIGTERM);
        }
    });
}

/// Release 0.5 served only `tls-port`, and ignored `port` beside it.
#[test]
fn upgrade_keeps_the_plain_port_closed_if_clients_needed_certificates() {
    let Some(stored) = Stored::unpack("72932c11", "data.tar.gz") else { return };
    stored
        .types("mv format5/single single && rm single/store-data/lb-1/settings.json.copy")
        .expect(0);
    write_certificates(&stored.folder);
    // The archive's host had no TLS, so add the options as that release recorded them.
    let path = stored.path("single/store-data/lb-1/settings.json");
    let mut settings: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    for (option, file) in
        [("tls_cert", "cert.pem"), ("tls_key", "key.pem"), ("tls_client_ca", "clients.pem")]
    {
        settings["options"][option] = json!(stored.path(file));
    }
    fs::write(path, settings.to_string()).unwrap();

    let start = "cd single && store redis-server redis.conf --daemonize yes --port 6379 \
        --tls-port 6380 --tls-cert-file ../cert.pem --tls-key-file ../key.pem \
        --tls-ca-cert-file ../clients.pem";
    // The second start reads the decision that the first one has recorded.
    for _ in 0..2 {
        stored.types(start).expect(0).complains("--plain-port 6379 opens it");
        stored.types("bash -c ': </dev/tcp/127.0.0.1/6379'").expect(1).complains("refused");
        stored.types("store down --dir single").expect(0);
    }
    stored.types(&format!("{start} --plain-port 6379")).expect(0);
    stored.assert_replies_at(6379, None, &stored.expected_in("format5")["single"]);
}
