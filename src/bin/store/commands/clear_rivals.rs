//! `store clear-rivals`: clears the finding about rival clusters that have yielded to this one.
//! Rivals arise when a cluster is recovered while part of the original still exists.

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
