//! Tests replicas of the `embed` crate. A leader that stalls steps down and fails its pending
//! commands.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use embed::*;

/// More than any test should ever need, less than anybody waits.
const PATIENCE: Duration = Duration::from_secs(30);

/// Remembers its commands.
#[derive(Default)]
struct Words {
    said: Vec<String>,
    was_restored: bool,
}

impl StateMachine for Words {
    type Reply = usize;

    fn apply(&mut self, _index: Index, command: &[u8]) -> usize {
        self.said.push(String::from_utf8_lossy(command).into_owned());
        self.said.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.said.join(" ").into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let text = std::str::from_utf8(snapshot).map_err(|error| error.to_string())?;
        self.said = text.split_whitespace().map(str::to_owned).collect();
        self.was_restored = true;
        Ok(())
    }
}

/// The network of a cluster, and the folders of its replicas.
struct Cluster {
    network: Network,
    folders: tempfile::TempDir,
}

impl Cluster {
    fn of(size: u64) -> Self {
        let network = Network::in_process((1..=size).map(NodeId)).unwrap();
        Cluster { network, folders: tempfile::tempdir().unwrap() }
    }

    fn folder(&self, id: u64) -> PathBuf {
        self.folders.path().join(id.to_string())
    }

    fn try_start(&self, id: u64) -> Result<Replica<Words>, StartError> {
        let config = ReplicaConfig::new(self.network.clone(), self.folder(id));
        let config = ReplicaConfig { deadline: PATIENCE, snapshot_entries: 16, ..config };
        Replica::start(NodeId(id), config, Words::default())
    }

    fn start(&self, id: u64) -> Replica<Words> {
        self.try_start(id).unwrap()
    }

    /// Has numbers said until each of these replicas has taken three snapshots. By then, their logs
    /// no longer begin at the first entry. Returns the numbers.
    async fn fill(&self, replicas: &[&Replica<Words>]) -> Vec<String> {
        let mut said = Vec::new();
        for replica in replicas {
            let path = self.folder(replica.id().0).join("keystore-file");
            // The first one is that of a new folder.
            let mut snapshots = BTreeSet::new();
            while snapshots.len() < 4 {
                said.push(said.len().to_string());
                replica.propose(said[said.len() - 1].clone()).await.unwrap();
                let (_, meta) = storage::keystore_file::load(&path).unwrap().unwrap();
                snapshots.insert(meta.index);
            }
        }
        said
    }
}

/// Waits until `replica` sees what `wanted` says.
async fn wait<M: StateMachine>(replica: &Replica<M>, wanted: impl Fn(&Status) -> bool) -> Status {
    let mut changes = replica.changes();
    let waited = tokio::time::timeout(PATIENCE, changes.wait_for(wanted)).await;
    *waited.expect("in time").expect("the replica runs")
}

/// The leader that all of them follow.
async fn leader_of<'a>(replicas: &[&'a Replica<Words>]) -> &'a Replica<Words> {
    loop {
        let leader = replicas.iter().find(|replica| replica.status().state == State::Leader);
        let id = leader.map(|leader| leader.id());
        if let Some(leader) = leader
            && replicas.iter().all(|replica| replica.status().leader == id)
        {
            return leader;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn words(replica: &Replica<Words>) -> Vec<String> {
    replica.read(|words| words.said.clone()).await.unwrap()
}

async fn stop(replica: Replica<Words>) {
    replica.stop();
    replica.stopped().await.unwrap();
    assert_eq!(replica.status().state, State::Stopped);
}

#[tokio::test]
async fn any_replica_takes_commands() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(3);
    let replicas = [1, 2, 3].map(|id| cluster.start(id));
    let [a, b, c] = &replicas;
    let leader = leader_of(&[a, b, c]).await;
    let follower = replicas.iter().find(|replica| replica.id() != leader.id()).unwrap();
    assert_eq!(leader.propose("one").await, Ok(1));
    assert_eq!(follower.propose("two").await, Ok(2));
    for replica in &replicas {
        assert_eq!(words(replica).await, ["one", "two"]);
    }
}

#[tokio::test]
async fn replicas_of_several_processes_find_each_other() {
    let _place = support::places::beside_another();
    // No other test has this address, and the system assigns no such ports.
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let address = |id| SocketAddr::from(([127, 200, high, low], 30_000 + id as u16));
    let members = [1, 2, 3].map(|id| (NodeId(id), address(id)));
    let key = ClusterKey::generate();
    let folders = tempfile::tempdir().unwrap();
    let replicas = members.map(|(id, _)| {
        // Each process has a network of its own.
        let network = Network::udp(key.clone(), members);
        let config = ReplicaConfig::new(network, folders.path().join(id.to_string()));
        let config = ReplicaConfig { deadline: PATIENCE, ..config };
        Replica::start(id, config, Words::default()).unwrap()
    });
    for (number, replica) in (1..).zip(&replicas) {
        assert_eq!(replica.propose("word").await, Ok(number));
    }
}

#[tokio::test]
async fn long_isolated_replica_receives_a_snapshot() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(3);
    let replicas = [1, 2, 3].map(|id| cluster.start(id));
    let [a, b, c] = &replicas;
    let leader = leader_of(&[a, b, c]).await;
    let away = replicas.iter().find(|replica| replica.id() != leader.id()).unwrap();
    cluster.network.isolate(away.id());
    let others: Vec<_> = replicas.iter().filter(|replica| replica.id() != away.id()).collect();
    let said = cluster.fill(&others).await;
    assert_eq!(away.read_local(|words| words.said.len()).await, Ok(0));
    cluster.network.heal_all();
    assert_eq!(words(away).await, said);
    assert_eq!(away.read_local(|words| words.was_restored).await, Ok(true));
}

