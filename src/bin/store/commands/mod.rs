//! The implementations of the commands, most of them in a module of the same name. Their options
//! and help are in `command_line`.

mod addlb;
mod addsrv;
mod backup;
mod clear_rivals;
mod config;
mod doctor;
mod down;
mod healthcheck;
mod log_and_keystore;
mod manual;
mod migrate;
mod pre_stop;
mod recover;
mod redis_server;
mod removelb;
mod removesrv;
mod reset_time;
mod restart;
mod restore;
mod run;
mod server_files;
mod shards;
mod start;
mod status;
mod stop;
mod switchover;
mod transfer;
mod up;
mod user;
mod verify;

use host::output::CommandResult;

use crate::command_line::{Command, Invocation};

/// Runs a command, which has already been pointed at the shard that `--shard` names.
pub(crate) fn dispatch(invocation: Invocation) -> CommandResult {
    let Invocation { command, config: host, shard, .. } = invocation;
    let is_single = shard.is_some();
    match command {
        Command::RedisServer(args) => redis_server::run(&args, host),
        Command::Up(args) => up::run(&args, host),
        Command::Healthcheck => healthcheck::run(),
        Command::PreStop(args) => pre_stop::run(&args),
        Command::Addlb(_) => addlb::run(&host.options),
        Command::Addsrv(args) => addsrv::run(&args, &host.options),
        Command::Run(args) => run::run(&args, &host.options),
        Command::Status(args) => status::run(&args),
        Command::Doctor(args) => doctor::run(&args, is_single),
        Command::Start(args) => start::run(&args, &host.options),
        Command::Restart(args) => restart::run(&args, &host.options, is_single),
        Command::Config(args) => config::run(&args, is_single),
        Command::User(args) => user::run(&args, is_single),
        Command::Stop(args) => stop::run(&args),
        Command::Down(args) => down::run(&args, is_single),
        Command::Removesrv(args) => removesrv::run(&args),
        Command::Switchover(args) => switchover::run(&args),
        Command::Shards(args) => shards::run(&args),
        Command::Transfer(args) => transfer::run(&args),
        Command::Removelb(args) => removelb::run(&args),
        Command::ClearRivals(args) => clear_rivals::run(&args, is_single),
        Command::ResetTime(args) => reset_time::run(&args, is_single),
        Command::Log(args) => log_and_keystore::log(&args),
        Command::Keystore(args) => log_and_keystore::keystore(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Migrate(args) => migrate::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::pages(&args),
    }
}
