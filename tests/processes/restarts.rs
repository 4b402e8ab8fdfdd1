//! Tests `store start` and `store restart`, including that they reload the configuration file.

use std::fs;

use base::os::folder_lock::holder;
use support::background::Background;
use support::cluster::PATIENCE;
use support::load::Load;
use support::memcached::Connection;
use support::process::{command, finish, store_program};
use support::{Running, eventually};

const SERVERS: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

fn pid(home: &Background, name: &str) -> Option<u32> {
    holder(&home.home().join(name))
}

#[test]
fn clients_see_no_error_while_all_servers_restart() {
    let home = Background::new();
    home.store(&format!("up --ip {}", home.lb.ip())).expect(0);
    let lb = pid(&home, "lb-1");
    let before = SERVERS.map(|name| pid(&home, name));
    let load = Load::at(home.lb, 2, "rolling");
    let restarted = home.store("restart srv-1 srv-2 srv-3 --log-slow 7s").expect(0);
    let written = load.finish();
    assert_eq!(written.refused, [""; 0], "{restarted:#?}");
    written.assert_all_there(&mut Connection::open(home.lb).unwrap());
    assert_eq!(pid(&home, "lb-1"), lb);
    for (name, before) in SERVERS.into_iter().zip(before) {
        assert!(pid(&home, name).is_some_and(|now| Some(now) != before), "{name}");
        let settings = fs::read_to_string(home.home().join(name).join("settings.json")).unwrap();
        assert!(settings.contains("\"7s\""), "{settings}");
    }
    // Each is ready before the next one stops.
    let steps = restarted.out.lines().filter_map(|line| {
        ["stopped.", "is ready", "hands over"].into_iter().find(|step| line.contains(step))
    });
    let steps: Vec<_> = steps.collect();
    let restarts: Vec<_> = steps.iter().copied().filter(|step| *step != "hands over").collect();
    assert_eq!(restarts, ["stopped.", "is ready"].repeat(3), "{restarted:#?}");
    // The leader was the last one, unless a crowded machine has caused further elections.
    let log = fs::read_to_string(home.home().join("lb-1/server.log")).unwrap();
    let is_calm = log.matches(" leads in term ").count() == 2 && log.contains("asked to stop");
    assert!(!is_calm || steps[4] == "hands over", "{restarted:#?}");

    // With one server down, no other may stop. `--all` leaves it down, and its name brings it back.
    home.store("stop srv-3").expect(0);
    let before = home.pids();
    let refused = home.store("restart --all --wait 0").expect(1).says("srv-3 is not running");
    refused.complains("is not restarted").complains("Not restarted: lb-1, srv-");
    assert_eq!(home.pids(), before);
    home.store("restart srv-1 srv-3").expect(0).says("Restarted: srv-3, srv-1.");
}

#[test]
fn nodes_read_environment_variables_and_reload_their_config_file() {
    let home = Background::new();
    let file = home.cwd().join("store.toml");
    let save = |more: &str| {
        fs::write(&file, format!("ip = '{}'\r\nservers = 1\r\n{more}", home.lb.ip())).unwrap();
    };
    let setting = |name: &str| {
        let lines = Connection::open(home.lb).unwrap().ask_until("stats settings\r\n", "END");
        let value = |line: &String| line.strip_prefix(&format!("STAT {name} ")).map(str::to_owned);
        lines.unwrap().iter().find_map(value).unwrap()
    };
    save("enable-shutdown = true\r\n[lb]\r\nmax-connections = 77");
    let mut up =
        command(store_program(), home.cwd(), &["up", "--config", "store.toml", "-d", "-t", "4"]);
    up.args(["-R", "20"]);
    up.env("STORE_IDLE_TIMEOUT", "99s").env("STORE_LOG_FORMAT", "json");
    finish(&mut up).expect(0).complains("-R has no effect");
    let settings = || ["maxconns", "shutdown_command", "idle_timeout"].map(setting);
    assert_eq!(settings(), ["77", "yes", "99"]);
    assert_eq!(setting("num_threads"), "4");
    home.client("set kept 1").expect(0);

    // Nothing stops for a start that would fail, or that would cost the majority.
    let before = home.pids();
    for (text, why) in [("max-conections = 5", "`max-connections`"), ("auth-file = 'no'", "/no: ")]
    {
        save(text);
        home.store("restart --all --force").expect(2).complains(why);
    }
    save("[lb]\nmax-connections = 88");
    home.store("restart --all").expect(1).complains("it is the only voter");
    home.store("restart lb-1 --heartbeat 20ms").expect(2).complains("an option of servers");
    home.store("start srv-1").expect(0).says("is already running");
    home.store("start srv-1 -c 5").expect(1).complains("is already running");
    home.store("start srv-9").expect(2).complains("it holds lb-1, srv-1");
    assert_eq!(home.pids(), before);

    home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
    assert_eq!(settings(), ["88", "no", "99"]);
    home.store("down").expect(0);
    home.store("start srv-1 lb-1").expect(0).says("srv-1 is a voter");
    home.client("get kept").expect(0).says("kept 1");
    let log = fs::read_to_string(home.home().join("srv-1/server.log")).unwrap();
    assert!(log.lines().all(|line| line.starts_with('{')), "{log}");
}

#[test]
fn restart_refuses_a_node_run_by_a_supervisor() {
    let home = Background::new();
    let dir = home.cwd().join("other");
    let line = "addlb --foreground --cport 0 --sport 0 --http off --dir other";
    let mut lb = command(store_program(), home.cwd(), &line.split(' ').collect::<Vec<_>>());
    let mut lb = Running::start(lb.stderr(std::process::Stdio::null()));
    eventually("the load balancer", PATIENCE, || {
        fs::metadata(dir.join("lb-1/settings.json")).map_err(|error| error.to_string())
    });
    let mut restart = command(store_program(), home.cwd(), &["restart", "--all"]);
    let refused = finish(restart.env("STORE_DIR", &dir));
    refused.expect(1).complains("systemctl restart store-lb@lb-1");
    assert_eq!(lb.try_wait().unwrap(), None);
}