#[tokio::test]
async fn leader_steps_down_when_its_incoming_link_is_cut() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(2);
    let replicas = [1, 2].map(|id| cluster.start(id));
    let [a, b] = &replicas;
    let leader = leader_of(&[a, b]).await;
    let follower = if leader.id() == a.id() { b } else { a };
    // The follower hears its leader, which hears nothing and so steps down.
    cluster.network.cut_one_way(follower.id(), leader.id());
    wait(leader, |status| status.state != State::Leader).await;
    cluster.network.heal(leader.id(), follower.id());
    leader_of(&[a, b]).await;
    assert_eq!(follower.propose("again").await, Ok(1));
}

#[tokio::test]
async fn replicas_recover_their_state_after_a_restart() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(3);
    let mut expected = Vec::new();
    for life in 0..3 {
        let replicas = [1, 2, 3].map(|id| cluster.start(id));
        for number in 0..20 {
            let word = format!("{life}-{number}");
            replicas[number % 3].propose(word.clone()).await.unwrap();
            expected.push(word);
        }
        for replica in &replicas {
            assert_eq!(words(replica).await, expected);
        }
        for replica in replicas {
            stop(replica).await;
        }
    }
}

#[tokio::test]
async fn damaged_snapshot_is_repaired_from_other_replicas() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(3);
    let replicas = [1, 2, 3].map(|id| cluster.start(id));
    let said = cluster.fill(&[&replicas[0]]).await;
    let [broken, _b, _c] = replicas;
    stop(broken).await;
    let path = cluster.folder(1).join("keystore-file");
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert_eq!(words(&cluster.start(1)).await, said);
}

#[tokio::test]
async fn start_fails_if_the_state_machine_rejects_its_snapshot() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(1);
    let replica = cluster.start(1);
    cluster.fill(&[&replica]).await;
    stop(replica).await;
    let config = ReplicaConfig::new(cluster.network.clone(), cluster.folder(1));
    let error = Replica::start(NodeId(1), config, Picky).unwrap_err().to_string();
    assert!(error.contains("1/keystore-file") && error.contains("not for me"), "{error}");
}

/// Takes no snapshot.
#[derive(Debug)]
struct Picky;

impl StateMachine for Picky {
    type Reply = ();

    fn apply(&mut self, _index: Index, _command: &[u8]) {}

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) -> Result<(), RestoreError> {
        Err("not for me".into())
    }
}

#[tokio::test]
async fn unknown_ids_duplicate_starts_and_oversized_commands_are_rejected() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(1);
    assert!(matches!(cluster.try_start(2), Err(StartError::NotAMember(NodeId(2)))));
    let replica = cluster.start(1);
    assert!(matches!(cluster.try_start(1), Err(StartError::Running(NodeId(1)))));
    let long = replica.propose(vec![b'x'; MAX_COMMAND_BYTES + 1]).await;
    assert_eq!(long, Err(ProposeError::TooLarge(MAX_COMMAND_BYTES + 1)));
    stop(replica).await;
    stop(cluster.start(1)).await;
}

#[tokio::test]
async fn stop_fails_pending_proposals_and_reads() {
    let _place = support::places::beside_another();
    let cluster = Cluster::of(2);
    let replica = cluster.start(1);
    let proposed = replica.propose("never");
    let read = replica.read(|words| words.said.len());
    let stop = async {
        tokio::task::yield_now().await;
        replica.stop();
    };
    let (proposed, read, ()) = tokio::join!(proposed, read, stop);
    assert_eq!(proposed, Err(ProposeError::Stopped));
    assert!(read.is_err());
    replica.stopped().await.unwrap();
}
