//! Tests switchovers in which the operator makes mistakes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::background::Background;
use support::certificates::write_certificates;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{command, signal, store_program};

fn await_status(home: &Background, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    eventually(what, PATIENCE, || {
        let text = home.store("status --json").out;
        serde_json::from_str(&text).ok().filter(&is_wanted).ok_or(text)
    })
}

fn voters(status: &Value) -> Vec<&str> {
    let servers = status["servers"].as_object().into_iter().flatten();
    servers.filter(|(_, it)| it["vote"] == "voter").map(|(name, _)| name.as_str()).collect()
}

#[test]
fn the_leader_finishes_a_switchover_whose_command_is_interrupted() {
    let home = Background::new();
    home.up(3);
    let far = ["far-1", "far-2", "far-3"];
    for name in far {
        home.store(&format!("addsrv --name {name} --standby")).expect(0);
    }
    let mut switchover = command(store_program(), home.cwd(), &["switchover", &far.join(",")]);
    let mut switchover = switchover.stderr(Stdio::piped()).spawn().unwrap();
    let mut steps = BufReader::new(switchover.stderr.take().unwrap()).lines().map(Result::unwrap);
    let has_begun = steps.any(|step| step.contains("begins") || step.contains("becomes a voter"));
    signal(switchover.id(), Signal::SIGINT);
    switchover.wait().unwrap();
    assert!(has_begun);
    let status = await_status(&home, "its end", |status| {
        let is_healthy = status["well"] == true;
        assert!(!is_healthy || voters(status).len() == 3, "{status}");
        is_healthy && voters(status) == far
    });
    assert_eq!(status["wanted_voters"], 3);
    home.client("set key value").expect(0);
}

#[test]
fn switchover_refuses_a_server_that_serves_no_clients() {
    let home = Background::new();
    write_certificates(&home);
    let ip = home.lb.ip();
    home.store(&format!("up --servers 1 --ip {ip} --tls-cert cert.pem --tls-key key.pem"))
        .expect(0);
    home.store("addsrv --name far --standby --wait 0");
    await_status(&home, "a closed standby", |it| it["servers"]["far"]["closed"].is_string());
    home.store("switchover far")
        .expect(1)
        .complains("far serves no clients")
        .complains("--tls-cert");
    await_status(&home, "the same voter", |status| voters(status) == ["srv-1"]);
}
