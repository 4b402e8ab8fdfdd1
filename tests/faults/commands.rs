//! Tests what commands report when something is wrong: refused starts, missing or hung nodes, no
//! leader, damaged settings, invalid arguments or keys, removed servers, another user's directory,
//! and mistyped names.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use nix::pty::openpty;
use nix::sys::signal::Signal;
use nix::unistd::Uid;
use support::background::Background;
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::process::{client_program, command, finish, run, signal, store_program};
use support::{eventually, skipped, wait_for_log};

/// A user that owns nothing.
const NOBODY: u32 = 65534;

fn settings(home: &Background, name: &str) -> PathBuf {
    home.home().join(name).join("settings.json")
}

fn pid(home: &Background, name: &str) -> u32 {
    base::os::folder_lock::holder(&home.home().join(name)).expect("it runs")
}

#[test]
fn wrong_cluster_key_is_reported_and_changes_nothing() {
    let home = Background::new();
    home.up(2);
    home.store("stop srv-2").expect(0);
    let before = std::fs::read(settings(&home, "srv-2")).unwrap();
    // The nodes that run heed changes of the folder's own key, so the wrong one is another file.
    let key = home.cwd().join("other.key");
    std::fs::write(&key, format!("{}\n", "5a".repeat(32))).unwrap();
    let store = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        finish(command(store_program(), home.cwd(), &words).env("STORE_KEY_FILE", &key))
    };
    // A new one is stopped again.
    let new = store("addsrv").expect(3);
    let new = new.complains("has another cluster key than").complains("other.key");
    new.complains(&format!("load balancer {}", home.lb.ip())).complains("stopped again");
    wait_for_log(&home.home().join("lb-1"), &["WARN", "key"]);
    // So is a member, as its peers do not want it either.
    let member = store("addsrv --name srv-2 --cport 7022").expect(3);
    member.complains("has another cluster key than");
    assert_eq!(std::fs::read(settings(&home, "srv-2")).unwrap(), before);

    let up = store("up").expect(3).says("is not admitted");
    assert!(!up.out.contains("restarted"), "{up:?}");
    up.complains("srv-2 is not registered").complains("has another cluster key than");
    assert_eq!(std::fs::read(settings(&home, "srv-2")).unwrap(), before);
    std::fs::write(&key, "no key\n").unwrap();
    store("addsrv --name srv-2").expect(2).complains("other.key is not a cluster key");
    home.store("up").expect(0).says("restarted");
    home.store("down").expect(0);
}

#[test]
fn copied_directory_keeps_its_settings_when_refused() {
    let home = Background::new();
    home.up(2);
    let copy = home.home().join("srv-9");
    let from = home.home().join("srv-1");
    let copied = std::process::Command::new("cp").arg("-r").args([&from, &copy]).status().unwrap();
    assert!(copied.success());
    let before = std::fs::read(settings(&home, "srv-9")).unwrap();
    let refused = home.store("addsrv --name srv-9 --cport 7009 --sport 6009").expect(1);
    refused.complains("a copy of it").complains("a directory of its own");
    wait_for_log(&home.home().join("lb-1"), &["refused srv-9"]);
    assert_eq!(std::fs::read(settings(&home, "srv-9")).unwrap(), before);
    // As they were copied, its addresses are in use.
    let up = home.store("up").expect(2).complains("srv-9 did not start").complains("is taken by");
    up.says("already running").says("is not admitted");
    assert_eq!(std::fs::read(settings(&home, "srv-9")).unwrap(), before);
    home.store("down").expect(0);
}

#[test]
fn a_member_serves_without_its_load_balancers() {
    let home = Background::new();
    home.up(3);
    let restart = |texts: &[&str]| {
        home.store("stop srv-3").expect(0);
        let mut started =
            home.store("addsrv --name srv-3").expect(0).says("srv-3 is serving (pid ");
        for text in texts {
            started = started.says(text);
        }
    };
    let lb = pid(&home, "lb-1");
    signal(lb, Signal::SIGSTOP);
    restart(&["its peers know it", &format!("is suspended (pid {lb})")]);
    for line in ["up", "status"] {
        home.store(line).expect(3).complains(&format!("is suspended (pid {lb})"));
    }
    let new = home.store("addsrv").expect(3);
    new.complains("is suspended").complains("stopped again");
    signal(lb, Signal::SIGKILL);
    restart(&["lb-1", "is not running", "`store start lb-1`"]);
    home.store("down").expect(0);
}

