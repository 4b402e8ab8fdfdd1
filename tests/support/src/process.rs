//! Runs a single `store` process in the foreground as a child of the test.

use std::fs::File;
use std::io::{BufRead, BufReader, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::cluster::PATIENCE;
pub use super::suite::{client_program, store_program};
use super::{Running, eventually, timeouts};

/// A node; killed when dropped.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    log: PathBuf,
    child: Running,
    lines: Receiver<Value>,
}

impl Process {
    /// Starts `store` with `args`; what it says on standard error goes to `log`.
    pub fn start(name: &str, args: &[String], log: &Path) -> Process {
        Self::start_as(name, &[], args, log)
    }

    /// [`Self::start`] with a command before `store` that becomes it.
    pub fn start_as(name: &str, prefix: &[String], args: &[String], log: &Path) -> Process {
        let timeouts =
            if log.exists() { timeouts::of_restarted_node() } else { timeouts::of_new_node() };
        std::fs::create_dir_all(log.parent().unwrap()).unwrap();
        let stderr = File::options().append(true).create(true).open(log).unwrap();
        let store = [store_program().to_owned()];
        let mut words = prefix.iter().chain(&store).chain(args);
        let mut child = Running::start(
            Command::new(words.next().unwrap())
                .args(words)
                .envs(timeouts)
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(stderr),
        );
        let stdout = child.stdout.take().unwrap();
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                // `store run` speaks to people; only announcements are kept.
                let Ok(line) = serde_json::from_str(&line) else { continue };
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Process { name: name.to_owned(), log: log.to_owned(), child, lines }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The first announcement from now on that `wanted` takes.
    pub fn wait_for<T>(&mut self, what: &str, wanted: impl Fn(&Value) -> Option<T>) -> T {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    if let Some(found) = wanted(&line) {
                        return found;
                    }
                    assert_ne!(line["kind"], "failed", "{} waits for {what}: {line}", self.name);
                }
                Err(_) => panic!("{} did not get to: {what}\n{}", self.name, self.log_text()),
            }
        }
    }

    /// `kill -9`, and waits for the end.
    pub fn kill9(&mut self) {
        self.child.kill9();
    }

    /// SIGTERM, and waits for the end.
    pub fn terminate(&mut self) -> ExitStatus {
        signal(self.pid(), nix::sys::signal::Signal::SIGTERM);
        self.wait_end(PATIENCE)
    }

    /// Whether it has ended, and how.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits until it ends by itself.
    pub fn wait_end(&mut self, within: Duration) -> ExitStatus {
        let name = self.name.clone();
        eventually(&format!("{name} ends"), within, || {
            self.child.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
        })
    }

    pub fn log_text(&self) -> String {
        // Some tests put a pipe or a device there.
        let text = self.log.is_file().then(|| std::fs::read(&self.log).ok()).flatten();
        let text = text.unwrap_or_default();
        format!("---- {}\n{}", self.log.display(), String::from_utf8_lossy(&text))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill9();
        if std::thread::panicking() {
            eprintln!("{}", self.log_text());
        } else {
            assert_no_panic(&self.log_text());
        }
    }
}

/// A node that panics begins again, so a test would not notice a broken invariant. Only a thread
/// that the system refuses is a reason to panic.
pub fn assert_no_panic(log: &str) {
    let is_excused = |panic: &str| panic.lines().take(2).any(|line| line.contains("can't spawn"));
    assert!(log.split("panicked at ").skip(1).all(is_excused), "a node has panicked:\n{log}");
}

/// What a child prints, line by line. A test that waits for a line in vain fails. If it hung
/// instead, it would keep its place, and all tests behind it would wait, too.
#[derive(Debug)]
pub struct Said(Receiver<String>);

impl Said {
    /// Takes the standard output of `child`, which must be a pipe.
    pub fn by(child: &mut Child) -> Said {
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let (sender, said) = mpsc::channel();
        std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Said(said)
    }

    /// The next line that contains `text`.
    pub fn wait_for(&self, text: &str) -> String {
        let until = Instant::now() + PATIENCE;
        let mut others = Vec::new();
        loop {
            match self.0.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(text) => return line,
                Ok(line) => others.push(line),
                Err(why) => panic!("it has not said `{text}` ({why}), but {others:#?}"),
            }
        }
    }

    /// The next line. `None` if the child has closed its output.
    pub fn next(&self) -> Option<String> {
        let line = self.0.recv_timeout(PATIENCE);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "it neither ends nor says anything");
        line.ok()
    }
}

