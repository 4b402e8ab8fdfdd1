//! Decides whether a host runs without a disk.

use std::path::Path;

use anyhow::Context;
use base::os::shutdown;
use config::options::{BACKUP_TO, JOIN, KEEP_LOG, LOG_SLOW, MEMORY_ONLY, SERVERS, STANDBY};
use config::values::has_nodes;
use config::{Config, HostConfig, Origin};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{AccessFlags, access};

use crate::data_dir::DataDir;
use crate::output::{CommandResult, Failure, complain};

/// Sets `--memory-only` if Redis's directives imply it. If the option is set, also applies
/// everything that follows from it.
pub(super) fn choose(config: &mut HostConfig, data_dir: &DataDir) -> CommandResult {
    if !config.options.get(MEMORY_ONLY) && !is_implied(config, data_dir)? {
        return Ok(());
    }
    let options = &mut config.options;
    if let Some(option) = needs_disk(options) {
        return Err(Failure::usage(format!(
            "with --memory-only, one server runs alone and writes no file: leave out \
                 either --memory-only or --{option}"
        )));
    }
    if has_nodes(data_dir.dir()) {
        return Err(Failure::refused(format!(
            "{} contains a store, whose data \
             --memory-only would neither serve nor delete: move it away, \
             or choose another --dir",
            data_dir.dir().display()
        )));
    }
    config.redis.is_one_process = true;
    options.set(MEMORY_ONLY, true);
    options.set(SERVERS, 1);
    if !options.is_set(LOG_SLOW) {
        // Disable the slow-request log, because it shows keys and usually ends up in a file.
        options.parse(&LOG_SLOW, "0", Origin::CommandLine)?;
    }
    shutdown::forbid_save();
    Ok(setrlimit(Resource::RLIMIT_CORE, 0, 0).context("cannot turn core dumps off")?)
}

/// Returns whether Redis's directives imply `--memory-only`.
///
/// `save ""` with `appendonly no` turns off persistence in Redis, but this store normally keeps
/// writes durable even then. The two directives imply `--memory-only` only if the data directory is
/// not writable, so that the start would otherwise fail.
fn is_implied(config: &HostConfig, data_dir: &DataDir) -> CommandResult<bool> {
    let layout = config.redis.files.as_ref();
    if !layout.is_some_and(|it| !it.appendonly && it.save.as_ref().is_some_and(Vec::is_empty)) {
        return Ok(false);
    }
    let dir = data_dir.dir().display();
    let is_implied = !is_writable(data_dir.dir())
        && data_dir.nodes()?.is_empty()
        && needs_disk(&config.options).is_none();
    match is_implied {
        _ if super::is_daemon() => {}
        true => complain!(
            "store: {dir} cannot be written, and save and appendonly are off: that implies --memory-only"
        ),
        false => complain!(
            "store: save and appendonly are off, but every write still goes to {dir}: use \
                 --memory-only to write no files"
        ),
    }
    Ok(is_implied)
}

/// Returns whether this user can write to the directory, or create it.
fn is_writable(dir: &Path) -> bool {
    dir.ancestors().find(|it| it.exists()).is_some_and(|it| access(it, AccessFlags::W_OK).is_ok())
}

/// Returns the name of a given option that cannot work without files, if there is one.
fn needs_disk(options: &Config) -> Option<&'static str> {
    let all = [
        (JOIN.name, options.is_set(JOIN)),
        (SERVERS.name, options.given(SERVERS) > Some(1)),
        (STANDBY.name, options.get(STANDBY)),
        (BACKUP_TO.name, options.differs(&Config::default(), &BACKUP_TO)),
        (KEEP_LOG.name, options.get(KEEP_LOG)),
    ];
    all.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
}
