//! The first server of a cluster that begins with data: from a backup, or from Redis's files.

use std::fs;

use base::os::files::{self, Disk, FileSystem as _};
use cluster::ids::ClusterId;
use lb::cluster::saved_state::{self, SavedState};
use storage::replay::ReplayedState;
use tools::backup::restore::{self, Founder};

use crate::data_dir::{DataDir, RESTORING, ServerSettings, Settings};
use crate::output::{CommandResult, Failure};

/// Creates the folder of a new cluster's first server. It gets its name in the last step, after
/// `prepare`, so it is either complete or absent.
pub fn found(
    data_dir: &DataDir,
    founder: &Founder,
    state: &ReplayedState,
    prepare: impl FnOnce(ClusterId) -> CommandResult,
) -> CommandResult<ClusterId> {
    let node = data_dir.node(&founder.name);
    let beside = data_dir.node(&format!("{}{RESTORING}", founder.name));
    // A command that was killed may have left it.
    let _ = fs::remove_dir_all(&beside.dir);
    let cluster = restore::found(&beside.dir, founder, state)?;
    let mut settings = ServerSettings::new(founder.client, founder.peer, Vec::new());
    settings.registered = true;
    beside.record(&Settings::Server(settings))?;
    prepare(cluster)?;
    Disk::place(&beside.dir, &node.dir).map_err(|error| {
        Failure::refused(format!("cannot make the folder {}: {error}", node.dir.display()))
    })?;
    Ok(cluster)
}

/// Makes the folder's load balancer `name` remember that it belongs to `cluster`.
pub fn remember(data_dir: &DataDir, name: &str, cluster: ClusterId) -> CommandResult {
    let dir = data_dir.node(name).dir;
    files::make_dirs(&dir)
        .map_err(|error| Failure::refused(format!("cannot make {}: {error}", dir.display())))?;
    Ok(saved_state::save(&dir, &SavedState { cluster: Some(cluster), ..SavedState::default() })?)
}
