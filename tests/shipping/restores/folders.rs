//! Tests restores with damaged or missing files, several clusters in one backup location, and the
//! syntax of locations.

use std::fs;

use super::service::Service;
use super::{Desk, Files, backup_with, cluster_of, files_in, history};
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::ports::free_port;
use support::process::Process;

#[test]
fn restore_uses_an_older_backup_only_with_allow_older() {
    let history = history();
    let newest = &history.backups[2];
    let spoils: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes[20] ^= 1,
        |bytes| bytes[50_000] ^= 1,
        |bytes| bytes.truncate(50_000),
        Vec::clear,
    ];
    for spoil in spoils {
        let mut files = history.without_log();
        spoil(files.get_mut(newest).unwrap());
        let desk = Desk::with(&files);
        desk.refuses("").complains(newest).complains("--allow-older");
        desk.restores("--allow-older", "green").complains(newest);
    }
    // The log leads to the same state.
    let mut files = history.files.clone();
    files.get_mut(newest).unwrap()[50_000] ^= 1;
    files.retain(|name, _| name != &history.backups[1]);
    let index = history.writes[2].0;
    Desk::with(&files).restores(&format!("--until {index}"), "blue");
}

#[test]
fn a_backup_that_cannot_be_opened_is_never_skipped() {
    let history = history();
    let desk = Desk::with(&history.without_log());
    let newest = desk.dir.path().join("place").join(&history.backups[2]);
    fs::remove_file(&newest).unwrap();
    std::os::unix::fs::symlink("/on/a/disk/that/is/away", &newest).unwrap();
    desk.refuses("--allow-older").complains(&history.backups[2]).complains("try again");
    desk.verify().expect(1).says("UNREADABLE");
}

#[test]
fn gap_in_the_log_is_reported() {
    let history = history();
    let mut files = history.files.clone();
    files.retain(|name, _| !history.backups[1..].contains(name));
    let whole = Desk::with(&files);
    whole.verify().expect(0);
    whole.restores("", "blue");
    whole.restores(&history.until(1, 1), "green");

    let mut missing = files.clone();
    missing.remove(history.log_of(1));
    files.get_mut(history.log_of(1)).unwrap()[40] ^= 1;
    for (files, state, why) in
        [(missing, "MISSING", "lacks entries"), (files, "DAMAGED", "is damaged")]
    {
        let desk = Desk::with(&files);
        desk.verify().expect(1).says(state);
        let index = format!("--until {}", history.writes[2].0);
        for until in ["", &history.until(1, 1), &history.until(2, 0), &index] {
            desk.refuses(until).complains(why).complains("--allow-older");
            desk.restores(&format!("{until} --allow-older"), "red").complains(why);
        }
    }
}

#[test]
fn restore_refuses_a_time_that_the_backups_do_not_cover() {
    let history = history();
    let desk = Desk::with(&history.files);
    desk.refuses(&history.until(2, 3_600_000)).complains("later writes are unknown");
    desk.restores(&format!("{} --allow-older", history.until(2, 3_600_000)), "blue");
    desk.refuses("--until 1772366400").complains("@1772366400");
    desk.refuses("--until 2001-01-01T00:00:00Z").complains("early enough");
    // The last backup was taken after that time, and has no later write.
    desk.restores(&history.until(2, 1), "blue");

    let desk = Desk::with(&history.without_log());
    let before_green = history.writes[1].1 - history.writes[0].1 - 1;
    desk.refuses(&history.until(0, before_green)).complains("no log");

    let mut log = history.files.clone();
    log.retain(|name, _| !history.backups.contains(name));
    Desk::with(&log).verify().expect(1).says("no backup");
}

#[test]
fn restore_requires_choosing_among_several_clusters() {
    let history = history();
    let mut files = history.files.clone();
    files.extend([history.successor.clone()]);
    let old = cluster_of(&history.backups[0]);
    let new = cluster_of(&history.successor.0);
    let desk = Desk::with(&files);
    for options in ["", "--allow-older", &history.until(1, 1)] {
        desk.refuses(options)
            .complains("2 clusters")
            .complains(old)
            .complains(new)
            .complains("--cluster");
    }
    desk.restores(&format!("--cluster {}", &old[..12]), "blue");
    desk.restores(&format!("--cluster {}", new.to_uppercase()), "");
    desk.refuses("--cluster nobody").complains("no backup of cluster nobody").complains(old);

    // Not even if nothing is left of the chosen one.
    files.insert(history.successor.0.clone(), b"spoiled".to_vec());
    Desk::with(&files)
        .refuses(&format!("--cluster {new} --allow-older"))
        .complains("no intact backup");
}

