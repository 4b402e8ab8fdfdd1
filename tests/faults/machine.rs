//! Tests nodes on a machine with limited resources. Output that nobody reads must not block
//! anything, not even the restart after a panic. A file size limit must not terminate a node, and
//! clients must not use up the file descriptors that it needs. A log file that was moved away is
//! created again.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Stdio};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::errors::{Call, Errors, Fault};
use support::memcached::Connection;
use support::ports::{free_pair, free_port};
use support::process::{finish, signal, store_program};
use support::{Running, eventually};

/// What a new thread gets where there are too many.
const EAGAIN: i32 = 11;

/// A server that is a cluster by itself.
struct Single {
    // It ends before its folder goes.
    child: Option<Running>,
    home: Background,
    client_port: u16,
}

impl Single {
    fn new() -> Single {
        let home = Background::new();
        let (port, client_port) = free_pair();
        let config = format!("{{\"Ser\": {{\"1\": \"127.0.0.1:{port}\"}}}}");
        fs::write(home.cwd().join("config.json"), config).unwrap();
        Single { home, client_port, child: None }
    }

    /// The command that starts the node.
    fn command(&self) -> Command {
        self.command_within("-n 1024")
    }

    /// The same for a process with a limit of the system, in the words of `ulimit`.
    fn command_within(&self, limit: &str) -> Command {
        let script = format!("ulimit {limit}; exec \"$@\"");
        let mut command = Command::new("sh");
        command.args([
            "-c",
            &script,
            "sh",
            store_program(),
            "run",
            "1",
            "config.json",
            "log",
            "keys",
        ]);
        command.args(["--checkpoint-after", "64k"]).current_dir(self.home.cwd());
        command.stdout(Stdio::null());
        command
    }

