//! Tests clusters of several `store redis-server` hosts, each with its own address and directory.

mod backups;
mod growth;

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde_json::Value;
use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::process::{Finished, command, finish, store_program};
use support::resp::Redis;

struct Host {
    ip: Ipv4Addr,
    dir: PathBuf,
}

impl Host {
    /// Creates the host's directory, with the cluster key of all hosts.
    fn new(home: &Background) -> Host {
        let ip = own_ip();
        let dir = home.cwd().join(ip.to_string());
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), "7".repeat(64)).unwrap();
        Host { ip, dir }
    }

    fn start(&self, options: &str) -> Foreground {
        let line = format!("redis-server --ip {} --requirepass secret {options}", self.ip);
        let arguments = Vec::from_iter(line.split_whitespace());
        Foreground::start(&mut command(store_program(), &self.dir, &arguments))
    }

    fn serve(&self, options: &str) -> Foreground {
        let running = self.start(options);
        running.wait_until_ready();
        running
    }

    fn store(&self, line: &str) -> Finished {
        finish(&mut command(store_program(), &self.dir, &Vec::from_iter(line.split_whitespace())))
    }

    fn connect(&self) -> Redis {
        let mut client = Redis::open((self.ip, 6379).into()).unwrap();
        client.expect(&[("AUTH secret", "+OK")]);
        client
    }

    fn await_voters(&self, count: usize) {
        eventually("the number of voters", PATIENCE, || {
            let out = self.store("status --json").out;
            let status: Value = out.parse().map_err(|_| out.clone())?;
            let servers = status["servers"].as_object().unwrap().values();
            (servers.filter(|it| it["vote"] == "voter").count() == count).ok_or(out)
        });
    }
}

/// Returns the option `--join` with these hosts.
fn join(hosts: &[&Host]) -> String {
    format!("--join {}", Vec::from_iter(hosts.iter().map(|it| it.ip.to_string())).join(","))
}
