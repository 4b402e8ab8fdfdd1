//! A note that records why a node exited on its own, and when it will restart.
//!
//! The note is stored in the node's directory, where `store status` reads it, because load
//! balancers do not have this information.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use base::os::files::{Disk, FileSystem as _};
use base::os::time::unix_ms;
use serde::{Deserialize, Serialize};

use super::{DataDir, Node};
use crate::output::CommandResult;
use crate::output::table::uptime;

/// The reason and time of a node's last unrequested exit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastExit {
    /// A human-readable reason.
    pub why: String,
    /// The time of the exit, in Unix milliseconds.
    pub at_ms: u64,
    /// The time of the planned restart in Unix milliseconds, or `None` if the node stays down.
    pub again_ms: Option<u64>,
}

fn path(node: &Node) -> PathBuf {
    node.dir.join("ended")
}

/// Records why the node exited, and the `pause` before it restarts. Errors are ignored, because the
/// disk itself may have failed.
pub fn record(node: &Node, why: &str, pause: Option<Duration>) {
    let at_ms = unix_ms();
    let again_ms = pause.map(|pause| at_ms + pause.as_millis() as u64);
    let ended = LastExit { why: why.to_owned(), at_ms, again_ms };
    let _ = serde_json::to_vec(&ended).map(|text| Disk::replace(&path(node), &text));
}

/// Removes the note, after the node has begun to serve again or was asked to stop.
pub(crate) fn clear(node: &Node) {
    // Ignore errors, because usually there is no note.
    let _ = fs::remove_file(path(node));
}

/// Returns the notes of all nodes in the data directory that have one.
pub fn read_all(data_dir: &DataDir) -> CommandResult<Vec<(Node, LastExit)>> {
    let noted = |node: Node| {
        let text = fs::read(path(&node)).ok()?;
        Some((node, serde_json::from_slice(&text).ok()?))
    };
    Ok(data_dir.nodes()?.into_iter().filter_map(noted).collect())
}

/// Formats the notes for the user, one per line.
pub fn format_lines(ended: &[(Node, LastExit)]) -> String {
    format_lines_at(ended, unix_ms())
}

fn format_lines_at(ended: &[(Node, LastExit)], now: u64) -> String {
    let line = |(node, ended): &(Node, LastExit)| {
        let name = &node.name;
        let why = &ended.why;
        match ended.again_ms.filter(|_| node.running_pid().is_some()) {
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
    fn note_reports_the_exit_until_it_is_removed() {
        let began_ms = unix_ms();
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        let node = data_dir.node("srv-1");
        fs::create_dir(&node.dir).unwrap();
        let lock = base::os::folder_lock::FolderLock::acquire(&node.dir).unwrap();
        assert_eq!(format_lines(&read_all(&data_dir).unwrap()), "");
        let at_once = || {
            let notes = read_all(&data_dir).unwrap();
            assert!((began_ms..=unix_ms()).contains(&notes[0].1.at_ms));
            format_lines_at(&notes, notes[0].1.at_ms)
        };
        record(&node, "its disk fails", Some(Duration::from_secs(20)));
        assert_eq!(at_once(), "srv-1 restarts in 20 s: its disk fails\n");
        drop(lock);
        record(&node, "its key is wrong", None);
        assert_eq!(at_once(), "srv-1 ended 0 s ago: its key is wrong\n");
        clear(&node);
        assert_eq!(read_all(&data_dir).unwrap(), []);
    }
}
