//! `store stop`: stops one node.

use host::data_dir::DataDir;
use host::data_dir::command_lock::CommandLock;
use host::output::{CommandResult, complain, say};
use host::process::lifeline::{self, Greeting};
use host::supervisor::stop::{self, Process};

use crate::command_line::StopArgs;

/// Runs `store stop`.
pub(crate) fn run(args: &StopArgs) -> CommandResult {
    let data_dir = DataDir::at(args.data_dir.dir())?;
    let find = || data_dir.find(&args.name).map(Process::of);
    let mut found = find();
    if !matches!(found, Ok(Some(_))) && data_dir.lock_file().exists() {
        // Another command may be starting the node, so wait for it and look again.
        let _lock = CommandLock::acquire(&data_dir)?;
        found = find();
    }
    let found = found?;

    // Tell a foreground supervisor first, so that it does not restart the node.
    lifeline::send_request(data_dir.dir(), &Greeting::Stop(args.name.clone()));
    if found.is_none() {
        say!("{} is not running.", args.name);
    }
    stop::stop_processes(found)?;

    // A stopping node saves the acknowledgements of blocking pops that it could not deliver.
    if let pops @ 1.. = frontend::unsent_acks(&data_dir.find(&args.name)?.dir).len() {
        let name = &args.name;
        complain!(
            "store: warning: {name} could not tell the cluster whether its clients got their last \
             blocking pops ({pops}). The cluster keeps their elements, until `store start {name}` \
             or Redis's command `INDOUBT` settles them."
        );
    }
    Ok(())
}
