//! Tests the operator's commands on a deployment that has grown from a cluster in use, so that all
//! of its databases are whole.

use std::fs;

use cluster::status::Status;
use model::shards::format_slots;
use support::resp::Redis;

use super::Deployment;

const ADVICE: [&str; 2] = ["store shards move --database N --to S", "store shards spread"];

/// The databases in which `key` has the database's number as its value.
const USED: [u16; 3] = [0, 3, 5];

impl Deployment {
    /// Starts a cluster with keys in three databases, and grows it to two shards.
    pub(super) fn with_three_databases() -> Deployment {
        let deployment = Deployment::start("");
        for db in USED {
            deployment.select(1, db).expect(&[(&format!("SET key {db}"), "+OK")]);
        }
        deployment.0.store("up --servers 1 --shards 2").expect(0).says(ADVICE[0]).says(ADVICE[1]);
        deployment
    }

    pub(super) fn expect_three_databases(&self, shard: u16) {
        for db in USED {
            self.select(shard, db).expect(&[("GET key", &db.to_string()), ("DBSIZE", ":1")]);
        }
    }

    /// Connects to the load balancer of `shard`, and selects `db`.
    pub(super) fn select(&self, shard: u16, db: u16) -> Redis {
        let mut client = self.connect(shard);
        client.expect(&[(&format!("SELECT {db}"), "+OK")]);
        client
    }

    pub(super) fn give_database(&self, db: u16, to: u16) {
        self.0.store(&format!("shards move --database {db} --to {to}")).expect(0);
    }

    /// Returns the whole databases of each shard, as `store status --json` reports them.
    pub(super) fn databases(&self) -> Vec<String> {
        let status: Status = serde_json::from_str(&self.0.store("status --json").out).unwrap();
        status.shards.iter().map(|shard| format_slots(&shard.databases)).collect()
    }
}

#[test]
fn adding_a_shard_to_an_empty_cluster_in_use_moves_nothing() {
    let deployment = Deployment::start("");
    let home = &deployment.0;
    deployment.add_cluster("second", 2);
    let add = format!("shards add {}", deployment.address(2));
    home.store(&format!("{add} --dry-run")).expect(0).says("Nothing needs to move");
    let finished = (1..).find_map(|step| home.killed_at(step, &add));
    finished.unwrap().expect(0).says(ADVICE[0]).says(ADVICE[1]);

    let balance = format!("{} --balance", deployment.form(&[1, 2]));
    for line in ["shards balance", "shards move --key foo --to 2", &balance] {
        home.store(line).expect(1).complains(ADVICE[0]).complains(ADVICE[1]);
    }
    home.store(&format!("{} --auto-balance", deployment.form(&[1, 2]))).expect(0).says(ADVICE[1]);
    assert_eq!(deployment.databases(), ["0-255", "none"]);
    home.store("config get cluster-clients").expect(0).says("false");
    deployment.connect(2).expect(&[("MSETNX foo 1 bar 2", ":1")]);

    let for_cluster_clients = format!("{balance} --cluster-clients on");
    home.store(&for_cluster_clients).expect(0).says("now spread").says("8192-16383");
    deployment.connect(1).expect(&[("GET foo", &deployment.moved_foo(2))]);
    deployment.connect(2).expect(&[
        ("GET foo", "1"),
        ("GET bar", &format!("-MOVED 5061 {}", deployment.address(1))),
    ]);
}

#[test]
fn databases_move_and_return_when_their_shard_is_removed() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    let preview = home.store("shards move --database 0 --to 2 --dry-run").expect(0);
    preview.says("Would move database 0 from shard 1 to shard 2");
    home.store("shards move --database 256 --to 2").expect(2).complains("256");
    home.store("shards move --database 3 --key a --to 2").expect(2).complains("--key");
    home.store("shards move --to 2").expect(2).complains("--database");
    home.store("shards move --database 3 --to 7").expect(1).complains("there is no shard 7");
    home.store("shards move --database 3 --to 1").expect(0).says("Nothing needs to move");
    assert_eq!(deployment.databases(), ["0-255", "none"]);

    deployment.give_database(0, 2);
    let line = "shards move --database 3 --to 2";
    (1..).find_map(|step| home.killed_at(step, line)).unwrap().expect(0);
    assert_eq!(deployment.databases(), ["1-2,4-255", "0,3"]);
    home.store("status").expect(0).says("DATABASES").says("1-2,4-255");
    deployment.expect_three_databases(1);

    home.store("backup backups").expect(0);
    home.store("shards remove 2").expect(0).says("Moving the databases 0,3 from shard 2");
    assert_eq!(deployment.databases(), ["0-255"]);
    deployment.expect_three_databases(1);
    deployment.expect_three_databases(2);
    home.store("backup backups --force").expect(0);
    assert!(!home.cwd().join("backups/shard-2.backup").exists());
    home.store("verify backups").expect(0);
}

#[test]
fn up_does_not_bring_back_a_shard_that_was_removed_while_it_was_stopped() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    home.store("down --shard 2").expect(0);
    home.store("shards remove 2").expect(0).says("delete that directory");
    home.store("up --servers 1").expect(0);
    assert_eq!(deployment.databases(), ["0-255"]);
}

#[test]
fn a_lost_shard_is_reported_with_its_databases_and_can_be_replaced_or_removed() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    deployment.give_database(3, 2);
    home.store("down --shard 2").expect(0);
    assert!(deployment.await_finding("shard-down").contains("database 3"));
    home.store("shards remove 2").expect(1).complains("database 3");

    fs::remove_dir_all(home.home().join("shard-2")).unwrap();
    deployment.add_cluster("spare", 3);
    home.store(&format!("{} --replace 2", deployment.form(&[1, 3]))).expect(0);
    deployment.select(1, 3).expect(&[("GET key", "nil"), ("SET key new", "+OK")]);
    deployment.give_database(0, 2);

    home.store("down --dir spare").expect(0);
    home.store("shards remove 2 --accept-loss").expect(0).says("Shard 2 is removed");
    assert_eq!(deployment.databases(), ["0-255"]);
    deployment.connect(1).expect(&[("MSETNX key 1 other 2", ":1")]);
    deployment.select(1, 5).expect(&[("GET key", "5")]);
}
