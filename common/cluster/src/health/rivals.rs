//! Reports writes left behind in a rival cluster that has yielded to this one.
//!
//! Two clusters are *rivals* if they descend from the same cluster through `store recover`. When
//! they meet, one of them *yields*: it stops permanently.

use super::finding::{Finding, Kind};
use crate::rivals::StoppedRival;
use crate::status::Status;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    status.stopped_rivals.iter().map(finding).collect()
}

fn finding(rival: &StoppedRival) -> Finding {
    let StoppedRival { cluster, server, peer, shared_index, writes, uncounted_entries } = rival;
    let counted = format!("{writes} write{}", if *writes == 1 { "" } else { "s" });
    let has = match (shared_index, writes, uncounted_entries) {
        (None, ..) => "may have writes".to_owned(),
        (_, _, 0) => format!("has {counted}"),
        (_, 0, entries) => format!("has {entries} log entries"),
        (_, _, entries) => format!("has {counted} and {entries} further log entries"),
    };
    let host = peer.ip();
    let cause = format!(
        "after a recovery, the rival cluster {cluster} has yielded: {server} on {host} \
             {has} that this cluster lacks"
    );
    let after = shared_index.map_or_default(|index| format!(" after entry {index}"));
    let first = match (writes, uncounted_entries) {
        (0, 0) => "let its hosts join with empty data directories".to_owned(),
        _ => format!(
            "using the directory of {server} on that host, `store log DIR` shows \
                 them{after}, and `store recover DIR --rehearse` makes a copy that serves \
                 them; repeat the writes that you need"
        ),
    };
    let advice = format!("{first}, and then clear this finding with `store clear-rivals`");
    Finding::new(Kind::RivalStopped, cause, advice)
}
