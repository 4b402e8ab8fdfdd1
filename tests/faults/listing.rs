//! Tests that `client load`, `dump` and `list` finish while leaders stop and die, and fail instead
//! of hanging if the whole cluster is lost.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};

use nix::sys::signal::Signal;
use support::Running;
use support::cluster::{PATIENCE, TestCluster};
use support::process::{client_program, command, signal};

/// Several pages, and more than a command and its sockets hold.
const ITEMS: usize = 20_000;

fn key(n: usize) -> String {
    format!("k{n:039}")
}

fn line(n: usize) -> String {
    format!("{{\"key\":\"{}\",\"value\":\"{n}\"}}", key(n))
}

fn client(cluster: &TestCluster, words: &[&str]) -> Command {
    let lb = cluster.lb_client().to_string();
    let mut client = command(client_program(), cluster.cwd(), &[&["--lb", &lb], words].concat());
    client.stdout(Stdio::piped()).stderr(Stdio::piped());
    client
}

/// The exit code and the messages.
fn outcome(mut client: Running) -> (Option<i32>, String) {
    (client.end().code(), std::io::read_to_string(client.stderr.take().unwrap()).unwrap())
}

/// The lines that a command prints, and its end. `fault` happens after the first line, while the
/// command waits for its reader.
fn printed(mut command: Command, fault: impl FnOnce()) -> (Vec<String>, (Option<i32>, String)) {
    let mut running = Running::start(&mut command);
    let mut output = BufReader::new(running.stdout.take().unwrap()).lines().map_while(Result::ok);
    let (sender, receiver) = mpsc::sync_channel(100);
    std::thread::spawn(move || output.try_for_each(|line| sender.send(line)));
    let next = || match receiver.recv_timeout(PATIENCE) {
        Err(RecvTimeoutError::Timeout) => panic!("it hangs"),
        line => line.ok(),
    };
    let mut lines = Vec::from_iter(next());
    fault();
    lines.extend(std::iter::from_fn(next));
    (lines, outcome(running))
}

#[test]
fn long_commands_finish_across_failovers_and_never_hang() {
    let mut cluster = TestCluster::start(3);
    let done = (Some(0), String::new());

    let leader = cluster.wait_for_leader(PATIENCE);
    let mut load = client(&cluster, &["load", "-"]);
    let mut load = Running::start(load.stdin(Stdio::piped()));
    let mut input = load.stdin.take().unwrap();
    for n in 0..ITEMS {
        if n == ITEMS / 2 {
            cluster.kill9(&leader);
        }
        input.write_all((line(n) + "\n").as_bytes()).unwrap();
    }
    drop(input);
    assert_eq!(outcome(load), done);
    cluster.start_server(&leader);

    // A leader that stands still closes no connection.
    let leader = cluster.wait_for_servers(3);
    let pid = cluster.server(&leader).pid();
    let dump = client(&cluster, &["dump", "--prefix", "k"]);
    let (mut lines, end) = printed(dump, || signal(pid, Signal::SIGSTOP));
    signal(pid, Signal::SIGCONT);
    assert_eq!(end, done);
    lines.sort_unstable();
    assert!(lines.iter().cloned().eq((0..ITEMS).map(line)), "{} lines", lines.len());

    let leader = cluster.wait_for_servers(3);
    let list = client(&cluster, &["list", "k", "--timeout=60s"]);
    let (lines, end) = printed(list, || cluster.kill9(&leader));
    assert_eq!(end, done);
    assert!(lines.iter().cloned().eq((0..ITEMS).map(key)), "{} lines", lines.len());

    let mut dump = client(&cluster, &["dump"]);
    let full = File::options().write(true).open("/dev/full").unwrap();
    let (code, said) = outcome(Running::start(dump.stdout(full)));
    assert!(code == Some(2) && said.contains("No space left"), "{code:?} {said}");

    let dump = client(&cluster, &["dump", "--timeout=5s"]);
    let lose_all = || cluster.running().iter().for_each(|name| cluster.kill9(name));
    let (lines, (code, said)) = printed(dump, lose_all);
    let incomplete = format!("The dump is incomplete: it ends after {} items", lines.len());
    assert!(code == Some(3) && said.contains(&incomplete), "{code:?} {said}");
}

#[test]
fn load_survives_a_stall_that_times_out_other_commands() {
    let mut cluster = TestCluster::start(1);
    let server = cluster.server("srv-1").pid();
    let mut load = Running::start(client(&cluster, &["load", "-"]).stdin(Stdio::piped()));
    let mut input = load.stdin.take().unwrap();
    (0..ITEMS).for_each(|n| writeln!(input, "{}", line(n)).unwrap());
    signal(server, Signal::SIGSTOP);
    drop(input);
    for _ in 0..2 {
        let get = Running::start(&mut client(&cluster, &["get", "k"]));
        assert_eq!(outcome(get).0, Some(3));
    }
    signal(server, Signal::SIGCONT);
    assert_eq!(outcome(load), (Some(0), String::new()));
}
