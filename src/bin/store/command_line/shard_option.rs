//! The option `--shard N`, which points a command at one shard of a deployment.
//!
//! A command that takes the option needs no code for it. Before the command runs, its `--dir` or
//! `--lb` is replaced with that of the chosen shard.

use clap::{Arg, ArgMatches};
use config::Origin;
use config::options::DIR;
use host::operator::shards::find_shard;
use host::output::{CommandResult, Failure};
use model::shards::ShardId;

use super::{ClusterArgs, DataDirArgs, Invocation};

/// The id of the argument. `backup`, `restore` and `migrate` define a `--shard` of their own.
const ID: &str = "one-shard";

/// Adds `--shard` to `command` if it takes that option.
pub(super) fn add_to(command: clap::Command) -> clap::Command {
    let default = match command.get_name() {
        "config" | "user" | "reset-time" | "clear-rivals" | "doctor" | "down" => "all shards",
        "restart" => "with --all, all shards",
        "status" | "transfer" | "switchover" | "removesrv" | "removelb" => {
            "the shard that --lb or --dir names"
        }
        "start" | "stop" | "addsrv" | "addlb" | "log" | "keystore" => "the shard that --dir names",
        _ => return command,
    };
    command.arg(
        Arg::new(ID)
            .long("shard")
            .value_name("N")
            .value_parser(clap::value_parser!(ShardId).range(1..))
            .help(format!("Act only on this shard of a sharded deployment [default: {default}]")),
    )
}

/// Returns the value of `--shard` in a parsed command line.
pub(super) fn value(program: &ArgMatches) -> Option<ShardId> {
    program.subcommand()?.1.try_get_one(ID).ok()?.copied()
}

impl Invocation {
    /// Points the command at the shard that `--shard` names, if that option was given.
    ///
    /// # Errors
    /// Fails if there is no such shard, or if the command needs the shard's files and the data
    /// directory does not have them.
    pub(crate) fn select_shard(&mut self) -> CommandResult {
        let Some(id) = self.shard else { return Ok(()) };
        let data_dir = DataDirArgs { dir: self.explicit_dir() };
        let named = ClusterArgs { lbs: self.lbs(), data_dir };
        let shard = find_shard(&named, id)?;
        if let Some(cluster) = self.command.cluster_args() {
            *cluster = shard;
        } else if let Some(hosts) = shard.lbs.typed() {
            return Err(Failure::usage(format!(
                "shard {id} has no nodes in {}: run this command on one of its hosts ({hosts}), and \
                 name its data directory with --dir",
                named.data_dir.dir().display()
            )));
        } else if let Some(data_dir) = self.command.data_dir() {
            *data_dir = shard.data_dir;
        } else {
            self.config.options.parse(&DIR, shard.data_dir.dir(), Origin::CommandLine)?;
        }
        Ok(())
    }
}
