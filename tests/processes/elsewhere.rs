//! Tests the commands in unsuitable environments: a missing directory, a port that belongs to
//! another service, a closed output pipe, or another cluster on the machine. Also checks that
//! `client bench` cleans up its keys.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::process::{
    client_program, closed_pipe, command, finish_in_time, run, signal, store_program,
};
use support::timeouts::until_answered;
use support::{Running, eventually};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The names of all commands, as the help lists them.
fn commands(program: &str) -> Vec<String> {
    let help = run(program, Path::new("/"), &["--help"]).expect(0).out;
    let list = help.split("Usage:").nth(1).unwrap().split("\nOptions:").next().unwrap();
    let names = list.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    let names = names.filter_map(|line| line.split_whitespace().next().map(str::to_owned));
    names.filter(|name| name != "help" && name != "redis-server").collect()
}

#[test]
fn missing_directory_is_an_error_and_is_not_created() {
    let home = Background::new();
    std::fs::write(home.cwd().join("file"), "").unwrap();
    let lines = [
        ("status --dir nowhere", 2, "is not a directory"),
        ("status --dir nowhere --lb 127.0.0.1:1", 2, "is not a directory"),
        ("doctor --dir nowhere", 2, "is not a directory"),
        ("stop srv-1 --dir nowhere", 2, "nowhere"),
        ("start srv-1 --dir nowhere", 2, "nowhere"),
        ("restart --all --dir nowhere", 2, "nowhere"),
        ("down --dir nowhere", 2, "there is no directory"),
        ("removesrv srv-1 --dir nowhere", 2, "nowhere"),
        ("removelb lb-1 --dir nowhere", 2, "nowhere"),
        ("config set keep 3 --dir nowhere", 2, "is not a directory"),
        ("user list --dir nowhere", 2, "is not a directory"),
        ("transfer --dir nowhere", 2, "nowhere"),
        ("switchover srv-1 --dir nowhere", 2, "nowhere"),
        ("reset-time --dir nowhere", 2, "is not a directory"),
        ("clear-rivals --dir nowhere", 2, "is not a directory"),
        ("shards form --dir nowhere", 2, "nowhere"),
        ("shards form --lb 127.0.0.1:1", 2, "List one host of each shard"),
        ("backup a.backup --dir nowhere", 2, "is not a directory"),
        ("migrate --from 127.0.0.1:1 --dir nowhere", 2, "is not a directory"),
        ("log nowhere", 2, "is not a directory"),
        ("keystore nowhere", 2, "is not a directory"),
        ("verify nowhere", 2, "does not exist"),
        ("recover nowhere", 2, "is not a directory"),
        ("restore nowhere", 2, "nowhere"),
        ("run 1 nowhere log keys", 2, "nowhere"),
        // These make theirs, where one can be.
        ("up --dir file/nowhere", 2, "cannot create the directory"),
        ("addlb --dir file/nowhere", 2, "cannot create the directory"),
        ("addsrv --dir file/nowhere", 2, "cannot create the directory"),
        // It is there, and has nothing to do with any cluster.
        ("status --dir .", 2, "holds neither a node nor a cluster key"),
    ];
    for (line, code, text) in lines {
        let finished = home.store(line).expect(code).complains(text);
        assert!(finished.out.is_empty(), "{finished:#?}");
        // Without a reader those that only look have nothing to do; the others say the same.
        let only_looks = ["status", "log", "keystore", "verify"].contains(&words(line)[0]);
        let mut unread = command(store_program(), home.cwd(), &words(line));
        let status = unread.stdout(closed_pipe()).stderr(Stdio::null()).status().unwrap();
        assert_eq!(status.code(), Some(if only_looks { 0 } else { code }), "{line}, unread");
    }
    for command in commands(store_program()) {
        assert!(lines.iter().any(|(line, ..)| words(line)[0] == command), "{command} is not tried");
    }
    assert_eq!(std::fs::read_dir(home.cwd()).unwrap().count(), 1, "nothing was made");
}

/// The answer of a service to a line.
type Answer = fn(&str) -> Option<&'static str>;

/// Other systems: what they answer (nothing: they hang up), and what is said of them.
const SERVICES: &[(Answer, &str)] = &[
    (memcached, "it is a memcached 1.6.31"),
    (|_| Some("HTTP/1.1 400 Bad Request\r\n\r\n"), "HTTP/1.1 400 Bad Request"),
    (|_| Some("-ERR unknown command\r\n"), "-ERR unknown command"),
    (|_| Some(""), "no answer in time"),
    (|_| None, "closed the connection"),
];

