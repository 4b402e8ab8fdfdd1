//! Runs a load balancer and servers as child processes of the test.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::memcached::Connection;
use super::places::{Places, beside_another, undisturbed};
use super::ports::free_port;
use super::process::{
    Finished, Process, client_program, command, is_stopped, run, signal, store_program,
};
use super::{eventually, settled, timeouts};

/// After this time, a wait counts as a hang. It is not a promise about speed.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The cluster; its processes and files are gone when it is dropped.
#[derive(Debug)]
pub struct TestCluster {
    // Dropped in this order: processes end before their folder goes.
    servers: Vec<Process>,
    lb: Option<Process>,
    dir: TempDir,
    lb_client: u16,
    lb_server: u16,
    expect: usize,
    _places: Places,
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

impl TestCluster {
    /// No process yet.
    pub fn empty(expect: usize) -> TestCluster {
        TestCluster::empty_at(beside_another(), expect)
    }

    fn empty_at(places: Places, expect: usize) -> TestCluster {
        TestCluster {
            _places: places,
            dir: TempDir::new().unwrap(),
            servers: Vec::new(),
            lb: None,
            lb_client: free_port(),
            lb_server: free_port(),
            expect,
        }
    }

    /// A load balancer and servers with a leader.
    pub fn start(servers: usize) -> TestCluster {
        TestCluster::start_with(servers, "")
    }

    /// [`Self::start`] with further options for the servers.
    pub fn start_with(servers: usize, options: &str) -> TestCluster {
        TestCluster::start_nodes(servers, "", options)
    }

    /// [`Self::start`] with further options for the load balancer, and for the servers.
    pub fn start_nodes(servers: usize, lb_options: &str, server_options: &str) -> TestCluster {
        TestCluster::empty(servers).serving(lb_options, server_options)
    }

    /// [`Self::start_with`], and no other test runs meanwhile.
    pub fn start_undisturbed(servers: usize, options: &str) -> TestCluster {
        TestCluster::empty_at(undisturbed(), servers).serving("", options)
    }

    /// Starts a load balancer and the expected servers.
    fn serving(mut self, lb_options: &str, options: &str) -> TestCluster {
        self.start_lb_with(lb_options);
        for number in 1..=self.expect {
            let ports = format!("--cport {} --sport {}", free_port(), free_port());
            self.start_server_with(&format!("srv-{number}"), &format!("{ports} {options}"));
        }
        eventually("a new cluster has a leader", PATIENCE, || {
            assert!(self.servers.iter_mut().all(|one| one.ended().is_none()), "a server has ended");
            self.leader()
        });
        self.wait_for_servers(self.expect);
        settled::wait(&self.addresses());
        self
    }

    /// The data folder.
    pub fn home(&self) -> PathBuf {
        self.dir.path().join("store-data")
    }

    /// Where commands run.
    pub fn cwd(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub fn lb_client(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.lb_client))
    }

    pub fn lb_pid(&self) -> u32 {
        self.lb.as_ref().expect("the load balancer runs").pid()
    }

