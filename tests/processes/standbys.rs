//! Tests every command that concerns a standby, on a single machine.

use serde_json::Value;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;

/// Waits until the status is as wanted.
fn await_status(home: &Background, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    eventually(what, PATIENCE, || {
        let text = home.store("status --json").out;
        serde_json::from_str(&text).ok().filter(&is_wanted).ok_or(text)
    })
}

fn with_standby(voters: usize) -> Background {
    let home = Background::new();
    home.store("up --standby").expect(2).complains("name that cluster's hosts with --join");
    home.up(voters);
    home.client("set early 1").expect(0);
    home.store("addsrv --name far --standby").expect(0).says("far is a standby");
    home
}

#[test]
fn a_standby_shows_its_lag_and_votes_only_after_a_switchover() {
    let home = with_standby(2);
    let status =
        await_status(&home, "no lag", |it| it["servers"]["far"]["standby_lag"]["bytes"] == 0);
    let http = status["lb"]["http"].as_str().unwrap().parse().unwrap();
    eventually("the lag in the metrics", PATIENCE, || {
        let metrics = support::http::get(http, "/metrics").unwrap().body;
        metrics.find("store_lb_standby_lag_seconds{server=\"far\"} 0").ok_or(metrics)
    });
    home.store("backup copy --name far").expect(0).complains("1 items").complains("from far");

    home.client("set late xxx").expect(0);
    home.store("switchover").expect(1).complains("the standbys are far");
    home.store("switchover far").expect(1).complains("only far would vote");
    home.store("switchover far srv-9").expect(1).complains("no member is called srv-9");

    for _ in 0..2 {
        home.store("switchover far --force").expect(0).says("Voters: far. far leads.");
    }
    assert_eq!(home.store("config get voters").out, "1\n");
    // The options of the servers are the old ones, and change nothing.
    home.store("down").expect(0);
    home.store("start lb-1 far").expect(0);
    home.client("get late").expect(0).says("xxx");
    home.store("start srv-1").expect(0);
    await_status(&home, "a standby", |it| it["servers"]["srv-1"]["standby_lag"].is_object());
    home.store("status").says("Standby srv-1: ").says("give it --standby at its next start");
    home.store("stop srv-1").expect(0);
    home.client(&format!("set later {}", "x".repeat(5_000))).expect(0);
    await_status(&home, "the lag of an absent standby", |status| {
        let lag = &status["servers"]["srv-1"]["standby_lag"];
        lag["bytes"].as_u64() > Some(5_000) && lag["ms"].as_u64() > Some(1_500)
    });
    home.store("switchover far srv-1 --timeout 1s").expect(3).complains("waiting for srv-1");
    home.client("set latest 1").expect(0);
}

#[test]
fn standby_recovery_requires_the_leader_to_be_down_and_fences_it() {
    let home = with_standby(1);
    let recover = "recover store-data/far --i-understand-data-may-be-lost";
    home.store("backup copy --name far").expect(0);
    home.store("stop far").expect(0);
    home.client("set stranded 1").expect(0);
    home.store("stop lb-1").expect(0);
    home.store(recover).expect(1).complains("the leader srv-1 still answers");
    home.store("down").expect(0);
    home.store(recover).expect(0).says("Its data reach up to 20");
    home.store("start lb-1 far").expect(0);
    home.client("get early").expect(0);
    home.client("get stranded").expect(1);
    home.client("set recovered 1").expect(0);

    home.store("start srv-1");
    eventually("the old leader stops", PATIENCE, || {
        let is_marked = home.home().join("srv-1/superseded").exists();
        (is_marked && home.pids().len() == 2).ok_or_else(String::new)
    });
    await_status(&home, "the finding", |it| it["stopped_rivals"][0]["writes"] == 1);
    home.store("status").says("has 1 write ").says("store clear-rivals");
    home.store("clear-rivals").expect(0).says("srv-1");
    assert!(!home.store("status").out.contains("rival"));
    home.store("down").expect(0);
    home.store("start srv-1").expect(1).complains("so it serves no more");
    home.store("keystore store-data/srv-1").expect(0).says("stranded");
    home.store("verify store-data/srv-1").expect(0);
}
