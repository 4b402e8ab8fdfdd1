//! Tests backing up and restoring all shards of a deployment.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::Value;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::Finished;

use super::Deployment;

impl Deployment {
    /// Starts two shards that each have one key.
    fn with_two_keys(options: &str) -> Deployment {
        let deployment = Deployment::start(&format!("--shards 2 {options}"));
        deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
        deployment.connect(2).expect(&[("SET foo 2", "+OK")]);
        deployment
    }

    fn move_foo(&self, to: u16) {
        self.0.store(&format!("shards move --key foo --to {to}")).expect(0);
    }

    fn restore(&self, arguments: &str) -> Finished {
        let ip = self.0.lb.ip();
        self.0.store(&format!("restore {arguments} --cip {ip} --sip {ip}"))
    }

    /// Stops all shards and deletes their data.
    fn destroy(&self) {
        self.0.store("down").expect(0);
        fs::remove_dir_all(self.0.home()).unwrap();
    }

    fn start_restored(&self) -> Finished {
        self.0.store(&format!("up --servers 1 --ip {}", self.0.lb.ip())).expect(0)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.cwd().join(name)
    }
}

/// Returns the complete scheduled backups in `dir`, oldest first.
fn scheduled(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut backups = Vec::from_iter(paths.filter(|it| it.extension() == Some("backup".as_ref())));
    backups.sort();
    backups
}

#[test]
fn a_backup_is_taken_again_if_a_slot_moves_between_two_shards_backups() {
    let deployment = Deployment::with_two_keys("");
    let home = &deployment.0;

    // The command reads the key before each shard's backup, so a pipe holds it between the two.
    let (key, pipe) = (home.home().join("cluster.key"), deployment.path("key"));
    mkfifo(&pipe, Mode::S_IRUSR | Mode::S_IWUSR).unwrap();
    let finished = std::thread::scope(|scope| {
        let backup = scope.spawn(|| home.store("backup all --key key"));
        fs::write(&pipe, fs::read(&key).unwrap()).unwrap();
        eventually("the first shard's backup", PATIENCE, || {
            fs::metadata(deployment.path("all/shard-1.staged-0")).map_err(|it| it.to_string())
        });
        let mut held = fs::File::create(&pipe).unwrap();
        fs::remove_file(&pipe).unwrap();
        fs::copy(&key, &pipe).unwrap();
        deployment.move_foo(1);
        held.write_all(&fs::read(&key).unwrap()).unwrap();
        drop(held);
        backup.join().unwrap()
    });
    finished.expect(0).complains("lack the slots 12182 of shard 1").complains("cover all slots");
    assert_eq!(fs::read_dir(deployment.path("all")).unwrap().count(), 2);
    home.store("verify all").expect(0).says("cover all slots");
    home.store("backup all").expect(1).complains("--force");
    home.store("backup rdb --rdb valkey").expect(0).complains("2 items");
    assert_eq!(fs::read_dir(deployment.path("rdb")).unwrap().count(), 2);

    deployment.destroy();
    deployment.restore("all").expect(0);
    deployment.start_restored();
    deployment.connect(1).expect(&[("GET bar", "1"), ("GET foo", "2")]);
    deployment.connect(2).expect(&[("GET foo", &deployment.moved_foo(1))]);
}

#[test]
fn restore_refuses_a_set_with_a_gap_and_drops_the_second_copy_of_a_slot() {
    let deployment = Deployment::with_two_keys("");
    let home = &deployment.0;
    home.store("backup before").expect(0);
    deployment.move_foo(1);
    deployment.connect(1).expect(&[("SET foo 3", "+OK")]);
    home.store("backup after").expect(0);
    deployment.destroy();
    for (set, sources) in [("gap", ["before", "after"]), ("overlap", ["after", "before"])] {
        fs::create_dir(deployment.path(set)).unwrap();
        for (id, source) in (1..).zip(sources) {
            let file = |set| deployment.path(&format!("{set}/shard-{id}.backup"));
            fs::copy(file(source), file(set)).unwrap();
        }
    }

    home.store("verify gap").expect(1).says("lack the slots 12182 of shard 1");
    deployment.restore("gap").expect(1).complains("lack the slots 12182 of shard 1");
    assert!(!home.home().exists());
    deployment.restore("gap --accept-loss").expect(0).says("form --accept-loss");
    deployment.start_restored();
    assert!(deployment.connect(1).ask("GET foo").starts_with("-CLUSTERDOWN"));
    home.store("backup incomplete").expect(1).complains("the deployment itself lacks");
    home.store("shards form --accept-loss").expect(0);
    deployment.connect(1).expect(&[("GET foo", "nil"), ("GET bar", "1")]);
    deployment.destroy();

    deployment.restore("overlap").expect(0);
    deployment.restore("overlap").expect(1).complains("is not empty");
    deployment.start_restored();
    deployment.connect(1).expect(&[("GET foo", "3")]);
    deployment.await_reply(2, "DBSIZE", ":0");
    deployment.move_foo(2);
    deployment.connect(2).expect(&[("GET foo", "3")]);
}

