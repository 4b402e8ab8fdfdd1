//! Follows all guides in the order of `docs/index.md`, on the same hosts and with the same data.
//! `documents.rs` runs each page from a fresh start, so it cannot detect a guide that fails because
//! of state left by an earlier one.

use std::collections::BTreeMap;
use std::path::Path;

use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::manual::{Step, steps};
use support::process::Finished;

use super::Hosts;
use crate::documents::{as_typed, expect_restart_of_leader, is_as_shown};

/// The index of the host in another region.
const STANDBY: usize = 3;

/// The commands under a heading of a guide.
fn section(guide: &str, heading: &str) -> Vec<Step> {
    let found = support::manual::steps_under(&Path::new("docs").join(guide), heading);
    assert!(!found.is_empty(), "{guide} has no commands under `{heading}`");
    found
}

struct Operator {
    // Declared first, so that these processes end before their hosts do.
    running: BTreeMap<usize, Foreground>,
    hosts: Hosts,
    /// What the operator adds to commands because the text of a guide says so: pairs of the
    /// printed and the typed form.
    changes: Vec<(&'static str, &'static str)>,
    /// The variable assignment that gives `redis-cli` the password, if there is one.
    login: &'static str,
}

impl Operator {
    /// Tries the store, and then puts it in the place of a Redis with this configuration.
    fn after_replacing_redis(conf: &str) -> Option<Operator> {
        let hosts = Hosts::with_tools_and_count(STANDBY + 1)?;
        if !support::has(&["redis-server"], "following all guides") {
            return None;
        }
        let mut operator =
            Operator { running: BTreeMap::new(), hosts, changes: Vec::new(), login: "" };
        let trial = steps("docs/try-it.md".as_ref()).into_iter();
        for step in trial.filter(|step| !step.line.starts_with("cargo install ")) {
            operator.follow(std::slice::from_ref(&step));
            if step.line.ends_with("# restarts the killed server") {
                expect_restart_of_leader(|line| operator.types(0, line));
            }
        }

        if conf.contains("requirepass secret") {
            operator.login = "export REDISCLI_AUTH=secret;";
            operator.changes.push(("redis://127.0.0.1", "redis://:secret@127.0.0.1"));
        }
        for host in 0..=STANDBY {
            operator.types(host, &format!("echo '{conf}' > redis.conf")).expect(0);
        }
        let redis = "exec redis-server redis.conf --daemonize no --logfile ''";
        let mut redis = Foreground::start(&mut operator.hosts.shell(0, redis));
        redis.says("Ready to accept connections");
        operator.types(0, "redis-cli set greeting hello && redis-cli set origin redis").says("OK");
        operator.follow(&section("replace-redis.md", "Check that it fits"));
        let swap = section("replace-redis.md", "Swap it in place");
        let shutdown = swap.iter().position(|step| step.line.contains("shutdown")).unwrap();
        operator.follow(&swap[..=shutdown]);
        assert!(redis.process.end().success());
        operator.follow(&swap[shutdown + 1..]);
        operator.expect_served(0);
        Some(operator)
    }

    fn adapt(&self, line: &str) -> String {
        let change = |line: String, (printed, typed): &(&str, &str)| line.replace(printed, typed);
        self.changes.iter().fold(as_typed(line), change)
    }

    fn types(&self, host: usize, line: &str) -> Finished {
        // A reader has no `STORE_LB`. Each host has its own network, so the default address is safe.
        self.hosts.types(host, &format!("unset STORE_LB; {} {}", self.login, self.adapt(line)))
    }

    /// Starts a host. Its command may stay in the foreground, or wait for the other hosts.
    fn start(&mut self, host: usize, line: &str) {
        let mut shell = self.hosts.shell(host, &format!("exec {}", self.adapt(line)));
        self.running.insert(host, Foreground::start(&mut shell));
    }

    /// Runs each step on the hosts that its comment names, or else on A.
    fn follow(&mut self, steps: &[Step]) {
        for Step { line, shown } in steps {
            let (line, names) = line.rsplit_once("# on ").unwrap_or((line, "A"));
            for host in names.chars().filter_map(|name| "ABC".find(name)) {
                if line.starts_with("store redis-server") && !line.contains("--daemonize") {
                    self.start(host, line);
                    continue;
                }
                let finished = self.types(host, line).expect(0);
                // The output of `store status` is only an example.
                let is_compared = !shown.is_empty() && !line.starts_with("store status");
                assert!(
                    !is_compared || is_as_shown(&finished.out, shown),
                    "$ {line}\n{finished:#?}"
                );
            }
            self.running.values().for_each(Foreground::wait_until_ready);
        }
    }

    /// Checks that a host has the data of the replaced Redis, and applies its redis.conf.
    fn expect_served(&self, host: usize) {
        self.types(host, "redis-cli get origin").says("redis");
        self.types(host, "redis-cli config get maxmemory").says("104857600");
        if !self.login.is_empty() {
            self.hosts.types(host, "redis-cli get origin").says("NOAUTH");
        }
    }

