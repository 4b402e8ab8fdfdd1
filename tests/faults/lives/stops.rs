//! Tests that a stop that exits with status 0 has always written Redis's files, regardless of
//! earlier failures.

use std::fs::File;

use nix::sys::signal::Signal;
use support::cluster::PATIENCE;
use support::errors::{Call, Errors, Fault};
use support::eventually;
use support::places::beside_another;
use support::process::signal;
use support::small_disk::SmallDisk;
use support::stock::VALKEY;

use super::side::{End, STORE, Side, advice, after_a_write, serves};

/// A side whose volume is a small file system.
struct OnSmallDisk {
    side: Side,
    disk: SmallDisk,
}

impl OnSmallDisk {
    /// Runs `test` after the store has taken one write and stopped, and the disk has filled up.
    fn when_full(directives: &str, test: impl FnOnce(&mut OnSmallDisk)) {
        if !support::has(&[VALKEY], "a full disk beside Valkey") {
            return;
        }
        let _places = beside_another();
        let side = Side::new(directives);
        let Some(disk) = SmallDisk::mount(&side.path("volume"), 96) else { return };
        let mut this = OnSmallDisk { side, disk };
        this.side.start(&this.inside(STORE)).unwrap();
        this.side.write(1);
        let mut server = this.side.server.take().unwrap();
        server.stop(Signal::SIGTERM);
        server.says("keys for Redis");
        this.disk.fill();
        test(&mut this);
    }

    /// The command line that runs `command` with access to the disk.
    fn inside(&self, command: &str) -> String {
        let home = self.side.path("");
        format!("{} env -C {} {command}", self.disk.prefix().join(" "), home.display())
    }

    /// Starts the store on the full disk, frees the space, and makes a second write.
    fn start_free_and_write(&mut self) {
        let store = self.inside(STORE);
        self.side.launch(&store).says("a Redis would find stale files");
        self.disk.free();
        self.side.server.as_ref().unwrap().wait_until_ready();
        eventually("writes are accepted", PATIENCE, || match self.side.connect().ask("DEL none") {
            reply if reply == ":0" => Ok(()),
            reply => Err(reply),
        });
        self.side.write(2);
    }

    #[track_caller]
    fn assert_valkey_reads_both_writes(&self) {
        let archive = self.inside("tar -c --exclude store-data volume");
        self.side.types(&format!("{archive} | tar -x"));
        assert_eq!(self.side.as_read_by(VALKEY), Ok(vec![1, 2]));
    }
}

#[test]
fn a_stop_saves_after_a_start_on_a_full_disk() {
    for directives in ["", "appendonly yes"] {
        OnSmallDisk::when_full(directives, |host| {
            host.start_free_and_write();
            host.side.end(End::Stop);
            host.assert_valkey_reads_both_writes();
        });
    }
}

#[test]
fn store_down_saves_after_a_start_on_a_full_disk_and_a_kill() {
    OnSmallDisk::when_full("", |host| {
        host.start_free_and_write();
        host.side.end(End::Kill);
        host.side.types(&host.inside("store down --dir volume"));
        host.assert_valkey_reads_both_writes();
    });
}

#[test]
fn a_start_reports_an_older_snapshot_after_a_start_on_a_full_disk_and_a_kill() {
    OnSmallDisk::when_full("", |host| {
        host.start_free_and_write();
        host.side.end(End::Kill);
        let said = host.side.start(&host.inside(STORE)).unwrap();
        assert!(said.contains("may be newer than"), "{said}");
        assert_eq!(host.side.jobs(), [1, 2]);
    });
}

#[test]
fn a_start_fails_if_a_full_disk_keeps_it_from_recording_where_to_save() {
    OnSmallDisk::when_full("", |host| {
        host.side.types(&host.inside("rm volume/store-data/redis-files.json"));
        host.disk.fill();
        let store = host.inside(STORE);
        let server = host.side.launch(&store);
        server.says("make space on the disk");
        assert!(!server.process.end().success());
    });
}

#[test]
fn a_stop_waits_for_another_command_and_then_saves() {
    after_a_write(STORE, "", |side| {
        let lock = File::open(side.path("volume/store-data/commands.lock")).unwrap();
        lock.lock().unwrap();
        let mut server = side.server.take().unwrap();
        signal(server.process.id(), Signal::SIGTERM);
        eventually("it waits or exits", PATIENCE, || {
            let has_exited = server.process.try_wait().unwrap().is_some();
            let is_waiting = server.output().contains("waiting for another command");
            (has_exited || is_waiting).ok_or_else(String::new)
        });
        drop(lock);
        assert!(server.process.end().success());
        assert_eq!(side.as_read_by(VALKEY), Ok(vec![1]));
    });
}

#[test]
fn a_stop_waits_for_a_server_on_a_slow_disk_and_then_saves() {
    let errors = Errors::build();
    after_a_write(&format!("{} {STORE}", errors.prefix().join(" ")), "", |side| {
        // One call takes 9 s, which is longer than the time that nodes get to stop.
        let path = "srv-1/log-file";
        errors.fail(&Fault { calls: &[Call::Write], errno: -9000, times: Some(1), path });
        side.end(End::Stop);
        assert_eq!(errors.hits(), 1);
        assert_eq!(side.as_read_by(VALKEY), Ok(vec![1]));
    });
}

#[test]
fn a_stop_saves_although_the_ledger_was_removed() {
    after_a_write(STORE, "", |side| {
        side.types("rm volume/store-data/redis-files.json");
        side.end(End::Stop);
        assert_eq!(side.as_read_by(VALKEY), Ok(vec![1]));
    });
}

#[test]
fn a_stop_fails_if_the_directory_of_the_server_was_removed() {
    after_a_write(STORE, "", |side| {
        side.play("SAVE");
        side.write(2);
        side.types("mv volume/store-data/srv-1 .");
        let mut server = side.server.take().unwrap();
        signal(server.process.id(), Signal::SIGTERM);
        assert!(!server.process.end().success());
        side.follow(advice(&server.output()).last().unwrap());
        serves(side, &[1]);
    });
}
