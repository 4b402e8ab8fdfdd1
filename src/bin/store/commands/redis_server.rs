//! `store redis-server`: runs a host in place of Redis, with Redis's configuration and files.

use std::time::Instant;

use config::HostConfig;
use host::data_dir::launcher::Launcher;
use host::output::CommandResult;
use host::run::{self, Mode};

use super::up;
use crate::command_line::UpArgs;

/// Runs `store redis-server` until the host stops, or with `daemonize yes` until it serves.
pub(crate) fn run(args: &UpArgs, mut config: HostConfig) -> CommandResult {
    let began = Instant::now();
    up::check_demo(args, &config)?;
    up::shards::check_mode(args, &config)?;
    let data_dir = run::prepare(&mut config)?;
    match Mode::choose(&config, &data_dir)? {
        Mode::Serve => run::serve(config, &data_dir, Launcher::RedisServer),
        Mode::Daemonize(lock) => run::daemonize(lock),
        // This is the mode for `--demo`, and for `daemonize yes` on a directory that is in use.
        Mode::NodesOnly => up::start_cluster(args, config, began),
    }
}
