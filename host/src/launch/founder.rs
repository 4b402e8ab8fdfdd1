//! Creates the *founder*: the first server of a cluster that starts with existing data, from a
//! backup or from Redis's files.

use std::fs;

use base::os::files::{self, Disk, FileSystem as _};
use cluster::ids::ClusterId;
use lb::cluster::saved_state::{self, SavedState};
use storage::replay::ReplayedState;
use tools::backup::restore::{self, Founder};

use crate::data_dir::{DataDir, Node, RESTORING_SUFFIX, ServerSettings, Settings};
use crate::output::{CommandResult, Failure};

/// Creates the directory of a new cluster's first server, and returns the cluster's id. The
/// directory is renamed into place as the last step, after `prepare`, so it is either complete or
/// absent.
pub fn create(
    data_dir: &DataDir,
    founder: &Founder,
    state: &ReplayedState,
    prepare: impl FnOnce(ClusterId) -> CommandResult,
) -> CommandResult<ClusterId> {
    let node = data_dir.node(&founder.name);
    let settings = ServerSettings::new(founder.client, founder.peer, Vec::new());
    let (staged, cluster) = build(data_dir, founder, state, settings)?;
    prepare(cluster)?;
    Disk::rename_durably(&staged.dir, &node.dir).map_err(|error| {
        Failure::refused(format!("cannot create the directory {}: {error}", node.dir.display()))
    })?;
    Ok(cluster)
}

/// Builds the founder's directory under a temporary name that is not recognized as a node.
pub(super) fn build(
    data_dir: &DataDir,
    founder: &Founder,
    state: &ReplayedState,
    settings: ServerSettings,
) -> CommandResult<(Node, ClusterId)> {
    let staged = data_dir.node(&format!("{}{RESTORING_SUFFIX}", founder.name));
    // A killed command may have left the temporary directory behind.
    let _ = fs::remove_dir_all(&staged.dir);
    let cluster = restore::found(&staged.dir, founder, state)
        .inspect_err(|_| _ = fs::remove_dir_all(&staged.dir))?;
    staged.save_settings(&Settings::Server(ServerSettings { registered: true, ..settings }))?;
    Ok((staged, cluster))
}

/// Records in the saved state of the load balancer `name` that it belongs to `cluster`.
pub fn record_cluster_in_lb(data_dir: &DataDir, name: &str, cluster: ClusterId) -> CommandResult {
    let dir = data_dir.node(name).dir;
    files::create_dirs(&dir)
        .map_err(|error| Failure::refused(format!("cannot make {}: {error}", dir.display())))?;
    Ok(saved_state::save(&dir, &SavedState { cluster: Some(cluster), ..SavedState::default() })?)
}
