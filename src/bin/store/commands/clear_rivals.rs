//! `store clear-rivals`: clears the warning that `store status` and `store doctor` show about rival
//! clusters.
//!
//! If `store recover` runs while part of the original cluster still exists, the old and the new
//! cluster are *rivals*. One of them yields and stops, and the other records that in its settings.

use std::collections::BTreeMap;

use cluster::rivals::{self, StoppedRival};
use host::output::{CommandResult, say};
use model::settings::STOPPED_RIVALS;

use super::config;
use crate::command_line::ClusterArgs;

/// Runs `store clear-rivals`.
pub(crate) fn run(args: &ClusterArgs) -> CommandResult {
    let stopped: Vec<StoppedRival> = rivals::decode(config::settings(args)?.get(STOPPED_RIVALS));
    if stopped.is_empty() {
        say!("There is no rival to clear.");
        return Ok(());
    }
    config::change(args, BTreeMap::from([(STOPPED_RIVALS.to_owned(), None)]))?;
    for StoppedRival { cluster, server, peer, .. } in stopped {
        say!(
            "Cleared the rival {cluster}. The directory of {server} on {} is unchanged.",
            peer.ip()
        );
    }
    Ok(())
}