#[test]
fn damaged_settings_of_one_node_do_not_break_commands() {
    let home = Background::new();
    home.up(3);
    let damage = |name: &str| {
        let file = settings(&home, name);
        std::fs::write(file.with_extension("json.copy"), "").unwrap();
        std::fs::write(file, "{").unwrap();
    };
    // There is a copy.
    std::fs::write(settings(&home, "srv-2"), "{").unwrap();
    for line in ["status", "up", "down", "up"] {
        let done = home.store(line).expect(0);
        assert!(!done.err.contains("damaged"), "{done:?}");
    }
    let aside = std::fs::read(settings(&home, "srv-2").with_extension("json.damaged")).unwrap();
    assert_eq!(aside, b"{");
    // A server's identity says where it is.
    damage("srv-2");
    for line in ["status", "down", "up"] {
        home.store(line).expect(0).complains("srv-2/settings.json is damaged").says("srv-2");
    }
    assert!(!home.home().join("srv-4").exists());
    // A load balancer is told.
    let known: serde_json::Value =
        serde_json::from_slice(&std::fs::read(settings(&home, "lb-1")).unwrap()).unwrap();
    let port = |field: &str| known[field].as_str().unwrap().rsplit(':').next().unwrap().to_owned();
    home.store("stop lb-1").expect(0);
    damage("lb-1");
    let ports = format!("--cport {} --sport {}", port("client"), port("server"));
    let started = home.store(&format!("addlb --name lb-1 {ports}")).expect(0);
    started.complains("lb-1/settings.json is damaged");
    home.store("up").expect(0).says("leads");
    home.store("down").expect(0);
}

#[test]
fn down_reports_a_stuck_node_and_stops_the_others() {
    let home = Background::new();
    home.store("down").expect(2).complains("there is no directory").complains("--dir");
    home.up(2);
    home.store("stop srv-9").expect(2).complains("it holds lb-1, srv-1, srv-2");
    std::fs::create_dir(home.home().join("mine")).unwrap();
    home.store("stop mine").expect(2).complains("there is no node mine");
    home.store("stop srv-2").expect(0).says("stopped");
    home.store("stop srv-2").expect(0).says("srv-2 is not running");
    let server = pid(&home, "srv-1");
    signal(server, Signal::SIGSTOP);
    for line in ["stop srv-1", "down"] {
        home.store(line).expect(3).complains(&format!("suspended (pid {server})"));
    }
    assert_eq!(home.pids(), [server], "the load balancer has ended");
    signal(server, Signal::SIGCONT);
    home.store("down").expect(0);
    home.store("down").expect(0).says("Nothing runs");
}

#[test]
fn without_a_leader_commands_say_what_they_wait_for() {
    let home = Background::new();
    home.up(3);
    home.store("stop srv-3").expect(0);
    for name in ["srv-1", "srv-2"] {
        signal(pid(&home, name), Signal::SIGKILL);
    }
    eventually("nobody leads", PATIENCE, || {
        let status = home.store("status").expect(0).out;
        let is_said = status.contains("0 of 3 voters are live, and a leader needs 2");
        is_said.ok_or(status)
    });
    for line in ["removesrv srv-2", "transfer"] {
        let finished = home.store(line).expect(3);
        finished
            .complains("store: no server leads; waiting up to 5 s")
            .complains("not done within 5 s");
    }
    let server = home.store("addsrv --name srv-3").expect(0);
    let server = server.says("No server leads: srv-3 waits up to 5 s for a leader.");
    server.says("continues in the background").says("it has no contact with a leader");
    home.store("down").expect(0);
}