    fn start(&mut self, mut command: Command) {
        self.child = Some(Running::start(&mut command));
        eventually("it serves", PATIENCE, || {
            match self.connect().ask("set hello 0 0 1\r\n1\r\n") {
                Ok(answer) if answer == "STORED" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    fn connect(&self) -> Connection {
        let address = ([127, 0, 0, 1], self.client_port).into();
        eventually("it takes clients", PATIENCE, || {
            Connection::open(address).map_err(|error| error.to_string())
        })
    }

    fn stop(&mut self) {
        let mut child = self.child.take().expect("it was started");
        signal(child.id(), Signal::SIGTERM);
        let status = child.end();
        assert!(status.success(), "{status}");
    }
}

/// A pipe that takes no more, as long as nobody reads it.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, writer) = io::pipe().unwrap();
    let flags = |flags| fcntl(writer.as_fd(), FcntlArg::F_SETFL(flags)).unwrap();
    flags(OFlag::O_NONBLOCK);
    let full = loop {
        if let Err(error) = (&writer).write(b"x") {
            break error;
        }
    };
    assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
    flags(OFlag::empty());
    (reader, writer)
}

#[test]
fn blocked_log_output_does_not_block_the_node() {
    let (reader, writer) = full_pipe();
    let mut single = Single::new();
    let mut command = single.command();
    command.stdout(writer.try_clone().unwrap()).stderr(writer.try_clone().unwrap());
    let mut second = single.command();
    second.stderr(writer);
    single.start(command);
    let mut client = single.connect();
    for number in 0..100 {
        assert_eq!(client.set(&format!("key-{number}"), "x").unwrap(), "STORED");
    }
    // Another process may not use the folder. It cannot say so, and ends.
    let mut second = Running::start(&mut second);
    let status = second.end();
    assert_eq!(status.code(), Some(1));
    single.stop();
    drop(reader);
}

#[test]
fn blocked_log_output_does_not_prevent_elections() {
    let (reader, writer) = full_pipe();
    let pipe = format!("/proc/{}/fd/{}", std::process::id(), writer.as_raw_fd());
    let unread = ["sh", "-c", "exec \"$@\" 2>\"$0\"", &pipe].map(str::to_owned);
    let mut cluster = TestCluster::empty(3);
    cluster.start_lb_as(&unread, "");
    for number in 1..=3 {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_as(&unread, &format!("srv-{number}"), &ports);
    }
    let leader = cluster.wait_for_servers(3);
    cluster.client("set hello world").expect(0);
    cluster.kill9(&leader);
    assert_ne!(cluster.wait_for_leader(PATIENCE), leader);
    cluster.client("get hello").expect(0).says("world");
    drop(reader);
}

#[test]
fn blocked_log_output_does_not_prevent_a_restart_after_a_panic() {
    let (reader, writer) = full_pipe();
    let mut single = Single::new();
    let errors = Errors::build();
    let mut command = single.command();
    let words = errors.prefix();
    command.stderr(writer).envs(words.iter().filter_map(|word| word.split_once('=')));
    single.start(command);
    let mut client = single.connect();
    // The first checkpoint needs a thread: the runtime panics without one.
    errors.fail(&Fault { calls: &[Call::Thread], errno: EAGAIN, times: Some(1), path: "" });
    let value = "x".repeat(10_000);
    while errors.hits() == 0 {
        let _ = client.set("key", &value);
    }
    eventually("it serves again", PATIENCE, || match single.connect().ask("get hello\r\n") {
        Ok(answer) if answer.starts_with("VALUE hello") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    single.stop();
    drop(reader);
}

#[test]
fn clients_cannot_exhaust_file_descriptors() {
    let mut single = Single::new();
    let mut command = single.command_within("-n 192");
    let log = fs::File::create(single.home.cwd().join("server.log")).unwrap();
    command.stderr(log);
    single.start(command);
    let mut served = Vec::new();
    let refusal = loop {
        let mut client = single.connect();
        match client.ask("version\r\n") {
            Ok(answer) if answer.starts_with("VERSION") => served.push(client),
            other => break other,
        }
        assert!(served.len() <= 64, "more than there are files for");
    };
    // It may be closed before it reads why.
    if let Ok(text) = refusal {
        assert!(text.contains("Too many open connections"), "{text}");
    }
    assert!(served.len() >= 50, "only {} are served", served.len());
    // New segments and checkpoints all the time.
    let value = "x".repeat(10_000);
    for number in 0..300 {
        let client = &mut served[number % 50];
        assert_eq!(client.set(&format!("key-{number}"), &value).unwrap(), "STORED");
    }
    let log = fs::read_to_string(single.home.cwd().join("server.log")).unwrap();
    assert!(log.contains("fewer clients are served"), "{log}");
    drop(served);
    single.stop();
}

#[test]
fn file_size_limit_does_not_terminate_the_node() {
    let mut single = Single::new();
    let mut command = single.command_within("-f 4096");
    command.stderr(Stdio::null());
    single.start(command);
    let mut client = single.connect();
    let value = "x".repeat(500_000);
    while client.set("key", &value).unwrap() == "STORED" {}
    // The outcome of that write is unknown. The next ones are refused.
    let refused = client.set("key", "x").unwrap();
    assert_eq!(refused, "SERVER_ERROR log cannot be written, not executed");
    assert_eq!(client.get("hello").unwrap().as_deref(), Some("1"));
    single.stop();
}

#[test]
fn unusable_environment_is_reported_at_startup() {
    let single = Single::new();
    finish(&mut single.command_within("-n 64")).expect(2).complains("ulimit -n");
    finish(single.command().env("STORE_LOG", "loud")).expect(2).complains("STORE_LOG=loud");
}

#[test]
fn sighup_recreates_a_moved_log_file() {
    let home = Background::new();
    home.up(1);
    let folder = home.home().join("srv-1");
    let pid = base::os::folder_lock::holder(&folder).expect("it runs");
    fs::rename(folder.join("server.log"), folder.join("moved.log")).unwrap();
    signal(pid, Signal::SIGHUP);
    eventually("a new log", PATIENCE, || {
        fs::metadata(folder.join("server.log")).map_err(|error| error.to_string())
    });
    home.store("down").expect(0);
    let log = fs::read_to_string(folder.join("server.log")).unwrap();
    assert!(log.contains("stopped"), "{log}");
}

#[test]
fn log_file_is_rotated_at_its_size_limit() {
    const MOST_BYTES: u64 = 16 << 20;
    let home = Background::new();
    home.up(1);
    home.store("down").expect(0);
    let log = home.home().join("srv-1/server.log");
    fs::File::options().write(true).open(&log).unwrap().set_len(MOST_BYTES).unwrap();
    home.store("up").expect(0);
    home.store("down").expect(0);
    assert!(fs::metadata(log.with_extension("log.1")).unwrap().len() >= MOST_BYTES);
    let new = fs::read_to_string(log).unwrap();
    assert!(new.len() < 1 << 20 && new.contains("stopped"), "{new}");
}

/// The kernel stops a process for a moment whenever that table grows.
#[test]
fn descriptor_table_is_preallocated_at_startup() {
    let mut single = Single::new();
    single.start(single.command());
    let pid = single.child.as_ref().unwrap().id();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
    assert_eq!(size.trim(), "1024");
}
