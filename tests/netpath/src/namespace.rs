//! Creates Linux network namespaces, which act as separate hosts on one machine.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The prefix of all names. The process id and a number follow.
const PREFIX: &str = "store-test-";

/// Where the system keeps them.
const FOLDER: &str = "/run/netns";

/// A network namespace; gone when it is dropped.
#[derive(Debug)]
pub struct Namespace(String);

impl Namespace {
    /// Creates a namespace that has only its loopback device.
    ///
    /// # Errors
    /// Why there can be none: they take root and `ip`.
    pub fn create() -> Result<Namespace, String> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        if !nix::unistd::geteuid().is_root() {
            return Err("this is not root".to_owned());
        }
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        if number == 0 {
            clear_leftovers();
        }
        let name = format!("{PREFIX}{}-{number}", std::process::id());
        run(&["ip", "netns", "add", &name], "")?;
        let namespace = Namespace(name);
        namespace.ip("link set lo up")?;
        Ok(namespace)
    }

    /// Its name, for `ip`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Runs `ip` for it with these words.
    ///
    /// # Errors
    /// The message of `ip`.
    pub fn ip(&self, words: &str) -> Result<(), String> {
        let words: Vec<_> = ["ip", "-n", &self.0].into_iter().chain(words.split(' ')).collect();
        run(&words, "")
    }

    /// The words before a command that run it in this namespace.
    #[must_use]
    pub fn prefix(&self) -> Vec<String> {
        ["ip", "netns", "exec", &self.0].map(str::to_owned).to_vec()
    }

    /// The calling thread, and what it starts, is there from now on.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn enter(&self) -> std::io::Result<()> {
        let file = File::open(Path::new(FOLDER).join(&self.0))?;
        Ok(setns(file, CloneFlags::CLONE_NEWNET)?)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = run(&["ip", "netns", "del", &self.0], "");
    }
}

/// Runs a command with `input`.
///
/// # Errors
/// The message of the command.
pub fn run(words: &[&str], input: &str) -> Result<(), String> {
    let what = words.join(" ");
    let mut child = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("{what}: {error}"))?;
    let written = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().map_err(|error| format!("{what}: {error}"))?;
    match (output.status.success(), written) {
        (true, Some(Ok(()))) => Ok(()),
        _ => Err(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Ends and removes what tests have left that were killed themselves.
fn clear_leftovers() {
    let Ok(entries) = std::fs::read_dir(FOLDER) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        let Some(process) = rest.split('-').next() else { continue };
        if Path::new("/proc").join(process).exists() {
            continue;
        }
        let pids = Command::new("ip").args(["netns", "pids", &name]).output();
        let pids = pids.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        for pid in pids.unwrap_or_default().split_whitespace().filter_map(|pid| pid.parse().ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let _ = run(&["ip", "netns", "del", &name], "");
    }
}
