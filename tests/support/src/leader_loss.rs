//! A scenario in which a cluster loses its leader while a client is writing.

use nix::sys::signal::Signal;

use super::cluster::TestCluster;
use super::process::signal;
use super::pulse::{Beats, Pulse};

/// Acknowledged writes before and after the loss.
pub const WRITES: u64 = 20;

/// What happens to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    Killed,
    /// It is as silent as a machine whose link is cut.
    Frozen,
    Stopped,
    HandsOver,
}

/// Where the client connects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    LoadBalancer,
    /// To the leader, and to the next server when a connection breaks.
    Servers,
}

/// Returns what the client has seen. Afterwards, all servers run again.
pub fn play(cluster: &mut TestCluster, loss: Loss, route: Route) -> Beats {
    let mut names = cluster.running();
    let leader = cluster.wait_for_servers(names.len());
    names.sort_by_key(|name| *name != leader);
    let pulse = Pulse::start(match route {
        Route::LoadBalancer => vec![cluster.lb_client()],
        Route::Servers => names.iter().map(|name| cluster.client_address(name)).collect(),
    });
    pulse.wait_for(WRITES);
    match loss {
        Loss::Killed => cluster.kill9(&leader),
        Loss::Frozen => signal(cluster.server(&leader).pid(), Signal::SIGSTOP),
        Loss::Stopped => cluster.stop(&leader),
        Loss::HandsOver => drop(cluster.store("transfer").expect(0)),
    }
    pulse.wait_for(WRITES);
    let beats = pulse.finish();
    if loss == Loss::Frozen {
        cluster.kill9(&leader);
    }
    if loss != Loss::HandsOver {
        cluster.start_server(&leader);
    }
    beats
}
