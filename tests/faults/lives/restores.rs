//! Tests copying a backup into the volume, and undoing the restore of a wrong backup.

use support::process::run;
use support::stock::VALKEY;

use super::side::{End, STORE, Side, advice, after_a_write, is_way_back, serves, stock};

const PUT_IN: &str = "cp backup.rdb volume/dump.rdb";

#[track_caller]
fn way_back(said: &str) -> String {
    advice(said).into_iter().find(|it| is_way_back(it)).expect(said)
}

#[test]
fn without_save_points_backup_copied_in_after_clean_stop_is_served() {
    for author in [STORE, &stock(VALKEY)] {
        after_a_write(author, "save \"\"\nrepl-diskless-sync-delay 0", |side| {
            side.fetch_backup(&side.path("backup.rdb"));
            side.end(End::Stop);
            side.start(STORE).unwrap();
            side.write(2);
            let before = side.jobs();
            side.end(End::Stop);
            assert!(!side.path("volume/dump.rdb").exists());
            side.types(&format!("{PUT_IN} && store down --dir volume"));
            let said = serves(side, &[1]);
            side.end(End::Stop);
            side.follow(&way_back(&said));
            serves(side, &before);
        });
    }
}

#[test]
fn without_save_points_backup_does_not_replace_writes_after_a_kill() {
    after_a_write(STORE, "save \"\"", |side| {
        side.fetch_backup(&side.path("backup.rdb"));
        side.end(End::Stop);
        serves(side, &[1]);
        side.write(2);
        side.end(End::Kill);
        side.types(PUT_IN);
        serves(side, &[1, 2]);
    });
}

#[test]
fn a_restore_names_the_command_that_undoes_it() {
    for directives in ["", "appendonly yes"] {
        after_a_write(STORE, &format!("{directives}\nrequirepass first-secret"), |side| {
            side.fetch_backup(&side.path("backup.rdb"));
            side.play("ACL SETUSER ann on >her-secret");
            side.write(2);
            side.end(End::Stop);
            side.types(&format!("rm -rf volume/appendonlydir && {PUT_IN}"));
            let said = serves(side, &[1]);
            side.write(3);
            side.play("ACL DELUSER ann");
            let settings = side.settings();
            side.end(End::Kill);

            let undone = side.follow(&way_back(&said));
            assert_eq!(side.as_read_by(VALKEY), Ok(vec![1, 2]));
            serves(side, &[1, 2]);
            assert_eq!(side.settings(), settings);
            side.write(4);
            side.end(End::Stop);

            // The way back is a restore, too, and has kept the write that followed the wrong one.
            side.follow(&way_back(&undone.err));
            serves(side, &[1, 3]);
        });
    }
}

#[test]
fn a_restore_refuses_a_directory_that_is_damaged_or_in_use() {
    after_a_write(STORE, "", |side| {
        side.play("SAVE");
        let mut other = Side::new("");
        other.start(STORE).unwrap();
        other.write(7);
        side.end(End::Stop);
        let refuses = |path: &str, reason: &str| {
            let line = format!("store restore {path} --replace --dir volume");
            run("sh", &side.path(""), &["-c", &line]).expect(1).complains(reason);
        };
        refuses(&other.path("volume/store-data").display().to_string(), "is running");
        side.types(
            "mkdir old && cp -a volume/store-data/srv-1 old && rm old/srv-1/log-file/*.segment",
        );
        refuses("old", "cannot read the data");
        serves(side, &[1]);
    });
}
