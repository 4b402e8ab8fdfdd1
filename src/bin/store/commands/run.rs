//! `store run`: runs one server of a fixed cluster, whose members are listed in a configuration
//! file and which has no load balancer.

use std::path::Path;

use base::input::cluster_file::ClusterFile;
use config::Config;
use config::options::LOG_FORMAT;
use host::data_dir::Node;
use host::node::fixed_server::{Paths, serve_member};
use host::node::lifecycle;
use host::output::{CommandResult, Failure};

use crate::command_line::RunArgs;

/// Runs `store run`.
pub(crate) fn run(args: &RunArgs, options: &Config) -> CommandResult {
    let paths = paths(args)?;
    let cluster = ClusterFile::load(&paths.config).map_err(|e| Failure::usage(e.to_string()))?;
    let node = Node { name: format!("srv-{}", args.pid), dir: paths.dir.clone() };
    lifecycle::run(&node, options.get(LOG_FORMAT), false, || {
        serve_member(options, args.pid, args.key.clone(), paths, cluster, &node)
    })
}

fn paths(args: &RunArgs) -> CommandResult<Paths> {
    let (config, log, keystore) = match (&args.config, args.paths.as_slice()) {
        (Some(config), [log, keystore]) | (None, [config, log, keystore]) => {
            (config, log, keystore)
        }
        // With all three paths given, `--config` names a TOML file with options.
        (Some(file), [config, log, keystore])
            if file.extension().is_some_and(|it| it == "toml") =>
        {
            (config, log, keystore)
        }
        (Some(_), _) => {
            return Err(Failure::usage(
                "with --config, give the pid, the log-file and the keystore-file only",
            ));
        }
        (None, _) => {
            return Err(Failure::usage(
                "give the pid, the configuration, the log-file and the keystore-file: \
                     store run 1 config.json log-1 keystore-1",
            ));
        }
    };
    let absolute = |path: &Path| {
        std::path::absolute(path)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
    };
    let log = absolute(log)?;
    let dir = absolute(&args.server_directory())?;
    Ok(Paths { config: absolute(config)?, keystore: absolute(keystore)?, log, dir })
}
