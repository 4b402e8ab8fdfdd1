//! Tests nodes running as services. systemd and HAProxy must learn when a node is ready, or why it
//! is not. The units in `packaging/systemd` must be valid and hardened, and must run commands that
//! exist.

mod ownership;

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use nix::libc::{EIO, ENOSPC};
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::errors::{Call, Errors, Fault};
use support::foreground::Foreground;
use support::memcached::Connection;
use support::places::beside_another;
use support::ports::free_port;
use support::process::{Process, command, finish, signal, store_program};
use support::small_disk::SmallDisk;
use support::{eventually, http};
use tempfile::TempDir;

/// The message with which a test pauses its supervisor.
const PAUSE: &str = "PAUSE=1";

/// A supervisor, as `sd_notify(3)` describes it.
struct Supervisor {
    /// The words before a command that put it under this supervisor.
    prefix: Vec<String>,
    socket: UnixDatagram,
    messages: Receiver<String>,
    /// After a [`PAUSE`] message, the thread that reads the socket waits until this is unlocked.
    reading: Arc<Mutex<()>>,
}

impl Supervisor {
    /// Listens at a path, or at `@` and an abstract name.
    fn at(name: &str) -> Supervisor {
        let address = match name.strip_prefix('@') {
            Some(name) => net::SocketAddr::from_abstract_name(name),
            None => net::SocketAddr::from_pathname(name),
        };
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        let reader = socket.try_clone().unwrap();
        let (sender, messages) = mpsc::channel();
        let reading = Arc::new(Mutex::new(()));
        let pause = Arc::clone(&reading);
        std::thread::spawn(move || {
            let mut message = [0; 4096];
            while let Ok(length @ 1..) = reader.recv(&mut message) {
                let _ = sender.send(String::from_utf8_lossy(&message[..length]).into_owned());
                if message[..length] == *PAUSE.as_bytes() {
                    drop(pause.lock());
                }
            }
        });
        let prefix = vec!["env".to_owned(), format!("NOTIFY_SOCKET={name}")];
        Supervisor { prefix, socket, messages, reading }
    }

    /// Stops reading, and fills the socket's queue. Reading resumes when the guard is dropped.
    fn fill(&self) -> MutexGuard<'_, ()> {
        let paused = self.reading.lock().unwrap();
        let address = self.socket.local_addr().unwrap();
        let send = |message: &str| {
            // Each message needs a new socket, or the sender's own buffer would fill up first.
            let sender = UnixDatagram::unbound().unwrap();
            sender.set_nonblocking(true).unwrap();
            sender.send_to_addr(message.as_bytes(), &address)
        };
        send(PAUSE).unwrap();
        self.wait_for(PAUSE);
        let full = std::iter::repeat_with(|| send("FILL=1")).find_map(Result::err).unwrap();
        assert_eq!(full.kind(), ErrorKind::WouldBlock);
        paused
    }

    fn new() -> Supervisor {
        Supervisor::at(&format!("@store-test-{}-{}", std::process::id(), free_port()))
    }

    /// Starts `store COMMAND --foreground` in `dir`, as the units do.
    fn start(&self, dir: &Path, name: &str, line: &str) -> Process {
        self.start_in(&dir.join("store-data"), dir, name, line)
    }

    /// The same with its data in `home`, and only its log in `dir`.
    fn start_in(&self, home: &Path, dir: &Path, name: &str, line: &str) -> Process {
        let line = format!("{line} --foreground --name {name} --dir {}", home.display());
        let args: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Process::start_as(name, &self.prefix, &args, &dir.join(format!("{name}.log")))
    }

    /// Reads messages up to the one that contains `wanted`, and returns all of them.
    fn wait_for(&self, wanted: &str) -> String {
        let until = Instant::now() + PATIENCE;
        let mut all = String::new();
        while !all.contains(wanted) {
            let message = self.messages.recv_timeout(until.duration_since(Instant::now()));
            all += &message.unwrap_or_else(|_| panic!("no {wanted} in {all}"));
            all.push('\n');
        }
        all
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
    }
}

