//! `store stop`: stops one node.

use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node};
use crate::options::command_line::StopArgs;
use crate::output::{CommandResult, Failure, say};
use crate::supervisor::stop::end;

/// Runs `store stop NAME`.
pub(crate) fn run(args: &StopArgs) -> CommandResult {
    let data_dir = DataDir::at(args.data_dir.dir())?;
    let mut found = find(&data_dir, &args.name);
    if !matches!(found, Ok((_, Some(_)))) && data_dir.lock_file().exists() {
        // Another command may be starting the node.
        let _lock = CommandLock::wait(&data_dir)?;
        found = find(&data_dir, &args.name);
    }
    match found? {
        (node, Some(pid)) => end(&[(node, pid)]),
        (node, None) => {
            say!("{} does not run.", node.name);
            Ok(())
        }
    }
}

/// Finds the node with that name, and its process.
pub(super) fn find(data_dir: &DataDir, name: &str) -> CommandResult<(Node, Option<u32>)> {
    let nodes = data_dir.nodes()?;
    if let Some(node) = nodes.iter().find(|node| node.name == name) {
        return Ok((node.clone(), node.running()));
    }
    let names: Vec<_> = nodes.iter().map(|node| &*node.name).collect();
    let known = match names.is_empty() {
        true => "it holds none".to_owned(),
        false => format!("it holds {}", names.join(", ")),
    };
    Err(Failure::usage(format!(
        "there is no node {name} in {}: {known}; choose another folder with --dir",
        data_dir.dir().display()
    )))
}