#[test]
fn a_load_balancer_that_is_added_later_is_introduced() {
    let home = Background::new();
    home.up(2);
    let line = "addlb --name lb-2 --cport 5004 --sport 5003";
    home.store(line).expect(0).says("introduced to the cluster's servers: srv-1, srv-2.");
    let second = format!("--lb {}:5004", home.lb.ip());
    // A new one registers with both.
    home.store("addsrv").expect(0).says("srv-3 is a voter");
    eventually("all are known to the second one", PATIENCE, || {
        let status = home.store(&format!("status --json {second}")).expect(0).out;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let votes = |name: &&str| status["servers"][name]["vote"] == "voter";
        let all = ["srv-1", "srv-2", "srv-3"].iter().all(votes);
        all.ok_or_else(|| status.to_string())
    });
    // Without another one, servers must be told by hand.
    home.store("stop lb-1").expect(0);
    let alone = home.store("addlb --name lb-3 --cport 5006 --sport 5005").expect(0);
    alone.says("introduced to the cluster's servers: srv-1, srv-2, srv-3.");
    home.store("stop lb-2").expect(0);
    home.store("stop lb-3").expect(0);
    let alone = home.store("addlb --name lb-4 --cport 5008 --sport 5007").expect(0);
    alone.says("store stop srv-1 && store start srv-1");
    home.store("down").expect(0);
}

/// Wrong words end with an explanation, and change nothing.
#[test]
fn invalid_arguments_exit_with_status_2_and_an_explanation() {
    let home = Background::new();
    for (line, text) in [
        ("", "Usage"),
        ("nonsense", "nonsense"),
        ("stop", "NAME"),
        ("addsrv --join 127.0.0.1:x", "write it like 192.168.1.10:5001"),
        ("addsrv --heartbeat 0", "more than 0"),
        ("addsrv --join 127.0.0.1:1 --heartbeat 300ms", "shorter --heartbeat"),
        ("addsrv --election-timeout 5", "write it like 200ms..400ms"),
        ("addsrv --cip a..b", "neither an IP address"),
        ("addsrv --election-timeout 400ms..200ms", "less than"),
        ("addsrv --cip 0.0.0.0", "other hosts cannot reach this process"),
        ("addsrv --cport 65536", "65536"),
        ("addsrv --name a/b", "not a valid node name"),
        ("addsrv -I 1g", "1g"),
        ("addlb --expect 0", "expect"),
        ("addlb --policy any", "leader, round-robin or least-loaded"),
        ("up --servers 0", "from 1 to 64"),
        ("stop srv-1", "there is no node srv-1"),
        ("log srv-1", "is not a directory"),
        ("removesrv srv-1", "no cluster key"),
    ] {
        home.store(line).expect(2).complains(text);
    }
    assert!(home.pids().is_empty());
    let commands = "up addlb addsrv run status stop down removesrv transfer log keystore verify \
                    backup restore recover removelb";
    for command in commands.split_whitespace() {
        let help = home.store(&format!("{command} --help")).expect(0).says("Usage: store");
        assert!(!help.out.contains("possible values"), "{help:?}");
    }
}

/// The kinds are those of docs/reference/commands.md.
#[test]
fn exit_codes_distinguish_kinds_of_result() {
    let home = Background::new();
    home.up(1);
    for (line, code) in [
        ("set a 1", 0),
        ("gets a", 0),
        ("add a 2", 1),
        ("cas a 999999 2", 1),
        ("get b", 1),
        ("incr b", 1),
        ("set", 2),
        ("get a --timeout 5x", 2),
        ("get a --server 127.0.0.1:1 --timeout 300ms", 3),
    ] {
        home.client(line).expect(code);
    }
    // It is there, and nobody learns of it.
    let mut unsaid =
        command(client_program(), home.cwd(), &["get", "a", "--lb", &home.lb.to_string()]);
    let full = || std::fs::File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(unsaid.stdout(full()).status().unwrap().code(), Some(2));
    let mut unsaid = command(store_program(), home.cwd(), &["log", "store-data/srv-1"]);
    assert_eq!(unsaid.stdout(full()).status().unwrap().code(), Some(2));
    for (line, code) in [
        ("status", 0),
        ("backup a.backup", 0),
        ("backup a.backup", 1),
        ("removesrv srv-9", 1),
        ("transfer srv-9", 1),
        ("stop srv-9", 2),
        ("backup b.backup --from nowhere", 2),
        ("restore nowhere --dir new", 2),
        ("status --lb 127.0.0.1:1", 3),
        ("addsrv --join 127.0.0.1:1 --cport 0 --sport 0", 3),
    ] {
        home.store(line).expect(code);
    }
    // It holds one server, and another one than asked for changes nothing.
    home.store("up --servers 1 --heartbeat 20ms")
        .expect(1)
        .complains("srv-1 runs with other options");
    home.store("down").expect(0);
}