fn memcached(line: &str) -> Option<&'static str> {
    Some(match line.split_whitespace().next() {
        Some("version") => "VERSION 1.6.31\r\n",
        Some("get") => "END\r\n",
        _ => "ERROR\r\n",
    })
}

/// Serves until the test ends.
fn serve(answer: Answer) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let talk = move |mut stream: TcpStream| {
        for line in BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok) {
            match answer(&line) {
                Some(text) if stream.write_all(text.as_bytes()).is_ok() => {}
                _ => return,
            }
        }
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || talk(stream));
        }
    });
    address
}

#[test]
fn commands_identify_a_foreign_service_on_the_port() {
    let home = Background::new();
    std::fs::create_dir(home.home()).unwrap();
    let key = format!("{}\n", "5a".repeat(32));
    std::fs::write(home.home().join("cluster.key"), key).unwrap();
    // All at once: most of the time they wait for the one that says nothing.
    let try_all = |answer: Answer, what: &str| {
        let at = serve(answer).to_string();
        let is_silent = answer("version") == Some("");
        let finish = if is_silent { finish_in_time } else { until_answered };
        for line in ["status", "status --json", "backup a.backup", "removesrv srv-1", "transfer"] {
            let line = format!("{line} --lb {at}");
            let mut store = command(store_program(), home.cwd(), &words(&line));
            let finished = finish(&mut store).expect(3).complains(&at).complains(what);
            assert!(finished.out.is_empty(), "{finished:#?}");
        }
        // The variable is used, too.
        let mut status = command(store_program(), home.cwd(), &["status"]);
        finish(status.env("STORE_LB", &at)).expect(3).complains(what);
        for line in ["get a", "gets a", "set a 1", "incr a", "stats", "version", "bench -n 1"] {
            let line = format!("{line} --timeout 300ms --lb {at}");
            let finished =
                run(client_program(), home.cwd(), &words(&line)).expect(3).complains(&at);
            assert!(finished.out.is_empty(), "{finished:#?}");
        }
    };
    std::thread::scope(|scope| {
        for &(answer, what) in SERVICES {
            scope.spawn(move || try_all(answer, what));
        }
    });
}

#[test]
fn commands_on_a_server_only_host_ask_its_load_balancer() {
    let mut cluster = TestCluster::start(2);
    // This is the load balancer of another cluster, which must not be asked.
    let other = serve(|_| {
        Some(concat!(
            r#"STAT status {"cluster": null, "leader": null, "servers": {}, "lb": {"name": "other", "#,
            r#""client": "127.0.0.1:2", "peer": "127.0.0.1:1", "pid": 1, "uptime_secs": 0, "#,
            r#""version": "0.1.0", "leader_seen": false, "relay": null, "expect": 2, "#,
            r#""connections": 0, "request_times": [0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0], "#,
            r#""config_version": 1, "open_to_all": false, "routed_reads": 0, "routed_writes": 0, "#,
            r#""repeats": 0, "waiting_sent": 0, "waiting_parked": 0}}"#,
            "\r\nEND\r\n"
        ))
    });
    let host = cluster.cwd().join("host/store-data");
    std::fs::create_dir_all(host.join("srv-1")).unwrap();
    for file in ["cluster.key", "srv-1/settings.json"] {
        std::fs::copy(cluster.home().join(file), host.join(file)).unwrap();
    }
    // The shared lock shows that the server runs.
    std::fs::hard_link(cluster.home().join("srv-1/lock"), host.join("srv-1/lock")).unwrap();
    let cwd = cluster.cwd().join("host");
    let store = |line: &str| {
        until_answered(
            command(store_program(), &cwd, &words(line)).env("STORE_LB", other.to_string()),
        )
    };
    let status: serde_json::Value =
        serde_json::from_str(&store("status --json").expect(0).out).unwrap();
    assert_eq!(status["lb"]["client"], cluster.lb_client().to_string(), "{status}");
    let leader = cluster.wait_for_leader(PATIENCE);
    store("transfer").expect(0);
    assert_ne!(cluster.wait_for_leader(PATIENCE), leader);
    store("removesrv srv-9").expect(1).complains("srv-9");
    store("backup a.backup").expect(0);
    cluster.stop_lb();
    // Here the load balancer's silence is the answer.
    let mut status = command(store_program(), &cwd, &["status"]);
    let status = finish_in_time(status.env("STORE_LB", other.to_string()));
    status.expect(3).says("the servers say").says("srv-1");
    // The folder names no load balancer, so the variable counts, and the command line before it.
    std::fs::remove_dir_all(&host).unwrap();
    store("status").expect(0).says("other at");
    store("status --lb 127.0.0.1:1").expect(3).complains("127.0.0.1:1");
}

