//! Uses the crate `store-embed`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use client::Access;
use embed::{
    ClusterKey, Failure, Index, Network, NodeId, ProposeError, ReadError, Replica, ReplicaConfig,
    RestoreError, StartError, State, StateMachine, Status, Term,
};

const LONG: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Reply = u64;

    fn apply(&mut self, _index: Index, command: &[u8]) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "not eight bytes")?);
        Ok(())
    }
}

/// Replicates a counter in the directory `dir`.
pub(crate) async fn embed(dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::in_process([NodeId(1)])?;
    let ReplicaConfig { network, dir, election_timeout, deadline: _, snapshot_entries } =
        ReplicaConfig::new(network, dir);
    let config = ReplicaConfig { network, dir, election_timeout, deadline: LONG, snapshot_entries };
    let replica: Replica<Counter> = Replica::start(NodeId(1), config, Counter::default())?;
    assert_eq!(replica.propose("three").await?, 5);
    assert_eq!(replica.read(|counter| counter.0).await?, 5);
    assert_eq!(replica.read_local(|counter| counter.0).await?, 5);
    let too_long = vec![0; embed::MAX_COMMAND_BYTES + 1_usize];
    assert!(matches!(replica.propose(too_long).await, Err(ProposeError::TooLarge(_))));
    replica.changes().wait_for(|status| status.leader == Some(replica.id())).await?;
    replica.stop();
    replica.stopped().await?;
    let Status { state, term, leader } = replica.status();
    assert!(state == State::Stopped && term > Term::MIN && leader.is_none());
    Ok(())
}

/// The rest only has to compile.
#[allow(dead_code, unused_variables, clippy::needless_pass_by_value)]
mod compiled {
    use super::*;

    fn variants_of_replicas(start: StartError, propose: ProposeError, read: ReadError) {
        match start {
            StartError::NotAMember(id) | StartError::Running(id) => {}
            StartError::Socket { address, source } => {}
            StartError::Thread(_) | StartError::Folder(_) | StartError::Panicked => {}
        }
        match propose {
            ProposeError::TooLarge(_) | ProposeError::NotExecuted => {}
            ProposeError::OutcomeUnknown | ProposeError::Stopped => {}
        }
        let (ReadError::NoLeader | ReadError::Stopped) = read;
        let (Failure::Disk(_) | Failure::Refused(_) | Failure::Panicked) = Failure::Panicked;
        let (State::Follower | State::Candidate | State::Leader | State::Stopped) = State::Leader;
    }

    fn networks(address: SocketAddr, file: &Path) -> Option<Access> {
        let keys = [ClusterKey::load(file).ok()?, ClusterKey::load_or_create(file).ok()?];
        let _: String = ClusterKey::from_bytes([0; 32]).fingerprint();
        let (network, a) =
            (Network::udp(ClusterKey::generate(), [(NodeId(1), address)]), NodeId(1));
        let _: Vec<NodeId> = network.members();
        network.cut(a, a);
        network.cut_one_way(a, a);
        network.isolate(a);
        network.heal(a, a);
        network.heal_all();
        let access = Access::by_key(&keys[0]).or(Access::default().with_user("name", "password"));
        (access.is_by_login() || access.is_by_tls()).then_some(access)
    }
}