#[test]
fn systemd_learns_when_a_node_takes_clients_and_when_it_stops() {
    let _place = beside_another();
    let temp = TempDir::new().unwrap();
    let dir = temp.path();
    let of_lb = Supervisor::at(dir.join("socket").to_str().unwrap());
    let [of_first, of_second] = [(); 2].map(|()| Supervisor::new());
    let [lb_port, client] = [free_port(), free_port()];
    let line = format!("addlb --expect 2 --cport {} --sport {lb_port}", free_port());
    let _lb = of_lb.start(dir, "lb-1", &line);
    // It must not wait for servers that are started after it.
    let said = of_lb.wait_for("STATUS=the load balancer reaches no leader\nREADY=1");
    assert!(said.contains("EXTEND_TIMEOUT_USEC="), "a long start must not be ended: {said}");
    let line = |client| {
        format!("addsrv --join 127.0.0.1:{lb_port} --cport {client} --sport {}", free_port())
    };
    let mut first = of_first.start(dir, "srv-1", &line(client));
    of_first.wait_for("STATUS=the server is in no cluster yet\nREADY=1");
    let _second = of_second.start(dir, "srv-2", &line(free_port()));
    for node in [&of_lb, &of_first, &of_second] {
        node.wait_for("STATUS=takes clients");
    }

    assert!(first.terminate().success());
    of_first.wait_for("STOPPING=1");
    of_second.wait_for("STATUS=the server knows no leader");
    of_lb.wait_for("STATUS=the load balancer reaches no leader");
    // One that comes back is ready once it takes clients, and not before.
    let _back = of_first.start(dir, "srv-1", "addsrv");
    of_first.wait_for("READY=1");
    let mut connection = Connection::open(([127, 0, 0, 1], client).into()).unwrap();
    assert_eq!(connection.set("ready", "yes").unwrap(), "STORED");
    of_second.wait_for("STATUS=takes clients");
}

/// What a node logs when it cannot send a notification.
const UNREACHED: &str = "cannot reach the supervisor";

#[test]
fn readiness_is_sent_again_after_the_supervisors_socket_was_full() {
    for (line, serves) in [
        ("redis-server --bind IP", "Ready to accept connections"),
        ("up --foreground --servers 1 --ip IP", "Ready to accept connections"),
        ("addlb --foreground --cip IP --sip IP", UNREACHED),
    ] {
        let home = Background::new();
        let supervisor = Supervisor::new();
        let line = line.replace("IP", &home.lb.ip().to_string());
        let mut words = vec![supervisor.prefix[1].as_str(), store_program()];
        words.extend(line.split(' '));
        let full = supervisor.fill();
        let node = Foreground::start(&mut command("env", home.cwd(), &words));
        node.says(serves);
        drop(full);
        supervisor.wait_for("READY=1");
    }
}

#[test]
fn stopping_is_sent_again_after_the_supervisors_socket_was_full() {
    let home = Background::new();
    let supervisor = Supervisor::new();
    let ip = home.lb.ip().to_string();
    let words = [&supervisor.prefix[1], store_program(), "redis-server", "--bind", &ip];
    let mut host = Foreground::start(&mut command("env", home.cwd(), &words));
    supervisor.wait_for("READY=1");
    supervisor.messages.try_iter().for_each(drop);
    let full = supervisor.fill();
    signal(host.process.id(), Signal::SIGTERM);
    host.says(UNREACHED);
    drop(full);
    supervisor.wait_for("STOPPING=1");
    assert!(host.process.end().success());
}

/// Waits until each method gets this status from `/ready`, and this text unless it is HEAD.
fn wait_for_ready(address: SocketAddr, status: u16, text: &str) {
    for (method, end) in [("GET", text), ("OPTIONS", text), ("HEAD", "\r\n\r\n")] {
        eventually(text, PATIENCE, || {
            let answer = http::plain(address, &format!("{method} /ready")).unwrap();
            let (head, body) = answer.split_at(answer.find("\r\n\r\n").unwrap());
            let is_it = head.starts_with(&format!("HTTP/1.0 {status} ")) && body.contains(end);
            if is_it { Ok(()) } else { Err(answer) }
        });
        let alive = http::plain(address, &format!("{method} /health")).unwrap();
        assert!(alive.starts_with("HTTP/1.0 200 "), "{alive}");
    }
}

#[test]
fn a_server_is_ready_when_it_has_caught_up_and_can_write() {
    let mut cluster = TestCluster::start_with(3, "--dead-after 10m");
    let errors = Errors::build();
    let supervisor = Supervisor::new();
    let stat = |cluster: &TestCluster, server: &str, name: &str| -> u64 {
        cluster.connect(server).stats().unwrap()[name].parse().unwrap()
    };
    let write = |cluster: &TestCluster, key: &str, value: &str| {
        eventually("it is stored", PATIENCE, || {
            let answer = cluster.connect("srv-1").set(key, value).unwrap();
            if answer == "STORED" { Ok(()) } else { Err(answer) }
        });
    };
    cluster.stop("srv-3");
    (0..40).for_each(|number| write(&cluster, &format!("key-{number}"), &"v".repeat(250_000)));
    let acknowledged = stat(&cluster, "srv-1", "raft_applied");

    let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let prefix = [errors.prefix(), supervisor.prefix.clone()].concat();
    cluster.start_server_as(&prefix, "srv-3", &format!("--http {http}"));
    supervisor.wait_for("STATUS=takes clients");
    assert!(stat(&cluster, "srv-3", "raft_applied") >= acknowledged);
    wait_for_ready(http, 200, "ready");

    errors.fail(&Fault { calls: &[Call::Write], errno: ENOSPC, times: None, path: "log-file" });
    // As the leader, it would refuse this write.
    eventually("the disk is found full", PATIENCE, || {
        drop(cluster.connect("srv-1").set("more", "value"));
        if errors.hits() > 0 { Ok(()) } else { Err("no write has failed".to_owned()) }
    });
    wait_for_ready(http, 503, "the server cannot write its log: disk-full");
    supervisor.wait_for("STATUS=the server cannot write its log: disk-full");
    errors.heal();
    wait_for_ready(http, 200, "ready");
    supervisor.wait_for("STATUS=takes clients");
}