    fn back_up(&mut self) {
        self.follow(&section("backups-and-regions.md", "Take a backup"));
        self.follow(&section("backups-and-regions.md", "Schedule backups"));
    }

    /// Follows the guides that come after a restore, which has changed the data directory.
    fn go_on_after_restore(&mut self) {
        // A command without `--dir` finds the old directory, and must point to the new one.
        self.types(0, "store config set keep 48").expect(3).complains("new-data");
        self.changes.push(("store config ", "store config --dir new-data "));
        self.follow(&section("backups-and-regions.md", "Schedule backups"));
        self.follow(&steps("docs/monitoring-and-alerts.md".as_ref()));
        eventually("`store doctor` finds no problem", PATIENCE, || {
            let finished = self.types(0, "store doctor --dir new-data");
            if finished.code == 0 { Ok(()) } else { Err(format!("{finished:?}")) }
        });
    }
}

#[test]
fn guides_combine_on_one_host() {
    for conf in [
        "maxmemory 100mb\nappendonly yes",
        "maxmemory 100mb\nrequirepass secret\nbind 127.0.0.1\ndir ./\nlogfile redis.log",
    ] {
        let Some(mut operator) = Operator::after_replacing_redis(conf) else { return };
        operator.back_up();
        operator.follow(&section("backups-and-regions.md", "Restore"));
        operator.expect_served(0);
        operator.go_on_after_restore();

        operator.follow(&section("replace-redis.md", "Swap back"));
        let redis = "exec redis-server redis.conf --dir new-data --logfile ''";
        // This waits until the store has written Redis's files.
        operator.types(0, "store down --dir new-data").expect(0);
        let redis = Foreground::start(&mut operator.hosts.shell(0, redis));
        redis.says("Ready to accept connections");
        operator.expect_served(0);
    }
}

#[test]
fn guides_combine_on_three_hosts_and_a_standby() {
    for conf in [
        "maxmemory 100mb\nrequirepass secret\nappendonly yes",
        "maxmemory 100mb\nrequirepass secret\ndaemonize yes\ndir ./\npidfile redis.pid",
    ] {
        let Some(mut operator) = Operator::after_replacing_redis(conf) else { return };
        operator.types(0, "store down").expect(0);
        operator.changes.push(("store redis-server --", "store redis-server redis.conf --"));
        operator.follow(&section("high-availability.md", "From one host to three"));
        operator.hosts.await_three_voters();
        (0..3).for_each(|host| operator.expect_served(host));

        operator.back_up();
        operator.types(1, "redis-cli flushall").says("OK");
        operator.follow(&section("backups-and-regions.md", "On three hosts"));
        (0..3).for_each(|host| operator.expect_served(host));
        operator.go_on_after_restore();

        let region = section("backups-and-regions.md", "Another region");
        let copy_key = "mkdir -m 700 store-data && cp -p ../host-0/new-data/cluster.key store-data";
        operator.types(STANDBY, copy_key).expect(0);
        operator.start(STANDBY, &region[0].line);
        operator.running[&STANDBY].wait_until_ready();
        operator.expect_served(STANDBY);
        // A backup at a standby waits until that has all acknowledged writes.
        operator.types(STANDBY, "store backup caught-up.backup && store down").expect(0);
        (0..3).for_each(|host| drop(operator.types(host, "store down --dir new-data").expect(0)));
        let recover = region.iter().find(|step| step.line.starts_with("store recover")).unwrap();
        let recover = recover.line.replace("srv-10-1-0-1", "srv-* --i-understand-data-may-be-lost");
        operator.types(STANDBY, &recover).expect(0);
        operator.start(STANDBY, &region[0].line);
        operator.running[&STANDBY].wait_until_ready();
        operator.expect_served(STANDBY);
    }
}

#[test]
fn guides_combine_on_three_new_hosts_with_tls() {
    let Some(hosts) = Hosts::with_tools() else { return };
    let login = "export REDISCLI_AUTH=secret;";
    let mut operator = Operator { running: BTreeMap::new(), hosts, changes: Vec::new(), login };
    let mut lines = section("high-availability.md", "Three hosts");
    lines.extend(section("high-availability.md", "Adding TLS"));
    let lines = Vec::from_iter(lines.into_iter().map(|step| step.line));
    operator.hosts.play(&lines, &mut operator.running);
    operator.changes.push(("redis-cli ", "redis-cli --tls --cacert ca.pem "));
    operator.changes.push(("--requirepass", "--tls-cert cert.pem --tls-key key.pem --requirepass"));

    operator.back_up();
    operator.types(0, "redis-cli flushall").says("OK");
    operator.follow(&section("backups-and-regions.md", "On three hosts"));
    operator.types(0, "redis-cli -h 10.0.0.3 get greeting").says("hello");
    operator.go_on_after_restore();
}