/// Sends a signal to a process of this test.
pub fn signal(pid: u32, signal: nix::sys::signal::Signal) {
    let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid as i32), signal);
}

/// Whether all threads of a process stand still. Some may go on for a moment after `SIGSTOP`.
pub fn is_stopped(pid: u32) -> bool {
    std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().all(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat"));
        stat.is_ok_and(|stat| stat.contains(") T "))
    })
}

/// Whether a process exists and has not ended (a zombie has).
pub fn is_alive(pid: u32) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    let mut fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    let state = fields.next();
    let threads = fields.nth(16);
    // The first thread may have ended while others still hold the sockets.
    state != Some("Z") || threads.is_some_and(|threads| !matches!(threads, "0" | "1"))
}

/// The memory of a process.
pub fn resident_kib(pid: u32) -> u64 {
    status_kib(pid, "VmRSS:")
}

/// The most memory that a process has had so far.
pub fn peak_resident_kib(pid: u32) -> u64 {
    status_kib(pid, "VmHWM:")
}

fn status_kib(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// A pipe that nobody reads. A child that another thread starts has a copy of the reading end until
/// it runs its program, so this waits until a write fails.
pub fn closed_pipe() -> PipeWriter {
    let (reader, mut writer) = std::io::pipe().unwrap();
    drop(reader);
    eventually("the pipe is closed", PATIENCE, || {
        writer.write_all(b"\n").err().ok_or_else(|| "it has a reader".to_owned())
    });
    writer
}

/// The load balancer of commands that know no other one. It does not exist. Without it, they would
/// ask at the default port, where another cluster may run.
const NOBODY: &str = "127.0.0.1:1";

/// A command in `dir`, as it would be called in a shell that finds `store` and `client`.
pub fn command(program: &str, dir: &Path, args: &[&str]) -> Command {
    let programs = Path::new(store_program()).parent().unwrap().to_owned();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::iter::once(programs).chain(std::env::split_paths(&path));
    let mut command = Command::new(program);
    if Path::new(program).ends_with("client") {
        command.args(timeouts::of_client_program(args));
    }
    command.args(args).current_dir(dir).stdin(Stdio::null());
    // The suggested commands depend on these variables.
    command.env_remove("CARGO").env("PATH", std::env::join_paths(path).unwrap());
    command.env("STORE_LB", NOBODY);
    command
}

/// Runs a command to its end.
pub fn run(program: &str, dir: &Path, args: &[&str]) -> Finished {
    finish_in_time(&mut command(program, dir, args))
}

/// Runs a command to its end. If it hangs, it is killed, and the test fails.
pub fn finish_in_time(command: &mut Command) -> Finished {
    let began = Instant::now();
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let pid = child.id();
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    // Some commands give up by themselves after a minute, and then say why.
    let Ok(output) = ended.recv_timeout(2 * PATIENCE) else {
        signal(pid, nix::sys::signal::Signal::SIGKILL);
        panic!("{command:?} hangs: {:?}", ended.recv_timeout(PATIENCE));
    };
    Finished::new(output.unwrap(), began.elapsed())
}

/// Runs a command that has streams of its own, or may take any time, such as a build.
pub fn finish(command: &mut Command) -> Finished {
    let began = Instant::now();
    // The suggestions of `up` depend on `CARGO`.
    let output = command.stdin(Stdio::null()).env_remove("CARGO").output().unwrap();
    Finished::new(output, began.elapsed())
}

/// The result of a command.
#[derive(Debug)]
pub struct Finished {
    pub code: i32,
    pub out: String,
    pub err: String,
    pub took: Duration,
}

impl Finished {
    fn new(output: Output, took: Duration) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Finished {
            code: output.status.code().unwrap_or(-1),
            out: text(output.stdout),
            err: text(output.stderr),
            took,
        }
    }

    /// Asserts the exit code.
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:#?}");
        self
    }

    /// Asserts what standard output says.
    pub fn says(self, text: &str) -> Self {
        assert!(self.out.contains(text), "no `{text}` in {self:#?}");
        self
    }

    /// Asserts what standard error says.
    pub fn complains(self, text: &str) -> Self {
        assert!(self.err.contains(text), "no `{text}` in {self:#?}");
        self
    }
}
