//! Tests a single host that has lost part of its data directory. It must either serve all its data,
//! or refuse to start and suggest commands that work. It must never wait for a leader or serve
//! older data without being asked to.

use std::sync::Mutex;
use std::thread;

use support::cluster::PATIENCE;
use support::eventually;
use support::process::run;
use support::stock::VALKEY;

use super::side::{End, STORE, Side, advice, after_a_write, serves, stock};

/// The number of losses that are tried at the same time.
const PARALLEL: usize = 4;

/// Losses of several files at once. Each is a command that runs in the data directory.
const COMBINED: &[&str] = &[
    "rm -r srv-1/*",
    "rm srv-1/identity*",
    "rm srv-1/settings.json*",
    "rm srv-1/identity* srv-1/settings.json* srv-1/lock",
    "rm srv-1/keystore-file*",
    "rm srv-1/log-file/*.segment",
    "rm srv-1/log-file/high-water*",
    "rm -r srv-1/*-file",
    "rm lb-1/lb-memory*",
    "rm lb-1/settings.json*",
    "rm -r srv-1 lb-1/settings.json* lb-1/lock",
    "rm -r srv-1 redis-files.json cluster.key",
    "rm -r lb-1 srv-1/identity*",
    "rm -r lb-1 srv-1/log-file",
    "find srv-1 -type f -exec truncate -s 0 {} +",
];

