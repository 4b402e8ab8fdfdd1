//! Measures client latency when one server's disk or CPU becomes slow.

use std::time::Duration;

use support::cluster::TestCluster;
use support::errors::{Call, Errors, Fault};
use support::ports::free_port;
use support::starved::Starved;

use crate::onset;

/// Long and short pauses of a process that stands still.
const PAUSES: [Duration; 2] = [Duration::from_millis(450), Duration::from_millis(90)];

/// Prints what a client of a healthy server waits when another one becomes slow.
pub(crate) fn measure() {
    println!("| slow | its trouble | {}", onset::COLUMNS);
    for (role, servers) in [("leader", 3), ("follower", 3), ("leader", 5), ("follower", 5)] {
        for (trouble, pause) in [
            ("a sync takes 200 ms", None),
            ("it stands still for 450 of 500 ms", Some(PAUSES[0])),
            ("it stands still for 90 of 100 ms", Some(PAUSES[1])),
        ] {
            let trial = || trial(servers, role == "follower", pause);
            onset::row(&format!("{role} of {servers}"), trouble, trial);
        }
    }
}

/// One server stands still for this `pause` again and again, or else its syncs are slow.
fn trial(servers: usize, is_follower: bool, pause: Option<Duration>) -> onset::Figures {
    let errors = Errors::build();
    let mut cluster = TestCluster::empty(servers);
    cluster.start_lb();
    for number in 1..=servers {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_as(&errors.prefix(), &format!("srv-{number}"), &ports);
    }
    let leader = cluster.wait_for_servers(servers);
    let mut names = cluster.running();
    names.sort_by_key(|name| *name != leader);
    let slow = &names[usize::from(is_follower)];
    onset::around(cluster.client_address(&names[2]), || {
        if pause.is_none() {
            let path = format!("/{slow}/");
            errors.fail(&Fault { calls: &[Call::Sync], errno: -200, times: None, path: &path });
        }
        pause.map(|pause| Starved::new(cluster.server(slow).pid(), pause))
    })
}
