//! Tests that the directories of three replicas written by release b67f1a9 open with all their
//! data. See `tests/released/README.md`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use embed::{Network, NodeId, Replica, ReplicaConfig, RestoreError, StateMachine};

/// Remembers its commands.
#[derive(Default)]
struct Words(Vec<String>);

impl StateMachine for Words {
    type Reply = usize;

    fn apply(&mut self, _index: u64, command: &[u8]) -> usize {
        self.0.push(String::from_utf8_lossy(command).into_owned());
        self.0.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.join(" ").into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = String::from_utf8_lossy(snapshot).split_whitespace().map(str::to_owned).collect();
        Ok(())
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match item.path().is_dir() {
            true => copy(&item.path(), &to.join(item.file_name())),
            false => drop(fs::copy(item.path(), to.join(item.file_name())).unwrap()),
        }
    }
}

#[tokio::test]
async fn replicas_resume_from_released_snapshots_and_logs() {
    let _place = support::places::beside_another();
    let dir = tempfile::tempdir().unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    copy(&root.join("tests/released/b67f1a9/embedded"), dir.path());
    let network = Network::in_process([1, 2, 3].map(NodeId)).unwrap();
    let start = |id: u64| {
        let mut config = ReplicaConfig::new(network.clone(), dir.path().join(id.to_string()));
        config.deadline = Duration::from_secs(30);
        Replica::start(NodeId(id), config, Words::default()).unwrap()
    };
    // The second start finds the new format.
    for count in [21, 22] {
        let replicas = [1, 2, 3].map(start);
        assert_eq!(replicas[2].propose((count - 1).to_string()).await.unwrap(), count);
        let said: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        for replica in &replicas {
            assert_eq!(replica.read(|words| words.0.clone()).await.unwrap(), said);
        }
        for replica in &replicas {
            replica.stop();
            replica.stopped().await.unwrap();
        }
    }
}
