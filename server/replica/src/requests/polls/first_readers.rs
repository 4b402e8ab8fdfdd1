//! Records in the settings that the cluster has had a watch or a tracking client.
//!
//! The history has no values until the first watch. That watch therefore waits until its setting is
//! applied, so that every server has all events after the position at which the watch begins.

use cluster::control::OrderOutcome;
use model::commands::draft::CHANGES_PREFIX;
use model::request::poll::Poll;
use model::request::watch::ListItems;
use model::settings::{Change, Source, TRACKED, WATCHED};
use model::transaction::Transaction;
use raft::Term;

use super::watches::obstacle;
use crate::requests::job::{Job, Step};
use crate::requests::local::{LocalState, Now};

/// The terms in which this leader has proposed [`WATCHED`] and [`TRACKED`].
#[derive(Default)]
pub(crate) struct FirstReaders {
    watched_in: Option<Term>,
    tracked_in: Option<Term>,
}

impl FirstReaders {
    /// Returns confirmed reads that can proceed. `Err` is the next step of a first watch.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        now: Now,
        local: &mut LocalState,
        job: Box<Job>,
    ) -> Result<Box<Job>, Step> {
        let history = local.keystore.history();
        if matches!(job.poll(), Some(Poll::Changes(_))) {
            // Tracking does not wait, because the small history already has the keys.
            if history.awaits_tracking() {
                // If this fails, the next poll tries again.
                let _ = propose(now, local, TRACKED, &mut self.tracked_in);
            }
            return Ok(job);
        }
        if !history.awaits_watch(|| local.version())
            || watched_database(&job).is_none_or(|db| obstacle(&local.keystore, db).is_some())
        {
            return Ok(job);
        }
        if !local.node.is_leader() {
            return Err(Step::Forward(job));
        }
        let has_values = history.has_values();
        match propose(now, local, WATCHED, &mut self.watched_in) {
            // If the log cannot be written, a history that already has values can still be watched.
            Err(_) if has_values => Ok(job),
            Ok(()) | Err(_) => Err(Step::Throttle(job)),
        }
    }
}

/// Proposes the setting `name`, unless that has already succeeded in this term.
#[cold]
fn propose(
    now: Now,
    local: &mut LocalState,
    name: &str,
    proposed_in: &mut Option<Term>,
) -> Result<(), OrderOutcome> {
    let term = Some(local.node.term());
    if *proposed_in != term {
        local.configure(now, &Change::of(Source::Membership, name, Some(true.to_string())))?;
        *proposed_in = term;
    }
    Ok(())
}

/// Returns the database for which the batch gives its client a position to watch from, if any.
#[inline]
fn watched_database(job: &Job) -> Option<u8> {
    if let Some(Poll::Events(poll)) = job.poll() {
        return Some(poll.db);
    }
    let transaction = job.only_transaction()?;
    match ListItems::from_transaction(transaction) {
        // A listing without values is not followed by a watch.
        Some(list) => list.ok().filter(|list| !list.skips_values).map(|list| list.db),
        None => describes_changes(transaction).then(|| transaction.parts().db),
    }
}

/// Returns whether the transaction is `XINFO STREAM changes:PREFIX`.
fn describes_changes(transaction: &Transaction) -> bool {
    transaction.single_command("xinfo").is_some_and(|mut args| {
        args.nth(1).is_some_and(|it| it.eq_ignore_ascii_case(b"stream"))
            && args.next().is_some_and(|key| key.starts_with(CHANGES_PREFIX))
    })
}