/// Colours are for people who want them.
#[test]
fn only_a_terminal_gets_colours() {
    let home = Background::new();
    home.up(1);
    assert!(!home.store("status").expect(0).out.contains('\x1b'));
    for (variable, coloured) in [("STORE_NOTHING", true), ("NO_COLOR", false)] {
        let terminal = openpty(None, None).unwrap();
        let mut status = Command::new(store_program());
        status.arg("status").current_dir(home.cwd()).env("TERM", "xterm").env(variable, "1");
        assert!(status.stdout(terminal.slave).status().unwrap().success());
        let mut said = [0; 4096];
        let length = std::fs::File::from(terminal.master).read(&mut said).unwrap();
        let said = String::from_utf8_lossy(&said[..length]);
        assert!(said.starts_with("Cluster") && said.contains('\x1b') == coloured, "{said:?}");
    }
    home.store("down").expect(0);
}

/// `up` starts all stopped nodes, except removed servers.
#[test]
fn up_does_not_restart_a_removed_server() {
    let home = Background::new();
    home.up(3);
    let remove = || {
        eventually("it is removed", PATIENCE, || {
            home.store("transfer srv-1");
            let removed = home.store("removesrv srv-3");
            if removed.code == 0 { Ok(()) } else { Err(removed.err) }
        });
    };
    remove();
    let back = "`store addsrv --name srv-3` brings it back";
    let up = home.store("up").expect(0).says("srv-3 was removed from the cluster").says(back);
    assert!(!up.out.contains("srv-4"), "nobody takes its place: {up:?}");
    assert_eq!(home.pids().len(), 3);
    home.store("addsrv --name srv-3").expect(0).says("is a voter");
    home.store("up").expect(0).says("srv-3").says("already running");
    // The same for a server that could not learn of its removal.
    signal(pid(&home, "srv-3"), Signal::SIGKILL);
    remove();
    home.store("up").expect(0).says("srv-3 was removed from the cluster");
    // A lower number removes no server.
    home.store("up --servers 1")
        .expect(0)
        .says("The directory holds 2 servers, and all of them run");
    // A number that is asked for is one of members.
    home.store("up --servers 3").expect(0).says("srv-3 was removed").says("srv-4");
    home.store("down").expect(0);
}

#[test]
fn addsrv_treats_a_new_name_as_a_possible_typo_if_a_server_is_stopped() {
    let home = Background::new();
    home.up(3);
    home.store("transfer srv-1").expect(0);
    let address = |name: &str| {
        let settings = std::fs::read(settings(&home, name)).unwrap();
        let settings: serde_json::Value = serde_json::from_slice(&settings).unwrap();
        ["client", "peer"].map(|field| settings[field].as_str().unwrap().to_owned())
    };
    let ports = address("srv-2");
    home.store("stop srv-2").expect(0);
    // At a terminal, the command asks.
    let terminal = openpty(None, None).unwrap();
    std::fs::File::from(terminal.master.try_clone().unwrap()).write_all(b"no\n").unwrap();
    let asked = Command::new(store_program())
        .args(["addsrv", "--name", "srv2"])
        .current_dir(home.cwd())
        .stdin(terminal.slave)
        .output()
        .unwrap();
    assert_eq!(asked.status.code(), Some(1), "{asked:?}");
    let said = String::from_utf8_lossy(&asked.stdout);
    assert!(said.contains("srv2 would be a new server") && said.contains("srv-2"), "{said}");
    assert!(!home.home().join("srv2").exists());
    // Without a terminal, it does not.
    let port = ports[0].rsplit(':').next().unwrap();
    let taken = home.store(&format!("addsrv --name srv2 --cport {port}")).expect(2);
    taken.complains("belongs to srv-2, which is not running");
    let added = home.store("addsrv --name srv2").expect(0).complains("srv2 is a new server");
    added.complains("`store removesrv srv2`, then `store start srv-2`");
    assert!(address("srv2").iter().all(|address| !ports.contains(address)));
    home.store("removesrv srv2").expect(0);
    home.store("addsrv --name srv-2").expect(0).says("is a voter");
    assert_eq!(address("srv-2"), ports);
    home.store("down").expect(0);
}

