//! Manages one host's program and process, and captures the output.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use nix::sys::signal::Signal;
use support::cluster::PATIENCE;
use support::network::Place;
use support::process::{command, is_stopped, signal, store_program};
use support::{Running, eventually};

use super::volume::Volume;

pub(super) struct Host {
    pub(super) label: char,
    pub(super) ip: Ipv4Addr,
    /// The role that the operator intends for it.
    pub(super) is_voter: bool,
    /// Whether its process has a reason to end: a signal, or outdated data.
    pub(super) may_end: bool,
    /// The command of its last start.
    pub(super) line: String,
    // The process ends before its volume does.
    process: Option<Running>,
    /// The commands and processes of the further shards that this machine runs, by their numbers.
    further_shards: BTreeMap<u16, (String, Option<Running>)>,
    pub(super) volume: Volume,
    namespace: Vec<String>,
    programs: PathBuf,
    output: PathBuf,
    /// The length of the output at the last start.
    earlier_bytes: usize,
}

impl Host {
    pub(super) fn new(root: &Path, label: char, place: &Place, volume_mib: u32) -> Host {
        let host = Host {
            label,
            ip: place.ip,
            is_voter: false,
            may_end: false,
            line: String::new(),
            process: None,
            further_shards: BTreeMap::new(),
            volume: Volume::mount(root, label, volume_mib),
            namespace: place.prefix.clone(),
            programs: root.join(format!("bin-{label}")),
            output: root.join(format!("{label}.out")),
            earlier_bytes: 0,
        };
        fs::create_dir(&host.programs).unwrap();
        host.install(store_program());
        host
    }

    /// Replaces the file of `store`, as a package manager does.
    pub(super) fn install(&self, program: &str) {
        let path = self.programs.join("store");
        let _ = fs::remove_file(&path);
        // If this process wrote the copy, a child of another thread could inherit it and keep it busy.
        let line = format!("ln '{program}' store 2>/dev/null || cp '{program}' store");
        super::volume::shell(&self.programs, &line);
    }

    /// A command line as its shell runs it.
    pub(super) fn command(&self, line: &str) -> Command {
        let line = format!("PATH='{}':$PATH; exec {line}", self.programs.display());
        let prefix = [self.namespace.clone(), self.volume.prefix()].concat();
        let words = Vec::from_iter(prefix.iter().map(String::as_str).chain(["sh", "-c", &line]));
        let mut command = command(words[0], &self.volume.path, &words[1..]);
        command.env_remove("STORE_LB");
        command
    }

    pub(super) fn start(&mut self, line: String) {
        assert!(!self.runs(), "{} runs already", self.label);
        let file = File::options().append(true).create(true).open(&self.output).unwrap();
        self.earlier_bytes = file.metadata().unwrap().len() as usize;
        let mut command = self.command(&line);
        self.process = Some(Running::start(command.stdout(file.try_clone().unwrap()).stderr(file)));
        self.may_end = false;
        self.line = line;
        self.start_further_shards();
    }

    /// Runs a host of a further shard on this machine, now and after each restart.
    pub(super) fn add_shard(&mut self, number: u16, line: String) {
        self.further_shards.insert(number, (line, None));
        self.start_further_shards();
    }

    fn start_further_shards(&mut self) {
        let mut shards = std::mem::take(&mut self.further_shards);
        for (number, (line, process)) in &mut shards {
            process.get_or_insert_with(|| {
                let path = self.output.with_extension(format!("shard-{number}.out"));
                let file = File::options().append(true).create(true).open(path).unwrap();
                Running::start(self.command(line).stdout(file.try_clone().unwrap()).stderr(file))
            });
        }
        self.further_shards = shards;
    }

    /// Kills this machine's host of a further shard, and returns its command if there was one.
    pub(super) fn stop_shard(&mut self, number: u16) -> Option<String> {
        self.further_shards.remove(&number).map(|(line, _)| line)
    }

    pub(super) fn runs(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.as_ref().expect("a running host").id()
    }

    pub(super) fn freeze(&self) {
        signal(self.pid(), Signal::SIGSTOP);
        eventually("it is frozen", PATIENCE, || is_stopped(self.pid()).ok_or_else(String::new));
    }

    pub(super) fn thaw(&self) {
        signal(self.pid(), Signal::SIGCONT);
    }

    /// Kills all its processes, also nodes that have got their own.
    pub(super) fn kill(&mut self) {
        self.process = None;
        self.further_shards.values_mut().for_each(|(_, process)| *process = None);
        let name = self.namespace.last().unwrap();
        let listed = Command::new("ip").args(["netns", "pids", name]).output().unwrap();
        for pid in String::from_utf8_lossy(&listed.stdout).lines() {
            signal(pid.parse().unwrap(), Signal::SIGKILL);
        }
    }

    /// The status of a process that has ended since the last call.
    pub(super) fn reap(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().unwrap()?;
        self.process = None;
        Some(status)
    }

    /// What it has printed since its last start.
    pub(super) fn output(&self) -> String {
        let all = fs::read(&self.output).unwrap_or_default();
        String::from_utf8_lossy(&all[self.earlier_bytes..]).into_owned()
    }

    pub(super) fn last_lines(&self) -> String {
        let output = self.output();
        let lines = Vec::from_iter(output.lines());
        lines[lines.len().saturating_sub(4)..].join("\n")
    }

    pub(super) fn server(&self) -> String {
        self.volume.node("srv-").unwrap_or_default()
    }

    pub(super) fn load_balancer(&self) -> String {
        self.volume.node("lb-").unwrap_or_default()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}