/// Tries each of the `losses` on a copy of the volume of the `original`, whose store has acknowledged
/// the writes 1 and 2. Each command that a refusal names must lead to at least the `saved` writes.
fn try_losses(original: &Side, directives: &str, losses: Vec<String>, saved: &[u32]) {
    let losses = Mutex::new(losses);
    let next = || losses.lock().unwrap().pop();
    let failed = Mutex::new(Vec::new());
    let try_all = || {
        while let Some(loss) = next() {
            let attempt = || try_loss(original, directives, &loss, saved);
            if thread::scope(|scope| scope.spawn(attempt).join()).is_err() {
                failed.lock().unwrap().push(loss);
            }
        }
    };
    thread::scope(|scope| (0..PARALLEL).for_each(|_| drop(scope.spawn(try_all))));
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// The copy runs at another address than the original, as in a new container.
fn try_loss(original: &Side, directives: &str, loss: &str, saved: &[u32]) {
    let mut side = Side::new(directives);
    let volume = original.path("volume");
    let prepare =
        format!("rm -r volume && cp -a {} . && cd volume/store-data && {loss}", volume.display());
    side.types(&prepare);
    let said = match side.start(STORE) {
        Ok(_) => return assert_works(&mut side, &[1, 2]),
        Err(said) => said,
    };
    let commands = advice(&said);
    assert!(!commands.is_empty(), "{said}");
    for (number, command) in commands.iter().enumerate() {
        if number > 0 {
            side.types(&prepare);
            side.start(STORE).unwrap_err();
        }
        side.follow(command);
        side.start(STORE).unwrap();
        let found = side.jobs();
        assert!(found.starts_with(saved), "`{command}` leads to {found:?}");
        // With its log and its checkpoint, the store has lost no data.
        let is_intact = loss.starts_with("rm srv-1/identity");
        assert_works(&mut side, if is_intact { &[1, 2] } else { &found });
    }
}

/// Checks that the running store has these `jobs`, takes a write, and still saves as a single host.
fn assert_works(side: &mut Side, jobs: &[u32]) {
    assert_eq!(side.jobs(), jobs);
    side.write(3);
    side.end(End::Stop);
    assert_eq!(side.as_read_by(VALKEY), Ok([jobs, &[3]].concat()));
}

fn combined() -> Vec<String> {
    COMBINED.iter().map(|it| (*it).to_owned()).collect()
}

#[test]
fn file_loss_after_a_kill_never_silently_drops_a_write() {
    after_a_write(STORE, "", |side| {
        side.play("SAVE");
        side.write(2);
        side.end(End::Kill);
        let listing = "cd volume/store-data && find * ! -name '*.copy' ! -name server.log";
        let paths = side.types(listing).out;
        let single = paths.lines().map(|path| format!("rm -r {path}"));
        try_losses(side, "", single.chain(combined()).collect(), &[1]);
    });
}

#[test]
fn all_data_is_recoverable_after_a_clean_stop_and_any_file_loss() {
    let directives = "appendonly yes\nrequirepass first-secret";
    after_a_write(STORE, directives, |side| {
        side.write(2);
        side.end(End::Stop);
        let losses =
            ["srv-1", "srv-1/log-file", "lb-1", "srv-1 lb-1", "redis-files.json", "requirepass"];
        try_losses(side, directives, losses.map(|it| format!("rm -r {it}")).into(), &[1, 2]);
    });
}

#[test]
fn refusal_without_a_snapshot_advises_a_working_command() {
    after_a_write(STORE, "", |side| {
        side.play("SAVE");
        side.write(2);
        side.end(End::Kill);
        side.types("rm volume/dump.rdb");
        let with_checkpoint = ["rm -r srv-1/log-file", "rm srv-1/log-file/*.segment"];
        try_losses(side, "", with_checkpoint.map(str::to_owned).into(), &[1]);
        try_losses(side, "", ["rm -r srv-1", "rm -r srv-1/*-file"].map(str::to_owned).into(), &[]);
    });
}

#[test]
fn host_refuses_to_start_until_its_server_directory_is_back() {
    after_a_write(STORE, "", |side| {
        side.end(End::Stop);
        side.types("mv volume/store-data/srv-1 . && echo damaged > bad.rdb");
        let said = side.start(STORE).unwrap_err();
        assert!(said.contains("written at the last clean stop"), "{said}");
        // Neither a failed restore nor `store down` makes the host forget that it had data.
        run("sh", &side.path(""), &["-c", "store restore bad.rdb --replace --dir volume"])
            .expect(1);
        side.types("store down --dir volume");
        side.start(STORE).unwrap_err();
        side.types("mv srv-1 volume/store-data");
        serves(side, &[1]);
    });
}

#[test]
fn a_wrong_restore_after_a_loss_keeps_the_last_snapshot() {
    after_a_write(STORE, "", |side| {
        side.end(End::Stop);
        side.types(
            "rm -r volume/store-data/srv-1 && store restore /dev/null --replace --dir volume",
        );
        serves(side, &[]);
        side.end(End::Stop);
        side.types("store restore volume/dump.rdb.foreign --replace --dir volume");
        serves(side, &[1]);
    });
}

#[test]
fn a_server_that_is_older_than_its_snapshot_does_not_overwrite_it() {
    after_a_write(STORE, "", |side| {
        side.end(End::Stop);
        side.types("cp -a volume/store-data/srv-1 .");
        serves(side, &[1]);
        side.write(2);
        side.end(End::Stop);
        side.types("rm -r volume/store-data/srv-1 && mv srv-1 volume/store-data");
        side.types("store down --dir volume").complains("stays as it is");
        let said = side.start(STORE).unwrap_err();
        side.follow(&advice(&said)[0]);
        serves(side, &[1, 2]);
    });
}

#[test]
fn a_host_without_its_load_balancer_still_loads_a_restored_file() {
    after_a_write(STORE, "", |side| {
        side.fetch_backup(&side.path("backup.rdb"));
        side.write(2);
        side.end(End::Stop);
        side.types("rm -r volume/store-data/lb-1 && cp backup.rdb volume/dump.rdb");
        serves(side, &[1]);
    });
}

#[test]
fn a_host_that_joins_only_itself_refuses_after_a_loss() {
    for part in ["srv-*", "srv-*/log-file"] {
        after_a_write(&stock(VALKEY), "", |side| {
            side.end(End::Stop);
            let store = format!("env STORE_JOIN={} {STORE}", side.address.ip());
            side.start(&store).unwrap();
            side.write(2);
            side.end(End::Stop);
            side.types(&format!(
                "test ! -e volume/store-data/srv-1 && rm -r volume/store-data/{part}"
            ));
            let said = side.start(&store).unwrap_err();
            side.follow(advice(&said).last().expect(&said));
            side.start(&store).unwrap();
            assert_works(side, &[1, 2]);
        });
    }
}

#[test]
fn a_host_without_its_server_rejoins_servers_that_were_added_by_hand() {
    after_a_write(STORE, "", |side| {
        let others = StopOnDrop(Side::new(""));
        let key = side.path("volume/store-data/cluster.key");
        others.0.types(&format!("cp -p {} volume", key.display()));
        for name in ["srv-2", "srv-3"] {
            let ip = side.address.ip();
            others.0.types(&format!(
                "store addsrv --dir volume --name {name} --cip {ip} --sip {ip} --join {ip}"
            ));
        }
        eventually("three servers vote", PATIENCE, || {
            let status = side.types("store status --json --dir volume").out;
            let json: serde_json::Value = serde_json::from_str(&status).unwrap();
            let servers = json["servers"].as_object().unwrap().values();
            if servers.filter(|it| it["vote"] == "voter").count() == 3 {
                Ok(())
            } else {
                Err(status)
            }
        });
        side.end(End::Kill);
        side.types("rm -r volume/store-data/srv-1");
        serves(side, &[1]);
    });
}

/// A side whose nodes run in the background.
struct StopOnDrop(Side);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        run("sh", &self.0.path(""), &["-c", "store down --dir volume"]);
    }
}