#[test]
fn a_killed_restore_can_be_repeated_and_separate_shards_get_separate_ports() {
    let deployment = Deployment::with_two_keys("");
    let home = &deployment.0;
    home.store("backup all").expect(0);
    deployment.destroy();

    let ports = [1, 2].map(|id| {
        let restored = deployment.restore(&format!("all --shard {id} --dir copy-{id}"));
        restored.expect(0).says(&format!("form --readmit --dir copy-{id}`"));
        let settings = fs::read(deployment.path(&format!("copy-{id}/srv-1/settings.json")));
        serde_json::from_slice::<Value>(&settings.unwrap()).unwrap()["client"].take()
    });
    assert_ne!(ports[0], ports[1]);
    deployment.restore("all/shard-2.backup --shard 1").expect(1).complains("not a backup of shard");

    // The last kills come after the restore has taken effect, and the next one is then refused.
    let line = format!("restore all --cip {0} --sip {0}", home.lb.ip());
    let finished = (1..).find_map(|step| home.killed_at(step, &line)).unwrap();
    assert!(finished.code == 0 || finished.err.contains("is not empty"), "{finished:?}");
    deployment.start_restored();
    deployment.connect(1).expect(&[("GET bar", "1")]);
    deployment.connect(2).expect(&[("GET foo", "2")]);
}

#[test]
fn scheduled_backups_follow_a_move_and_restore_the_deployment() {
    let deployment = Deployment::with_two_keys("--backup-to archive --backup-every 24h");
    let home = &deployment.0;
    let dirs = ["archive", "archive/shard-2"].map(|dir| deployment.path(dir));
    let await_backups = |before: [usize; 2]| {
        eventually("a new backup of each shard", PATIENCE, || {
            let counts = [0, 1].map(|index| scheduled(&dirs[index]).len());
            let verified = home.store("verify archive");
            let is_new = counts[0] > before[0] && counts[1] > before[1];
            let is_complete = verified.code == 0 && verified.out.contains("cover all slots");
            if is_new && is_complete { Ok(counts) } else { Err(verified.out) }
        })
    };
    let counts = await_backups([0, 0]);
    // A backup replaces one from the same second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    deployment.connect(2).expect(&[("SET foo 3", "+OK")]);
    deployment.move_foo(1);
    await_backups(counts);
    deployment.destroy();

    // Without the target's newest backups, only the source's older backup has the slot.
    let hidden = scheduled(&dirs[0]).split_off(counts[0]);
    hidden.iter().for_each(|file| fs::rename(file, file.with_extension("hidden")).unwrap());
    deployment.restore("--from archive").expect(1).complains("lack the slots 12182 of shard 1");
    let older = deployment.restore("--from archive --allow-older --dir older").expect(0);
    older.says("Shard 2 needs a state from before the slots 12182 moved").says("older/shard-2");
    hidden.iter().for_each(|file| fs::rename(file.with_extension("hidden"), file).unwrap());

    deployment.restore("--from archive --shard 2 --dir one").expect(0).says("only shard 2");
    deployment.restore("--from archive").expect(0);
    deployment.start_restored();
    deployment.connect(1).expect(&[("GET bar", "1"), ("GET foo", "3")]);
}

#[test]
fn whole_databases_are_backed_up_and_restored_on_their_shards() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    home.store("backup before").expect(0);
    deployment.give_database(3, 2);
    deployment.give_database(0, 2);
    home.store("backup after").expect(0).complains("cover all slots and databases");
    home.store("backup rdb --rdb valkey").expect(0).complains("1 item").complains("2 items");
    deployment.destroy();

    fs::create_dir(deployment.path("gap")).unwrap();
    for (id, source) in [(1, "after"), (2, "before")] {
        let file = |set| deployment.path(&format!("{set}/shard-{id}.backup"));
        fs::copy(file(source), file("gap")).unwrap();
    }
    deployment.restore("gap").expect(1).complains("database 3 of shard 2");

    deployment.restore("after").expect(0);
    deployment.start_restored();
    assert_eq!(deployment.databases(), ["1-2,4-255", "0,3"]);
    deployment.expect_three_databases(1);
    home.store("config get cluster-clients").expect(0).says("false");
    deployment.give_database(0, 1);
    deployment.expect_three_databases(2);
}

#[test]
fn a_readmitted_shard_serves_a_database_that_it_lacks_only_once_the_loss_is_accepted() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    deployment.give_database(3, 2);
    home.store("backup all").expect(0);
    deployment.give_database(0, 2);

    home.store("down --shard 2").expect(0);
    deployment.share_key("copy");
    deployment.restore("all --shard 2 --dir copy").expect(0);
    deployment.add_cluster("copy", 3);
    let form = deployment.form(&[1, 3]);
    home.store(&format!("{form} --readmit")).expect(0).says("lacks the keys of database 0");
    assert!(deployment.await_finding("slots-missing").contains("database 0"));
    deployment.select(1, 3).expect(&[("GET key", "3")]);
    assert!(deployment.connect(1).ask("GET key").starts_with("-CLUSTERDOWN"));

    home.store(&format!("{form} --accept-loss")).expect(0);
    deployment.await_reply(1, "GET key", "nil");
    deployment.select(3, 5).expect(&[("GET key", "5")]);
}
