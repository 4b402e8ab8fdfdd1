//! Tests scheduled backups. If the server that writes them dies, another takes over, and old
//! backups are pruned. A restore uses the newest backup, or goes back to any time since the oldest.
//! The tests also cover an S3 bucket if SeaweedFS is installed.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use support::bucket::{Bucket, SECRET};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;
use support::process::{Finished, command, finish, store_program};

/// The complete backups, oldest first.
fn backups(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries.map(|entry| entry.path()).collect();
    found.retain(|path| path.extension().is_some_and(|extension| extension == "backup"));
    found.sort();
    found
}

/// The server that has written the newest backup.
fn writer(dir: &Path) -> Result<String, String> {
    let newest = backups(dir).pop().ok_or("there is none yet")?;
    storage::backup_file::read_meta(&newest)
        .map(|about| about.server)
        .map_err(|error| error.to_string())
}

#[test]
fn one_server_writes_backups_and_another_takes_over() {
    let mut cluster = TestCluster::empty(3);
    let dir = cluster.cwd().join("backups");
    cluster.start_lb();
    for number in 1..=3 {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        let schedule = format!("--backup-to {} --backup-every 1s --keep 3", dir.display());
        cluster.start_server_with(&format!("srv-{number}"), &format!("{ports} {schedule}"));
    }
    cluster.wait_for_servers(3);
    cluster.client("set color blue").expect(0);

    let first = eventually("a backup", PATIENCE, || writer(&dir));
    let oldest = backups(&dir).remove(0);
    eventually("the oldest one is removed", PATIENCE, || match oldest.exists() {
        true => Err(format!("{:?}", backups(&dir))),
        false => Ok(()),
    });
    cluster.kill9(&first);
    eventually("another server takes over", PATIENCE, || match writer(&dir) {
        Ok(name) if name != first => Ok(()),
        other => Err(format!("{other:?}")),
    });
    eventually("the status says so", PATIENCE, || {
        let status = cluster.store("status").expect(0).out;
        if status.contains("Backups: the last one is ") { Ok(()) } else { Err(status) }
    });
    for name in cluster.running() {
        cluster.kill9(&name);
    }
    let kept = backups(&dir);
    assert!((1..=4).contains(&kept.len()), "three, and perhaps one that is new: {kept:?}");

    cluster.store("restore --from backups --dir new").expect(0);
    cluster.store("keystore new/srv-1").expect(0).says("color blue");
    let newest = backups(&dir).pop().unwrap();
    fs::write(&newest, "spoiled").unwrap();
    cluster.store("restore --from backups --dir older").expect(1).complains("--allow-older");
    let restored = cluster.store("restore --from backups --dir older --allow-older").expect(0);
    restored.complains(newest.file_name().unwrap().to_str().unwrap());
    cluster.store("keystore older/srv-1").expect(0).says("color blue");
    let line = "restore --from backups --until 2001-01-01T00:00:00Z --dir none";
    cluster.store(line).expect(1).complains("no intact backup");
}

/// Sets `color` to several values, and goes back to each with nothing but what lies at `place`.
/// `run` runs a command.
fn go_back(cluster: &TestCluster, place: &str, run: impl Fn(&str) -> Finished) {
    let verify = || match run(&format!("verify {place}")) {
        found if found.code == 0 => Ok(found.out),
        other => Err(format!("{other:?}")),
    };
    eventually("there is a backup", PATIENCE, verify);
    for value in ["red", "green", "blue"] {
        cluster.client(&format!("set color {value}")).expect(0);
    }
    let log = cluster.store("log store-data/srv-1 --json").expect(0).out;
    let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let entries: Vec<_> = lines.filter(|line| line["key"] == "color").collect();
    let number = |entry: &Value, field: &str| entry[field].as_u64().unwrap();
    eventually("the log beside it reaches the last value", PATIENCE, || {
        let found = verify()?;
        let mut ends = found.lines().filter_map(|line| line.rsplit(" to ").next()?.parse().ok());
        match ends.any(|end: u64| end >= number(&entries[2], "index")) {
            true => Ok(()),
            false => Err(found),
        }
    });
    let clock_ms = number(&entries[1], "clock_ms");
    for (dir, until, color) in [
        ("to-index", format!("--until {}", number(&entries[0], "index")), "red"),
        ("to-time", format!("--until @{}.{:03}", clock_ms / 1000, clock_ms % 1000), "green"),
        ("to-end", String::new(), "blue"),
    ] {
        run(&format!("restore --from {place} --dir {dir} {until}")).expect(0);
        cluster.store(&format!("keystore {dir}/srv-1")).expect(0).says(&format!("color {color}\n"));
    }
}