/// Without permission, a command names the owner of the folder.
#[test]
fn permission_errors_name_the_directory_owner() {
    if !Uid::effective().is_root() {
        skipped("commands of another user", "this is not root", "Run this as root");
        return;
    }
    let home = Background::new();
    home.up(1);
    let server = pid(&home, "srv-1");
    // Where that user can reach it.
    let program = home.cwd().join("store");
    std::fs::copy(store_program(), &program).unwrap();
    let open = |path: PathBuf, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    open(home.cwd().to_owned(), 0o755);
    let fail = |line: &str| {
        let mut command = Command::new(&program);
        command.args(line.split_whitespace()).current_dir(home.cwd()).uid(NOBODY).gid(NOBODY);
        let finished = finish(&mut command);
        assert!(finished.code > 0, "{finished:#?}");
        finished
    };
    let refused = |line: &str, text: &str| {
        let advice = format!("`sudo -u root {} {line}`", program.display());
        fail(line).complains(text).complains("belongs to user root").complains(&advice);
    };
    // A folder that can be looked at, then one that cannot.
    let files = ["srv-1/lock", "srv-1/settings.json", "lb-1/lock", "lb-1/settings.json"];
    let files = files.map(|file| home.home().join(file));
    for (folders, mode) in [(0o755, 0o644), (0o700, 0o600)] {
        for folder in ["srv-1", "lb-1", ""] {
            open(home.home().join(folder), folders);
        }
        files.iter().for_each(|file| open(file.clone(), mode));
        let runs = format!("process {server} ");
        let ends = if folders == 0o755 { runs.as_str() } else { "cannot read" };
        for (line, text) in [
            ("stop srv-1", ends),
            ("down", ""),
            ("up", if folders == 0o755 { "cannot lock" } else { "cannot read" }),
            ("addsrv", "cannot lock"),
            ("addlb --name lb-2", "cannot lock"),
        ] {
            refused(line, text);
        }
    }
    refused("status", "cannot read");
    for line in ["log store-data/srv-1", "keystore store-data/srv-1", "verify store-data"] {
        fail(line).complains("ermission denied");
    }
    for line in ["backup a.backup", "removesrv srv-1", "transfer"] {
        fail(line).complains("ermission denied");
    }
    assert_eq!(home.pids().len(), 2);
    home.store("down").expect(0);
}

/// A service runs as a user of its own, and its operator is root.
#[test]
fn recover_as_root_preserves_file_ownership() {
    if !Uid::effective().is_root() {
        skipped("root in the directory of a service", "this is not root", "Run this as root");
        return;
    }
    let home = Background::new();
    home.up(1);
    home.store("down").expect(0);
    let cwd = home.cwd();
    let data = home.home();
    std::fs::set_permissions(cwd, std::fs::Permissions::from_mode(0o755)).unwrap();
    let owner = NOBODY.to_string();
    let program = |name: &str, words: &[&str]| run(name, cwd, words).expect(0);
    program("chown", &["-R", &owner, data.to_str().unwrap()]);
    home.store("recover store-data/srv-1 --i-understand-data-may-be-lost").expect(0);
    let others = program("find", &[data.to_str().unwrap(), "!", "-uid", &owner]);
    assert_eq!(others.out, "", "files that the service cannot read");
}

/// The system needs a moment to close them all.
#[test]
fn a_server_that_was_killed_with_many_clients_starts_again_at_once() {
    let home = Background::new();
    home.up(1);
    let server = (home.lb.ip(), 7001).into();
    let clients = || (0..3000).map(|_| Connection::open(server).unwrap()).collect::<Vec<_>>();
    for _ in 0..3 {
        let mut clients = clients();
        // Connections are served in their order, so all are open.
        clients.last_mut().unwrap().ask("version\r\n").unwrap();
        signal(pid(&home, "srv-1"), Signal::SIGKILL);
        home.store("addsrv --name srv-1").expect(0).says("is a voter");
    }
    home.store("down").expect(0);
}
