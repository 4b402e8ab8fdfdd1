//! A data directory whose nodes run as background processes. The nodes use the default ports on an
//! IP address of their own, so nothing else takes those ports while the nodes are down.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

use super::places::{Places, beside_another};
use super::preload::library;
use super::process::{
    Finished, assert_no_panic, client_program, command, finish, is_alive, run, signal,
    store_program,
};
use super::timeouts;

/// The folder. When it is dropped, everything that runs on it is ended.
#[derive(Debug)]
pub struct Background {
    dir: TempDir,
    /// Where its load balancer serves clients.
    pub lb: SocketAddr,
    _places: Places,
}

/// A loopback address that no other test uses.
pub fn own_ip() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // 127.0.x.x is left to others; each test program has 512 addresses of the rest.
    let number = std::process::id() % 16_000 * 512 + NEXT.fetch_add(1, Ordering::Relaxed) % 512;
    Ipv4Addr::from(Ipv4Addr::new(127, 1, 0, 0).to_bits() + number)
}

impl Background {
    #[expect(clippy::new_without_default, reason = "it waits for a place")]
    pub fn new() -> Background {
        Background::with(beside_another())
    }

    pub fn with(places: Places) -> Background {
        let lb = SocketAddr::from((own_ip(), 5002));
        Background { _places: places, dir: TempDir::new().unwrap(), lb }
    }

    pub fn cwd(&self) -> &Path {
        self.dir.path()
    }

    pub fn home(&self) -> PathBuf {
        self.dir.path().join("store-data")
    }

    /// Runs `store`; its data folder is the default one, in this folder.
    pub fn store(&self, line: &str) -> Finished {
        let mut store =
            command(store_program(), self.cwd(), &line.split_whitespace().collect::<Vec<_>>());
        if ["up", "addlb", "addsrv"].iter().any(|name| line.starts_with(name)) {
            store.envs(timeouts::of_new_node());
        }
        timeouts::until_answered(&mut store)
    }

    /// A cluster.
    pub fn up(&self, servers: usize) {
        self.store(&format!("up --servers {servers} --ip {}", self.lb.ip())).expect(0);
    }

    /// Runs `client` against the load balancer.
    pub fn client(&self, line: &str) -> Finished {
        let lb = self.lb.to_string();
        let mut args = vec!["--lb", &lb];
        args.extend(line.split_whitespace());
        run(client_program(), self.cwd(), &args)
    }

    /// Runs `store` as [`Self::store`] does, and kills it before its `step`-th call that
    /// others can see. `None`: it was killed.
    pub fn killed_at(&self, step: usize, line: &str) -> Option<Finished> {
        static LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| library("kill"));
        let mut command = Command::new(store_program());
        command.args(line.split_whitespace()).current_dir(self.cwd());
        command.env("LD_PRELOAD", &*LIBRARY).env("KILL_AT", step.to_string());
        let finished = finish(&mut command);
        // No exit code: a signal has ended it.
        (finished.code >= 0).then_some(finished)
    }

    /// Nodes that run on this folder, also those that do not hold theirs yet.
    pub fn processes(&self) -> Vec<u32> {
        let dir = format!("--dir={}", self.home().display());
        let pids = std::fs::read_dir("/proc").unwrap().flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let is_ours = |pid: &u32| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).any(|word| word == dir.as_bytes())
        };
        pids.filter(is_ours).collect()
    }

    /// Processes that hold a node's folder.
    pub fn pids(&self) -> Vec<u32> {
        let Ok(entries) = std::fs::read_dir(self.home()) else { return Vec::new() };
        let dirs = entries.filter_map(|entry| Some(entry.ok()?.path()));
        dirs.filter_map(|dir| base::os::folder_lock::holder(&dir)).collect()
    }
}

/// Processes that hold a folder in `dir`, or up to two levels below.
fn holders(dir: &Path) -> Vec<u32> {
    let folders = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let and_below = |path: PathBuf| [folders(&path), vec![path]].concat();
    let all = folders(dir).into_iter().flat_map(and_below).flat_map(and_below);
    let all: std::collections::BTreeSet<_> = all.collect();
    all.into_iter().filter_map(|dir| base::os::folder_lock::holder(&dir)).collect()
}

/// The parent of a node, if that was started in `dir`. Such a process supervises the node.
fn supervisor_of(node: u32, dir: &Path) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{node}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
    let cwd = std::fs::read_link(format!("/proc/{parent}/cwd")).ok()?;
    cwd.starts_with(dir).then_some(parent)
}

impl Drop for Background {
    fn drop(&mut self) {
        let nodes = holders(self.cwd());
        // Kill a supervisor first, or it would restart its nodes.
        let mut pids =
            Vec::from_iter(nodes.iter().filter_map(|pid| supervisor_of(*pid, self.cwd())));
        pids.extend(nodes);
        let mut logs = String::new();
        for name in std::fs::read_dir(self.home()).into_iter().flatten().flatten() {
            let log = name.path().join("server.log");
            // Some tests put a pipe or a device there.
            let text = log.is_file().then(|| std::fs::read_to_string(&log).ok()).flatten();
            logs += &format!("---- {}\n{}\n", log.display(), text.unwrap_or_default());
        }
        for pid in pids {
            signal(pid, nix::sys::signal::Signal::SIGKILL);
            while is_alive(pid) {
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        }
        match std::thread::panicking() {
            true => eprint!("{logs}"),
            false => assert_no_panic(&logs),
        }
    }
}
