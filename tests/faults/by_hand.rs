//! Tests adding, stopping and removing nodes one at a time, and the output of those commands.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::ports::free_port;
use support::process::signal;

#[test]
fn nodes_are_added_by_hand_with_short_options() {
    let home = Background::new();
    let cport = free_port();
    let sport = free_port();
    home.store(&format!("addlb -cip 127.0.0.1 -cport {cport} -sip 127.0.0.1 -sport {sport}"))
        .expect(0)
        .says("Distributed Key Value Store.")
        .says(&format!("Adding Load Balancer at [clients 127.0.0.1:{cport}"))
        .says("Starting Load Balancer with pid[");
    let first = free_port();
    home.store(&format!(
        "addsrv -cip 127.0.0.1 -cport {first} -sip 127.0.0.1 -sport {} -lbport {sport} -lbIp 127.0.0.1",
        free_port()
    ))
    .expect(0)
    .says(&format!("Adding Server @ clients 127.0.0.1:{first}"))
    .says("Starting Server with pid[")
    .says("waits for 1 more server");
    // The second server completes the cluster, and gets its role.
    home.store(&format!("addsrv --cport {} --sport {}", free_port(), free_port()))
        .expect(0)
        .says("srv-2 is registered");
    eventually("a leader", PATIENCE, || {
        let status = home.store("status").out;
        if status.contains("leader srv-") { Ok(()) } else { Err(status) }
    });
    // Another one joins a cluster that is there already.
    let joined = home
        .store(&format!("addsrv --cport {} --sport {}", free_port(), free_port()))
        .expect(0)
        .says("srv-3 is registered")
        .says("waits for the leader to admit it")
        // A learner, unless it votes before that is said.
        .says("srv-3 is server 3, ")
        .says("srv-3 is a voter: server 3, follower, in sync");
    println!("a third server joins an empty cluster: {:?}", joined.took);
    home.store("addsrv --name srv-3")
        .expect(1)
        .complains("already runs")
        .complains("store stop srv-3");
    home.store("addlb").expect(1).complains("lb-1 already runs").complains("another with --name");
    let status = home.store("status --json").expect(0);
    let status: serde_json::Value = serde_json::from_str(&status.out).unwrap();
    assert_eq!(status["servers"].as_object().unwrap().len(), 3, "{status}");
    assert_eq!(status["lb"]["expect"], 2, "{status}");

    // A server that is killed comes back where it was.
    let pid = status["servers"]["srv-3"]["pid"].as_u64().unwrap() as u32;
    signal(pid, Signal::SIGKILL);
    // Its threads end one after the other, and the last one lets go of the folder.
    let folder = home.home().join("srv-3");
    eventually("srv-3 is gone", PATIENCE, || match base::os::folder_lock::holder(&folder) {
        None => Ok(()),
        Some(pid) => Err(pid.to_string()),
    });
    let client = status["servers"]["srv-3"]["client"].as_str().unwrap();
    home.store("addsrv --name srv-3")
        .expect(0)
        .says(&format!("serves clients at {client}"))
        .says("srv-3 is a voter: server 3");

    // The same for a program.
    let line = format!("addsrv --json --cport {} --sport {}", free_port(), free_port());
    let told = home.store(&line).expect(0);
    let told: Vec<Value> =
        told.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let steps: Vec<_> = told.iter().map(|line| line["step"].as_str().unwrap()).collect();
    let wanted = ["started", "serving", "registered", "member", "voter"];
    let mut rest = steps.iter();
    assert!(wanted.iter().all(|step| rest.any(|told| told == step)), "{steps:?}");
    assert!(told.iter().all(|line| line["name"] == "srv-4"), "{told:?}");
    assert_eq!(told.last().unwrap()["id"], 4, "{told:?}");

    // `--wait 0` does not wait.
    let line = format!("addsrv --wait 0 --cport {} --sport {}", free_port(), free_port());
    home.store(&line).expect(0).says("srv-5 is server 5");
    // A removed server reports that when it returns.
    eventually("srv-4 is no member", PATIENCE, || match home.store("removesrv srv-4") {
        finished if finished.code == 0 => Ok(()),
        finished => Err(finished.err),
    });
    eventually("srv-4 has ended", PATIENCE, || match home.store("addsrv --name srv-4") {
        finished if finished.out.contains("was removed from the cluster, as server 4") => {
            finished.expect(0).says("srv-4 is a voter: server 6");
            Ok(())
        }
        finished => Err(finished.err),
    });
    home.store("down").expect(0);
    home.store("status").expect(3).says("stopped").complains("`store up`");
}
