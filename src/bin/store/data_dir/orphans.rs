//! Nodes that run although their folder was deleted, for example by `rm -rf store-data`. They keep
//! their ports, and no lock names them any more. But they still have their lock files open.

use std::fs;
use std::path::{Path, PathBuf};

use super::{DataDir, Node};
use crate::output::{CommandResult, Failure};

/// Finds those whose folders were in the data folder, which may be gone as well. Returns them with
/// their process ids.
pub(crate) fn of(data_dir: &DataDir) -> Vec<(Node, u32)> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let dir = canonical(data_dir.dir());
    let pids = processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let orphan = |pid| Some((data_dir.node(&deleted(&dir, pid)?), pid));
    pids.filter_map(orphan).collect()
}

/// The path as the system shows it, also of a folder that does not exist.
fn canonical(dir: &Path) -> PathBuf {
    let beside = || Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
    dir.canonicalize().ok().or_else(beside).unwrap_or_else(|| dir.to_owned())
}

/// The name of the deleted folder in `dir` that the process uses.
fn deleted(dir: &Path, pid: u32) -> Option<String> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    files.flatten().find_map(|file| {
        let open = fs::read_link(file.path()).ok()?;
        let folder = Path::new(open.to_str()?.strip_suffix("/lock (deleted)")?);
        let name = folder.file_name()?.to_str()?;
        (folder.parent() == Some(dir)).then(|| name.to_owned())
    })
}

/// Fails if there are any. They would be in the way of new nodes.
pub(crate) fn refuse(data_dir: &DataDir) -> CommandResult {
    let orphans = of(data_dir);
    if orphans.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = orphans.iter().map(|(node, _)| &*node.name).collect();
    let pids: Vec<_> = orphans.iter().map(|(_, pid)| pid.to_string()).collect();
    Err(Failure::refused(format!(
        "{} still run, although their folders in {} were deleted: `kill {}` ends them",
        names.join(", "),
        data_dir.dir().display(),
        pids.join(" ")
    )))
}