#[test]
fn shipped_log_allows_a_restore_to_any_time() {
    let mut cluster = TestCluster::empty(1);
    cluster.start_lb();
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    let schedule = "--backup-every 2s --keep 1000 --keep-log";
    let to = cluster.cwd().join("backups").display().to_string();
    cluster.start_server_with("srv-1", &format!("{ports} --backup-to {to} {schedule}"));
    cluster.wait_for_servers(1);
    go_back(&cluster, "backups", |line| cluster.store(line));
}

#[test]
fn a_bucket_takes_backups_and_the_log() {
    let to = "s3://backups/of/store";
    let Some(mut bucket) = Bucket::start() else { return };
    let mut cluster = TestCluster::empty(1);
    cluster.start_lb();
    let variables = bucket.variables().map(|(name, value)| format!("{name}={value}"));
    let prefix = [&["env".to_owned()][..], &variables[..]].concat();
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    let schedule = "--backup-every 2s --keep 1000 --keep-log";
    cluster.start_server_as(&prefix, "srv-1", &format!("{ports} --backup-to {to} {schedule}"));
    cluster.wait_for_servers(1);
    let run = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        finish(command(store_program(), cluster.cwd(), &words).envs(bucket.variables()))
    };
    go_back(&cluster, to, run);
    cluster.store("status").expect(0).says("the log beside it ends ");

    // Such a backup is uploaded in parts, and the service checks the checksum of each.
    let mut client = cluster.connect("srv-1");
    let large = "x".repeat(1_000_000);
    for number in 0..9 {
        assert_eq!(client.set(&format!("large-{number}"), &large).unwrap(), "STORED");
    }
    let items = client.stats().unwrap().remove("curr_items").unwrap();
    eventually("a large backup is there", PATIENCE, || match run(&format!("verify {to}")) {
        found if found.code == 0 && found.out.contains(&format!(": {items} items")) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(client.ask("flush_all\r\n").unwrap(), "OK");

    // Where it is to lie is remembered, but not how one gets in.
    cluster.stop("srv-1");
    cluster.start_server_as(&prefix, "srv-1", "--keep 1");
    eventually("one backup is left", PATIENCE, || {
        let words = ["verify", to];
        let found =
            finish(command(store_program(), cluster.cwd(), &words).envs(bucket.variables()));
        match found.out.matches("backup of cluster").count() {
            1 if found.code == 0 => Ok(()),
            _ => Err(format!("{found:?}")),
        }
    });
    for file in ["server.log", "settings.json"] {
        let text = fs::read_to_string(cluster.home().join("srv-1").join(file)).unwrap();
        assert!(text.contains(to) && !text.contains(SECRET), "{file}: {text}");
    }

    // The next backup works again, whatever happened to those before it.
    let said = |words: &str, is_said: bool| {
        eventually("the status knows", PATIENCE, || {
            let status = cluster.store("status").expect(0).out;
            if status.contains(words) == is_said { Ok(()) } else { Err(status) }
        });
    };
    bucket.stop();
    said("the latest attempt failed: cannot read s3://backups/of/store", true);
    bucket.go_on();
    said("the latest attempt failed", false);
}

#[test]
fn unusable_bucket_is_reported_with_the_reason() {
    let Some(bucket) = Bucket::start() else { return };
    let cluster = TestCluster::empty(1);
    for (to, variable, value, why) in [
        ("s3://backups/x", "AWS_ACCESS_KEY_ID", "nobody", "does not know this AWS_ACCESS_KEY_ID"),
        ("s3://backups/x", "AWS_SECRET_ACCESS_KEY", "x", "AWS_SECRET_ACCESS_KEY is wrong"),
        ("s3://missing/x", "AWS_REGION", "us-east-1", "there is no such bucket"),
        ("s3://strangers/x", "AWS_REGION", "us-east-1", "this user may not do that"),
    ] {
        let mut verify = command(store_program(), cluster.cwd(), &["verify", to]);
        let found = finish(verify.envs(bucket.variables()).env(variable, value));
        found.expect(1).complains(&format!("store: cannot read {to}: ")).complains(why);
    }
}
