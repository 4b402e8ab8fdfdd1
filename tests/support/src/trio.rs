//! Runs a fixed cluster, usually of three servers, for tests that kill servers often. A fixed
//! cluster does not depend on a load balancer to detect the failures.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use tempfile::TempDir;

use super::cluster::PATIENCE;
use super::errors::Errors;
use super::memcached::Connection;
use super::network::{Network, Place};
use super::places::{Places, beside_another};
use super::ports::free_port;
use super::process::{Process, run, store_program};
use super::small_disk::SmallDisk;
use super::{eventually, settled};

/// How many they usually are.
pub const SERVERS: usize = 3;

/// The usual cluster.
pub type Trio = Fixed<SERVERS>;

/// The servers; gone when it is dropped, with their files.
#[derive(Debug)]
pub struct Fixed<const N: usize> {
    // Dropped in this order: processes end before their folder goes.
    servers: [Option<Process>; N],
    clients: [SocketAddr; N],
    /// The words before the command of each server.
    prefixes: [Vec<String>; N],
    disk: Option<SmallDisk>,
    errors: Option<Errors>,
    options: &'static str,
    dir: TempDir,
    _places: Places,
}

impl<const N: usize> Fixed<N> {
    /// Starts all of them and waits for a leader.
    pub fn start() -> Self {
        Self::start_with("")
    }

    /// [`Self::start`] with options for the servers.
    pub fn start_with(options: &'static str) -> Self {
        Self::start_on(TempDir::new().unwrap(), None, None, options)
    }

    /// All of them on one small disk; `None` where there can be none.
    pub fn start_on_small_disk(mebibytes: u32) -> Option<Self> {
        let dir = TempDir::new().unwrap();
        let disk = SmallDisk::mount(&dir.path().join("disk"), mebibytes)?;
        Some(Self::start_on(dir, Some(disk), None, ""))
    }

    /// All of them under a library that makes calls of the file system fail.
    pub fn start_with_errors(options: &'static str) -> Self {
        Self::start_on(TempDir::new().unwrap(), None, Some(Errors::build()), options)
    }

    fn start_on(
        dir: TempDir,
        disk: Option<SmallDisk>,
        errors: Option<Errors>,
        options: &'static str,
    ) -> Self {
        let mut prefix = disk.as_ref().map_or(&[][..], SmallDisk::prefix).to_vec();
        prefix.extend(errors.iter().flat_map(Errors::prefix));
        let local = || SocketAddr::from(([127, 0, 0, 1], free_port()));
        let sites = [0; N].map(|_| (prefix.clone(), local(), local()));
        Self::start_at(sites, dir, disk, errors, options)
    }

    /// Each in its place of a network; `peers` are the addresses at which they are for
    /// each other.
    pub fn start_in(network: &Network, peers: [Ipv4Addr; N], options: &'static str) -> Self {
        let site = |number: usize| {
            let Place { ip, prefix } = network.places()[number].clone();
            let peer = SocketAddr::from((peers[number], free_port()));
            (prefix, SocketAddr::from((ip, free_port())), peer)
        };
        Self::start_at(std::array::from_fn(site), TempDir::new().unwrap(), None, None, options)
    }