/// Starts a command whose output is read; waits until it has printed `lines`.
fn reading(command: &mut Command, lines: usize) -> (Running, BufReader<std::process::ChildStdout>) {
    let mut child = Running::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut out = BufReader::new(child.stdout.take().unwrap());
    for _ in 0..lines {
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "it ended early");
    }
    (child, out)
}

/// Whether it ends soon, with this exit code. Only a failure of its own comes with a word.
fn ends(mut child: Running, code: i32, what: &str) {
    let status = child.end();
    let mut said = String::new();
    child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    let fails = (1..128).contains(&code);
    assert_eq!((status.code(), !said.is_empty()), (Some(code), fails), "{what}: {said}");
}

#[test]
fn waiting_commands_exit_when_their_output_is_closed() {
    let home = Background::new();
    home.up(2);
    home.client("set hello world").expect(0);
    for line in ["status --watch --json", "log store-data/srv-1 --follow"] {
        let mut command = command(store_program(), home.cwd(), &words(line));
        let (child, reader) = reading(command.env("STORE_LB", home.lb.to_string()), 1);
        drop(reader);
        ends(child, 0, line);
    }
    // The shell may still get writes from its script. It ends with 0 only if it has left none out.
    for (script, code) in [(String::new(), 0), ("get hello\n".repeat(300), 2)] {
        let mut command = command(client_program(), home.cwd(), &["shell"]);
        let command = command.env("STORE_LB", home.lb.to_string()).stdin(Stdio::piped());
        let mut child = Running::start(command.stdout(closed_pipe()).stderr(Stdio::piped()));
        child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        ends(child, code, "shell");
    }
    // The server continues, only the command does not wait any more.
    let suspended = base::os::folder_lock::holder(&home.home().join("srv-1")).unwrap();
    signal(suspended, Signal::SIGSTOP);
    let (child, reader) = reading(&mut command(store_program(), home.cwd(), &["addsrv"]), 5);
    drop(reader);
    ends(child, 0, "addsrv");
    assert!(base::os::folder_lock::holder(&home.home().join("srv-3")).is_some());
    signal(suspended, Signal::SIGCONT);
    home.store("down").expect(0);
}

#[test]
fn bench_removes_its_keys_and_leaves_other_keys_alone() {
    let home = Background::new();
    home.up(1);
    home.client("set key-00000000 mine").expect(0);
    let items = || {
        let status: serde_json::Value =
            serde_json::from_str(&home.store("status --json").expect(0).out).unwrap();
        let server: SocketAddr =
            status["servers"]["srv-1"]["client"].as_str().unwrap().parse().unwrap();
        Connection::open(server).unwrap().stats().unwrap()["curr_items"].clone()
    };
    let load = "bench --op mix --keys 500 --connections 4";
    let report = home.client(&format!("{load} --requests 2000 --json")).expect(0);
    assert!(report.out.contains("\"keys_left\": 0"), "{report:?}");
    assert_eq!(items(), "1");
    // Interrupted, in each of the ways.
    for (by, code) in [(Some(Signal::SIGINT), 130), (Some(Signal::SIGTERM), 143), (None, 0)] {
        let line = format!("{load} --duration 600s --lb {}", home.lb);
        let (child, reader) = reading(&mut command(client_program(), home.cwd(), &words(&line)), 0);
        eventually("it sets keys", PATIENCE, || match items() {
            items if items == "501" => Ok(()),
            items => Err(items),
        });
        match by {
            Some(by) => signal(child.id(), by),
            None => drop(reader),
        }
        ends(child, code, &format!("a load that is ended by {by:?}"));
        assert_eq!(items(), "1");
    }
    home.client(&format!("{load} --requests 2000 --keep")).expect(0).says("keys left");
    assert_eq!(items(), "501");
    home.client("get key-00000000").expect(0).says("mine");
    home.store("down").expect(0);
}

