//! Runs `store up --foreground` and captures its output in a file.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use tempfile::NamedTempFile;

use super::background::Background;
use super::cluster::PATIENCE;
use super::eventually;
use super::process::{command, signal, store_program};
use super::running::Running;

/// Starts `store`, and waits until it serves. `IP` stands for the folder's address.
pub fn start(home: &Background, line: &str, variables: &[(&str, &str)]) -> Foreground {
    let line = line.replace("IP", &home.lb.ip().to_string());
    let mut store = command(store_program(), home.cwd(), &line.split(' ').collect::<Vec<_>>());
    let up = Foreground::start(store.envs(variables.iter().copied()));
    up.wait_until_ready();
    up
}

/// It is killed when this is dropped.
#[derive(Debug)]
pub struct Foreground {
    pub process: Running,
    output: NamedTempFile,
}

impl Foreground {
    pub fn start(command: &mut Command) -> Foreground {
        let output = NamedTempFile::new().unwrap();
        let file = || output.as_file().try_clone().unwrap();
        Foreground { process: Running::start(command.stdout(file()).stderr(file())), output }
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.output.path()).unwrap()).into_owned()
    }

    /// Waits until it has printed `text`.
    pub fn says(&self, text: &str) {
        eventually(text, PATIENCE, || self.output().find(text).ok_or_else(String::new));
    }

    pub fn wait_until_ready(&self) {
        self.says("Ready to accept connections");
    }

    /// Sends a signal, and expects an orderly end.
    pub fn stop(&mut self, by: Signal) {
        signal(self.process.id(), by);
        assert!(self.process.end().success());
    }
}

impl Drop for Foreground {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- in the foreground\n{}", self.output());
        }
    }
}