    /// `sites`: what stands before their commands, addresses for clients and peers.
    fn start_at(
        sites: [(Vec<String>, SocketAddr, SocketAddr); N],
        dir: TempDir,
        disk: Option<SmallDisk>,
        errors: Option<Errors>,
        options: &'static str,
    ) -> Self {
        let peers = sites.each_ref().map(|(_, _, peer)| *peer);
        let mut fixed = Self {
            _places: beside_another(),
            servers: [const { None }; N],
            clients: sites.each_ref().map(|(_, client, _)| *client),
            prefixes: sites.map(|(prefix, _, _)| prefix),
            disk,
            errors,
            options,
            dir,
        };
        let member = |(number, client): (usize, &SocketAddr)| {
            let peer = peers[number];
            format!(r#"{{"mypid": {}, "url": "{peer}", "client": "{client}"}}"#, number + 1)
        };
        let members: Vec<_> = fixed.clients.iter().enumerate().map(member).collect();
        let config =
            format!(r#"{{"object": {{"total": {N}, "Servers": [{}]}}}}"#, members.join(","));
        std::fs::write(fixed.dir.path().join("config.json"), config).unwrap();
        for number in 0..N {
            fixed.start_server(number);
        }
        fixed.wait_for_service();
        fixed
    }

    /// Where clients reach them.
    pub fn addresses(&self) -> [SocketAddr; N] {
        self.clients
    }

    /// Starts a server, again if it ran before; does not wait.
    pub fn start_server(&mut self, number: usize) {
        let path = |name: &str| self.dir.path().join(name).display().to_string();
        let folder = self.folder(number);
        let mut args = vec![
            "run".to_owned(),
            (number + 1).to_string(),
            path("config.json"),
            folder.join("log-file").display().to_string(),
            folder.join("keystore-file").display().to_string(),
            "--folder".to_owned(),
            folder.display().to_string(),
        ];
        args.extend(self.options.split_whitespace().map(str::to_owned));
        let name = format!("srv-{}", number + 1);
        let prefix = &self.prefixes[number];
        let log = self.dir.path().join(format!("{name}.log"));
        self.servers[number] = Some(Process::start_as(&name, prefix, &args, &log));
    }

    /// `kill -9` for those that run among these, at once.
    pub fn kill9(&mut self, numbers: &[usize]) {
        for &number in numbers {
            if let Some(server) = &self.servers[number] {
                super::process::signal(server.pid(), nix::sys::signal::Signal::SIGKILL);
            }
        }
        for &number in numbers {
            if let Some(mut server) = self.servers[number].take() {
                server.kill9();
            }
        }
    }

    /// Waits until a server ends by itself, as one that failed; gives its log.
    pub fn wait_end(&mut self, number: usize) -> String {
        let mut server = self.servers[number].take().expect("it runs");
        let status = server.wait_end(PATIENCE);
        assert!(!status.success(), "it ends with {status}");
        server.log_text()
    }

    /// Where a server keeps its files.
    pub fn folder(&self, number: usize) -> PathBuf {
        let above = if self.disk.is_some() { "disk" } else { "" };
        self.dir.path().join(above).join(format!("srv-{}", number + 1))
    }

    /// The disk that they are on.
    pub fn disk(&self) -> &SmallDisk {
        self.disk.as_ref().expect("a cluster on a small disk")
    }

    /// Controls the failing calls.
    pub fn errors(&self) -> &Errors {
        self.errors.as_ref().expect("a cluster under the library")
    }

    /// The process of a server, if it has not ended.
    pub fn pid(&mut self, number: usize) -> Option<u32> {
        let server = self.servers[number].as_mut()?;
        server.ended().is_none().then(|| server.pid())
    }

    /// The log of a server.
    pub fn log_text(&self, number: usize) -> String {
        self.servers[number].as_ref().expect("it runs").log_text()
    }

    /// Waits until each of them stores something.
    pub fn wait_for_service(&mut self) {
        for address in self.clients {
            eventually("a server stores", PATIENCE, || {
                let mut connection = Connection::open(address).map_err(|e| e.to_string())?;
                match connection.set("service", "x").map_err(|e| e.to_string())?.as_str() {
                    "STORED" => Ok(()),
                    other => Err(other.to_owned()),
                }
            });
        }
    }

    /// Waits until they are [`settled`]; gives the number of items.
    pub fn wait_until_level(&self) -> u64 {
        settled::wait(&self.clients).items
    }

    /// Stops all, and asserts that their keystores print the same.
    pub fn stop(mut self) -> String {
        for server in self.servers.iter_mut().flatten() {
            assert!(server.terminate().success());
        }
        let print = |number: usize| {
            let folder = self.folder(number).display().to_string();
            let prefix = self.disk.as_ref().map_or(&[][..], SmallDisk::prefix);
            let words = [store_program(), "keystore", &folder];
            let words: Vec<_> = prefix.iter().map(String::as_str).chain(words).collect();
            run(words[0], self.dir.path(), &words[1..]).expect(0).out
        };
        let first = print(0);
        for number in 1..N {
            assert!(print(number) == first, "the keystores of srv-1 and srv-{} differ", number + 1);
        }
        first
    }
}
