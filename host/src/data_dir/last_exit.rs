//! The note about a node that ended by itself: the reason, and when it restarts. The note is in the
//! node's folder, for `store status`. Load balancers do not know it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use base::os::files::{Disk, FileSystem as _};
use base::os::time::unix_ms;
use serde::{Deserialize, Serialize};

use super::{DataDir, Node};
use crate::output::CommandResult;
use crate::output::table::uptime;

/// The note.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastExit {
    /// The reason, for people.
    pub why: String,
    /// The time of the end, in milliseconds since 1970.
    pub at_ms: u64,
    /// The time of the restart, in milliseconds since 1970; `None` if there is none.
    pub again_ms: Option<u64>,
}

fn path(node: &Node) -> PathBuf {
    node.dir.join("ended")
}

/// Writes the note: why the node ended, and the pause before it restarts. The note is only a hint,
/// because the disk itself may have failed.
pub fn note(node: &Node, why: &str, pause: Option<Duration>) {
    let at_ms = unix_ms();
    let again_ms = pause.map(|pause| at_ms + pause.as_millis() as u64);
    let ended = LastExit { why: why.to_owned(), at_ms, again_ms };
    let _ = serde_json::to_vec(&ended).map(|text| Disk::replace(&path(node), &text));
}

/// Removes the note, because the node serves again or was asked to end.
pub(crate) fn forget(node: &Node) {
    // Usually there is no note.
    let _ = fs::remove_file(path(node));
}

/// The notes of all nodes in the folder.
pub fn all(data_dir: &DataDir) -> CommandResult<Vec<(Node, LastExit)>> {
    let noted = |node: Node| {
        let text = fs::read(path(&node)).ok()?;
        Some((node, serde_json::from_slice(&text).ok()?))
    };
    Ok(data_dir.nodes()?.into_iter().filter_map(noted).collect())
}

/// One line for each note.
pub fn lines(ended: &[(Node, LastExit)]) -> String {
    lines_at(ended, unix_ms())
}

fn lines_at(ended: &[(Node, LastExit)], now: u64) -> String {
    let line = |(node, ended): &(Node, LastExit)| {
        let (name, why) = (&node.name, &ended.why);
        match ended.again_ms.filter(|_| node.running().is_some()) {
            Some(again) => {
                let wait = uptime(again.saturating_sub(now).div_ceil(1000));
                format!("{name} restarts in {wait}: {why}\n")
            }
            None => {
                let ago = uptime(now.saturating_sub(ended.at_ms) / 1000);
                format!("{name} ended {ago} ago: {why}\n")
            }
        }
    };
    ended.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_says_why_until_the_node_serves_again() {
        let began_ms = unix_ms();
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        let node = data_dir.node("srv-1");
        fs::create_dir(&node.dir).unwrap();
        let lock = base::os::folder_lock::FolderLock::acquire(&node.dir).unwrap();
        assert_eq!(lines(&all(&data_dir).unwrap()), "");
        let at_once = || {
            let notes = all(&data_dir).unwrap();
            assert!((began_ms..=unix_ms()).contains(&notes[0].1.at_ms));
            lines_at(&notes, notes[0].1.at_ms)
        };
        note(&node, "its disk fails", Some(Duration::from_secs(20)));
        assert_eq!(at_once(), "srv-1 restarts in 20 s: its disk fails\n");
        drop(lock);
        note(&node, "its key is wrong", None);
        assert_eq!(at_once(), "srv-1 ended 0 s ago: its key is wrong\n");
        forget(&node);
        assert_eq!(all(&data_dir).unwrap(), []);
    }
}