#[test]
fn a_fixed_cluster_that_was_wiped_is_another_cluster() {
    let desk = Desk::with(&Files::new());
    let dir = desk.dir.path();
    let port = free_port();
    let server = serde_json::json!({ "mypid": 1, "url": format!("127.0.0.1:{}", free_port()), "client": format!("127.0.0.1:{port}") });
    let config = serde_json::json!({ "object": { "total": 1, "Servers": [server] } });
    let place = dir.join("place");
    let run = |folder: &str, schedule: &str| {
        let own = dir.join(folder);
        fs::create_dir(&own).unwrap();
        fs::write(own.join("config.json"), config.to_string()).unwrap();
        let line = format!(
            "run 1 {0}/config.json {0}/log-file {0}/keystore-file --backup-to {1} {schedule}",
            own.display(),
            place.display()
        );
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Process::start(folder, &words, &own.join("log"))
    };
    let old = run("old", "--backup-every 1s");
    for _ in 0..20 {
        eventually("it serves", PATIENCE, || {
            let mut client = Connection::open(([127, 0, 0, 1], port).into())
                .map_err(|error| error.to_string())?;
            match client.set("color", "red") {
                Ok(reply) if reply == "STORED" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
    backup_with(&place, 20);
    drop(old);
    let before = files_in(&place);
    // Its first backup does not wait for a day, and removes none of the others.
    let _new = run("wiped", "--backup-every 1d --keep 1");
    eventually("the new cluster has a backup", PATIENCE, || {
        let is_new = files_in(&place).keys().any(|name| !before.contains_key(name));
        if is_new { Ok(()) } else { Err("there is none".to_owned()) }
    });
    let cluster = cluster_of(before.keys().next().unwrap());
    desk.refuses("").complains(&format!("{cluster}.1")).complains(&format!("{cluster}.2"));
    desk.restores(&format!("--cluster {cluster}.1"), "red");
    desk.restores(&format!("--cluster {cluster}.2"), "");
    assert!(before.keys().all(|name| place.join(name).exists()));
}

#[test]
fn restore_log_must_match_the_cluster_and_cover_the_time() {
    let (name, bytes) = &history().successor;
    let home = Background::new();
    home.up(1);
    (0..5).for_each(|_| drop(home.client("set color white").expect(0)));
    home.store("down").expect(0);
    fs::write(home.cwd().join(name), bytes).unwrap();
    let line = format!("restore {name} --log store-data/srv-1 --dir new");
    home.store(&line).expect(1).complains("another cluster").complains("--allow-other-log");
    let line = "restore --log store-data/srv-1 --until 2100-01-01T00:00:00Z --dir new";
    home.store(line).expect(1).complains("--allow-older");
    assert!(!home.cwd().join("new").exists());
    home.store(&format!("{line} --allow-older")).expect(0).complains("older than 2100");

    // The log has lost its last entry.
    let log = home.home().join("srv-1/log-file");
    let white = |bytes: &[u8]| bytes.windows(5).rposition(|word| word == b"white");
    let (name, mut bytes) =
        files_in(&log).into_iter().find(|(_, bytes)| white(bytes).is_some()).unwrap();
    let at = white(&bytes).unwrap();
    bytes[at] ^= 1;
    fs::write(log.join(name), bytes).unwrap();
    home.store("restore --log store-data/srv-1 --dir damaged").expect(1);
}

#[test]
fn backup_location_is_parsed_or_rejected() {
    // If one were taken for a bucket, only this service would be asked.
    let service = Service::start(Files::new());
    let desk = Desk { variables: service.variables().into(), ..Desk::with(&history().files) };
    let url = format!("file://{}/%70lace", desk.dir.path().display());
    desk.store(&format!("verify {url}")).expect(0);
    desk.store(&format!("restore --from {url} --dir by-url")).expect(0).says("is complete");
    desk.store("restore place --dir new").expect(2).complains("--from");
    desk.store("restore --from plaice --dir new").expect(1).complains("plaice does not exist");
    for place in ["gs://b/x", "https://me:hush@b/x", "s3:/b/x", "s3://me:hush@b/x", "file://b/x"] {
        for command in [
            "addsrv --backup-to",
            "restore --dir new --from",
            "restore --dir new",
            "verify",
            "backup",
        ] {
            let refused = desk.store(&format!("{command} {place}")).expect(2);
            assert!(!refused.err.contains("hush"), "{refused:?}");
        }
    }
    let names = fs::read_dir(desk.dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.collect();
    names.sort();
    assert_eq!(names, ["by-url", "place"]);

    let place = desk.dir.path().join("my backups");
    let cluster = super::scheduled(
        &[],
        &format!("--backup-to file://{}/my%20backups", desk.dir.path().display()),
    );
    backup_with(&place, 0);
    let settings = fs::read_to_string(cluster.home().join("srv-1/settings.json")).unwrap();
    assert!(settings.contains(&format!("\"{}\"", place.display())), "{settings}");
}