/// Its log has room that was reserved earlier, and clients must reach it to delete data.
#[test]
fn a_server_that_starts_on_a_full_disk_is_ready() {
    let mut cluster = TestCluster::empty(1);
    let Some(disk) = SmallDisk::mount(&cluster.cwd().join("disk"), 64) else { return };
    cluster.start_lb();
    let mut supervisor = Supervisor::new();
    supervisor.prefix = [disk.prefix(), &supervisor.prefix].concat();
    let key = cluster.home().join("cluster.key");
    let lb = cluster.lb_server();
    supervisor.prefix.push(format!("STORE_KEY_FILE={}", key.display()));
    let line = format!("addsrv --join {lb} --cport {} --sport {}", free_port(), free_port());
    let start = || supervisor.start_in(&cluster.cwd().join("disk"), cluster.cwd(), "srv-1", &line);
    let mut server = start();
    supervisor.wait_for("STATUS=takes clients");
    assert!(server.terminate().success());
    supervisor.wait_for("STOPPING=1");

    disk.fill_but(4 << 20);
    let _server = start();
    supervisor.wait_for("STATUS=takes clients");
}

#[test]
fn repeated_restarts_fail_startup_but_continue_once_started() {
    let mut cluster = TestCluster::start(1);
    let errors = Errors::build();
    let mut supervisor = Supervisor::new();
    cluster.stop("srv-1");
    errors.fail(&Fault { calls: &[Call::Sync], errno: EIO, times: None, path: "/srv-1/" });
    supervisor.prefix.extend(errors.prefix());
    let mut server = supervisor.start(cluster.cwd(), "srv-1", "addsrv");
    assert_eq!(server.wait_end(PATIENCE).code(), Some(1));
    let said = supervisor.wait_for("STATUS=restarts after a pause");
    assert!(said.contains("Input/output error") && !said.contains("READY=1"), "{said}");
    errors.heal();

    let supervisor = Supervisor::new();
    cluster.start_server_as(&[errors.prefix(), supervisor.prefix.clone()].concat(), "srv-1", "");
    supervisor.wait_for("READY=1");
    errors.fail(&Fault { calls: &[Call::Sync], errno: EIO, times: None, path: "/srv-1/" });
    let connection = Connection::open(cluster.client_address("srv-1"));
    drop(connection.and_then(|mut server| server.set("never", "synced")));
    // One more than a start may have.
    for _ in 0..6 {
        supervisor.wait_for("STATUS=restarts after a pause");
    }
    errors.heal();
    supervisor.wait_for("STATUS=takes clients");
}

/// The units, with the program under test instead of the installed one.
fn units(dir: &Path) -> Vec<PathBuf> {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/systemd");
    let unit = |name: &str| {
        let text = fs::read_to_string(from.join(name)).unwrap();
        assert!(text.contains("/usr/bin/store "), "{text}");
        let path = dir.join(name);
        fs::write(&path, text.replace("/usr/bin/store ", &format!("{} ", store_program())))
            .unwrap();
        path
    };
    ["store.service", "store-lb@.service", "store-server@.service"].map(unit).to_vec()
}

#[test]
fn systemd_units_are_valid_and_hardened() {
    let dir = TempDir::new().unwrap();
    let units = units(dir.path());
    if !support::has(&["systemd-analyze"], "a check of the systemd units") {
        return;
    }
    let analyze = |words: &[&str]| {
        finish(Command::new("systemd-analyze").args(words).args(&units).current_dir(&dir)).expect(0)
    };
    let verified = analyze(&["verify", "--man=no"]);
    assert_eq!(verified.err, "", "{verified:?}");
    // Tenths of the exposure level, from 0 to 100. Above 2 is "OK", below it "SAFE".
    analyze(&["security", "--offline=yes", "--threshold=20"]);
}

/// A unit hands the program a command line that it understands.
#[test]
fn the_units_start_commands_that_exist() {
    let dir = TempDir::new().unwrap();
    for unit in units(dir.path()) {
        let text = fs::read_to_string(&unit).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
        let line = line.replace("%i", "a-1").replace("/var/lib/store", "no/such/folder");
        let words: Vec<_> = line.split(' ').filter(|word| !word.starts_with('$')).collect();
        // Asked for help, a program first reads the words before.
        let help = finish(Command::new(words[0]).args(&words[1..]).arg("--help"));
        help.expect(0).says(if words[1] == "redis-server" { "REDIS.CONF" } else { "--foreground" });
    }
}