    pub fn lb_server(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.lb_server))
    }

    /// Runs `store` in the cluster's folder.
    pub fn store(&self, line: &str) -> Finished {
        let words: Vec<_> = line.split_whitespace().collect();
        timeouts::until_answered(&mut command(store_program(), self.cwd(), &words))
    }

    /// Runs `client` against the load balancer.
    pub fn client(&self, line: &str) -> Finished {
        let port = self.lb_client.to_string();
        let mut args = vec!["--lbport", &port];
        args.extend(line.split_whitespace());
        run(client_program(), self.cwd(), &args)
    }

    pub fn start_lb(&mut self) {
        self.start_lb_with("");
    }

    /// [`Self::start_lb`] with further options.
    pub fn start_lb_with(&mut self, options: &str) {
        self.start_lb_as(&[], options);
    }

    /// [`Self::start_lb_with`] with a command before `store` that becomes it.
    pub fn start_lb_as(&mut self, prefix: &[String], options: &str) {
        let args = words(&format!(
            "addlb --foreground --announce --dir {} --cport {} --sport {} --expect {} {options}",
            self.home().display(),
            self.lb_client,
            self.lb_server,
            self.expect
        ));
        let log = self.home().join("lb-1/server.log");
        let mut lb = Process::start_as("lb-1", prefix, &args, &log);
        lb.wait_for("serving", |line| (line["kind"] == "load-balancer").then_some(()));
        self.lb = Some(lb);
    }

    /// A second load balancer, which is in no server's list unless it is
    /// named; its addresses for clients and servers, and its process.
    pub fn another_lb(&self, name: &str) -> (SocketAddr, SocketAddr, Process) {
        let client = free_port();
        let server = free_port();
        let args = words(&format!(
            "addlb --foreground --announce --dir {} --name {name} --cport {client} \
             --sport {server} --expect {}",
            self.home().display(),
            self.expect
        ));
        let mut lb = Process::start(name, &args, &self.home().join(name).join("server.log"));
        lb.wait_for("serving", |line| (line["kind"] == "load-balancer").then_some(()));
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        (local(client), local(server), lb)
    }

    pub fn stop_lb(&mut self) {
        let status = self.lb.take().expect("there is a load balancer").terminate();
        assert!(status.success(), "the load balancer ends with {status}");
    }

    pub fn kill_lb(&mut self) {
        self.lb.take().expect("there is a load balancer").kill9();
    }

    /// Starts a server and waits until it serves; the same for one that ran
    /// before, which finds its ports in its folder.
    pub fn start_server(&mut self, name: &str) {
        let known = self.home().join(name).join("settings.json").exists();
        let ports = match known {
            true => String::new(),
            false => format!("--cport {} --sport {}", free_port(), free_port()),
        };
        self.start_server_with(name, &ports);
    }

    /// [`Self::start_server`] with further options.
    pub fn start_server_with(&mut self, name: &str, options: &str) {
        self.start_server_as(&[], name, options);
    }

    /// [`Self::start_server_with`], with a command before `store` that becomes it.
    pub fn start_server_as(&mut self, prefix: &[String], name: &str, options: &str) {
        let args = words(&format!(
            "addsrv --foreground --announce --dir {} --name {name} {options}",
            self.home().display()
        ));
        let log = self.home().join(name).join("server.log");
        let mut server = Process::start_as(name, prefix, &args, &log);
        server.wait_for("serving", |line| progress(line, "serving").then_some(()));
        self.servers.retain(|server| server.name != name);
        self.servers.push(server);
    }

    pub fn server(&mut self, name: &str) -> &mut Process {
        self.servers.iter_mut().find(|server| server.name == name).expect("such a server runs")
    }

    pub fn running(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.name.clone()).collect()
    }

    pub fn kill9(&mut self, name: &str) {
        self.server(name).kill9();
        self.forget(name);
    }

    /// A server that has ended by itself.
    pub fn forget(&mut self, name: &str) {
        self.servers.retain(|server| server.name != name);
    }

    pub fn stop(&mut self, name: &str) {
        let status = self.server(name).terminate();
        assert!(status.success(), "{name} ends with {status}");
        self.forget(name);
    }

    /// Where clients reach a server, from what it recorded.
    pub fn client_address(&self, name: &str) -> SocketAddr {
        let text = std::fs::read_to_string(self.home().join(name).join("settings.json")).unwrap();
        let settings: Value = serde_json::from_str(&text).unwrap();
        settings["client"].as_str().unwrap().parse().unwrap()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|server| self.client_address(&server.name)).collect()
    }

    /// A connection to a server.
    pub fn connect(&self, name: &str) -> Connection {
        Connection::open(self.client_address(name)).unwrap()
    }

    /// The leader as the load balancer names it, if it is one that runs.
    pub fn leader(&self) -> Result<String, String> {
        let mut lb = Connection::open(self.lb_client()).map_err(|error| error.to_string())?;
        let stats = lb.stats().map_err(|error| error.to_string())?;
        let leader = stats.get("lb.leader").ok_or("it does not say who leads")?;
        let found = self.running().into_iter().find(|name| name == leader);
        found.ok_or_else(|| format!("{leader} does not run"))
    }

    /// Waits for a leader that stores something.
    pub fn wait_for_leader(&self, within: Duration) -> String {
        eventually("a leader that stores", within, || {
            let leader = self.leader()?;
            let mut connection =
                Connection::open(self.client_address(&leader)).map_err(|e| e.to_string())?;
            match connection.set("test-leader", &leader).map_err(|e| e.to_string())?.as_str() {
                "STORED" => Ok(leader),
                other => Err(format!("{leader}: {other}")),
            }
        })
    }

    /// The addresses of the leader, a follower and the load balancer.
    pub fn nodes(&self) -> [SocketAddr; 3] {
        let leader = self.wait_for_leader(PATIENCE);
        let follower = self.running().into_iter().find(|name| *name != leader).unwrap();
        [self.client_address(&leader), self.client_address(&follower), self.lb_client()]
    }

    /// Kills the leader, waits for the next one, and starts the server again.
    pub fn fail_over(&mut self) {
        let leader = self.wait_for_leader(PATIENCE);
        self.kill9(&leader);
        self.wait_for_leader(PATIENCE);
        self.start_server(&leader);
        self.wait_for_servers(self.servers.len());
    }

    /// Stops all servers but the leader by `SIGSTOP`, also if leadership moves meanwhile. Returns
    /// the leader, and the processes that stand still. It needs long election timeouts.
    pub fn freeze_followers(&mut self) -> (String, Vec<u32>) {
        eventually("only the leader runs", PATIENCE, || {
            let leader = self.leader()?;
            let others = self.servers.iter().filter(|server| server.name != leader);
            let others: Vec<_> = others.map(Process::pid).collect();
            others.iter().for_each(|pid| signal(*pid, Signal::SIGSTOP));
            eventually("the followers stand still", PATIENCE, || {
                others.iter().all(|pid| is_stopped(*pid)).ok_or_else(String::new)
            });
            if self.connect(&leader).stats().unwrap()["raft_role"] == "leader" {
                return Ok((leader, others));
            }
            others.iter().for_each(|pid| signal(*pid, Signal::SIGCONT));
            Err(format!("{leader} leads no more"))
        })
    }

    /// Waits until `count` servers are in rotation and one of them leads.
    pub fn wait_for_servers(&self, count: usize) -> String {
        eventually("all servers in rotation", PATIENCE, || {
            let mut lb = Connection::open(self.lb_client()).map_err(|error| error.to_string())?;
            let listed = lb.servers().map_err(|error| error.to_string())?;
            match listed.len() == count.min(model::limits::MAX_DISCOVERY_LINES) {
                true => Ok(()),
                false => Err(format!("{listed:?}")),
            }
        });
        self.wait_for_leader(PATIENCE)
    }

    /// Waits until the running servers are [`settled`], and their logs say so. A
    /// running server records up to a twentieth of a second later how far its log is committed, and
    /// the commands print only that part.
    pub fn wait_until_level(&self) {
        let commit = settled::wait(&self.addresses()).index;
        for name in self.running() {
            eventually("the log says how far it is committed", PATIENCE, || {
                let dir = self.home().join(&name);
                let last = format!("log {} --all --from {commit}", dir.display());
                match self.store(&last).expect(0).out {
                    printed if printed.is_empty() => Err(format!("{name} before {commit}")),
                    _ => Ok(()),
                }
            });
        }
    }

    /// Waits until the files of all servers print the same; returns the log
    /// and the keystore.
    pub fn same_files(&self, names: &[&str]) -> (String, String) {
        let print = |name: &str| {
            let dir = self.home().join(name);
            let print =
                |command: &str| self.store(&format!("{command} {}", dir.display())).expect(0).out;
            (print("log"), print("keystore"))
        };
        eventually("the same log and keystore on all servers", PATIENCE, || {
            let first = print(names[0]);
            for name in &names[1..] {
                let other = print(name);
                if other != first {
                    return Err(format!("{}: {first:?}\n{name}: {other:?}", names[0]));
                }
            }
            Ok(first)
        })
    }
}

/// Whether an announcement is this step of a server's start.
pub fn progress(line: &Value, step: &str) -> bool {
    line["kind"] == "server" && line["progress"]["step"] == step
}
