//! Runs `store migrate --follow`.

use std::io::{Write, read_to_string};
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::Signal;

use super::cluster::{PATIENCE, TestCluster};
use super::process::{Said, command, is_stopped, signal, store_program};
use super::{Running, eventually};

/// A command that has caught up with its source. It is killed when this is dropped.
#[derive(Debug)]
pub struct Following {
    pub child: Running,
    pub said: Said,
}

impl Following {
    pub fn start(cluster: &TestCluster, from: &str) -> Following {
        Following::start_in(cluster.cwd(), &format!("--lb {} --from {from}", cluster.lb_client()))
    }

    /// Starts the command in `dir`, with these further options.
    pub fn start_in(dir: &Path, options: &str) -> Following {
        // The tests themselves may run under `nohup`.
        let words = ["--default-signal=HUP", store_program(), "migrate", "--follow"];
        let words = Vec::from_iter(words.into_iter().chain(options.split_whitespace()));
        let mut command = command("env", dir, &words);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = Running::start(&mut command);
        let following = Following { said: Said::by(&mut child), child };
        following.said.wait_for("In step");
        following
    }

    pub fn press_enter(&mut self) {
        self.child.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
    }

    /// Keeps the command stopped while `meanwhile` runs.
    pub fn frozen(&self, meanwhile: impl FnOnce()) {
        let pid = self.child.id();
        signal(pid, Signal::SIGSTOP);
        eventually("it stops", PATIENCE, || is_stopped(pid).ok_or_else(String::new));
        meanwhile();
        signal(pid, Signal::SIGCONT);
    }

    /// Waits for the exit status `code`. The remaining output must contain all `texts`.
    #[track_caller]
    pub fn ends(mut self, code: i32, texts: &[&str]) {
        let status = self.child.end();
        let said: String = std::iter::from_fn(|| self.said.next()).collect();
        let said = said + &read_to_string(self.child.stderr.take().unwrap()).unwrap();
        assert!(status.code() == Some(code) && texts.iter().all(|it| said.contains(it)), "{said}");
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        self.child.kill9();
        if let Some(Ok(complaints)) = self.child.stderr.take().map(read_to_string) {
            eprint!("{complaints}");
        }
    }
}