/// The lock of a folder that is shared with a container names a process there. Here that id is
/// another's.
#[test]
fn stop_does_not_signal_a_pid_from_another_system() {
    let home = Background::new();
    let folder = home.home().join("srv-1");
    std::fs::create_dir_all(&folder).unwrap();
    let mut bystander = Running::start(Command::new("sleep").arg("60"));
    std::fs::write(folder.join("lock"), format!("{:<10}\n", bystander.id())).unwrap();
    let lock = std::fs::File::open(folder.join("lock")).unwrap();
    lock.lock().unwrap();
    home.store("stop srv-1").expect(1).complains("runs in a container or on another host");
    assert_eq!(bystander.try_wait().unwrap(), None, "it was not meant");
    drop(lock);
}

#[test]
fn stop_waits_for_a_slow_node_and_names_it() {
    let home = Background::new();
    let folder = home.home().join("srv-1");
    std::fs::create_dir_all(&folder).unwrap();
    let script = "trap '' TERM; exec 9>lock; flock 9; echo $$ >&9; while :; do sleep 0.1; done";
    let mut node = Running::start(Command::new("sh").args(["-c", script]).current_dir(&folder));
    eventually("it holds the directory", PATIENCE, || {
        base::os::folder_lock::holder(&folder).ok_or_else(|| "nobody does".to_owned())
    });
    let mut stop = command(store_program(), home.cwd(), &["stop", "srv-1"]);
    let mut stop = stop.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(stop.stderr.take().unwrap()).read_line(&mut line).unwrap();
    let wanted = format!("store: waiting up to 10 s for srv-1 (pid {}) to exit\n", node.id());
    assert_eq!(line, wanted);
    node.kill9();
    let stopped = stop.wait_with_output().unwrap();
    assert!(stopped.status.success(), "{stopped:?}");
}

#[test]
fn status_reports_that_it_was_given_a_peer_port() {
    let home = Background::new();
    let ip = home.lb.ip();
    home.store(&format!("addlb --cip {ip} --sip {ip}")).expect(0);
    let finished = home.store(&format!("status --lb {ip}:5001")).expect(3);
    finished.complains(&format!("lb-1 for servers: commands must use {}", home.lb));
    home.store("down").expect(0);
}

#[test]
fn status_does_not_advise_killing_a_full_load_balancer() {
    let home = Background::new();
    let ip = home.lb.ip();
    home.store(&format!("addlb --cip {ip} --sip {ip} --max-connections 1")).expect(0);
    let client = eventually("a client has the only place", PATIENCE, || {
        let mut client = Connection::open(home.lb).unwrap();
        let answer = client.ask("version\r\n").map_err(|error| error.to_string())?;
        if answer.starts_with("VERSION") { Ok(client) } else { Err(answer) }
    });
    // It says that it has no room, and hangs up. Often, only the latter arrives.
    let status = home.store("status").expect(3).complains("but gave no answer: ");
    assert!(!status.err.contains("kill"), "{status:?}");
    drop(client);
    home.store("down").expect(0);
}

#[test]
fn commands_in_a_stopped_directory_leave_the_cluster_at_its_ports_alone() {
    let home = Background::new();
    home.up(1);
    home.store("down").expect(0);
    // Another cluster takes the same ports.
    let settings = |node: &str, name: &str| {
        let settings = std::fs::read(home.home().join(node).join("settings.json")).unwrap();
        let settings: serde_json::Value = serde_json::from_slice(&settings).unwrap();
        settings[name].as_str().unwrap().parse::<SocketAddr>().unwrap()
    };
    for (command, node, peer) in
        [("addlb --expect 1", "lb-1", "server"), ("addsrv", "srv-1", "peer")]
    {
        let [client, peer] = ["client", peer].map(|name| settings(node, name));
        let client = format!("--cip {} --cport {}", client.ip(), client.port());
        let peer = format!("--sip {} --sport {}", peer.ip(), peer.port());
        home.store(&format!("{command} --dir other {client} {peer}")).expect(0);
    }
    for line in ["status", "status --json", "backup file", "config set script-time 1s", "user list"]
    {
        let finished = home.store(&format!("{line} --dir store-data"));
        finished.expect(3).complains("none of the directory's nodes is running");
    }
    home.store("down --dir other").expect(0);
}
