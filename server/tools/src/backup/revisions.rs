//! A restored or recovered cluster gets revisions that no earlier one has used.
//!
//! It continues the log of the old cluster, but has given up that cluster's last writes. With the
//! same revisions, a watcher that has seen those writes would resume, and skip changes. So the first
//! entry of the new cluster raises [`REVISION_OFFSET`], and every old id is too old.
//!
//! The offset is the time in microseconds, which passes faster than any cluster writes. So two restores
//! of one backup differ, too.

use bytes::BytesMut;
use model::operation::{REVISION_OFFSET, Stamp};
use model::settings::{Change, Source};
use model::version::LONG_WORK;
use raft::{Body, Entry, Term};
use state::command::{Action, Command, Payload, change_of};
use state::keystore::Keystore;

/// So many revisions are left out if the clock is behind them.
const FALLBACK_REVISIONS: u64 = 1_000_000_000_000;

/// The first entry of a new cluster, which has `keystore` and then the `unapplied` entries.
pub(super) fn first_entry(
    keystore: &Keystore,
    unapplied: &[Entry<Payload>],
    term: Term,
    unix_ms: u64,
) -> Entry<Payload> {
    let index = unapplied.last().map_or(0, |last| last.index).max(keystore.applied()) + 1;
    let mut stamp = keystore.stamp();
    let mut settings = (**keystore.settings()).clone();
    for entry in unapplied.iter().filter(|entry| entry.index > keystore.applied()) {
        let Body::Command(payload) = &entry.body else { continue };
        let Ok(command) = Command::decode(&payload.0) else { continue };
        stamp = command.stamp();
        if let Action::Configure { change } = command.action
            && let Ok(change) = change_of(change)
        {
            settings.apply(entry.index, change);
        }
    }
    let used = index.saturating_add(settings.get(REVISION_OFFSET).unwrap_or(0));
    let by_clock = Some(unix_ms.saturating_mul(1000)).filter(|offset| *offset > used);
    let offset = by_clock.unwrap_or(used.saturating_add(FALLBACK_REVISIONS));
    let change = Change::of(Source::Membership, REVISION_OFFSET, Some(offset.to_string()));
    let change = &serde_json::to_vec(&change).expect("a change is plain data");
    // Older programs know no offset, so they must not read this log.
    let stamp = Stamp { version: stamp.version.max(LONG_WORK), ..stamp };
    let mut payload = BytesMut::new();
    Command::new(stamp, None, Action::Configure { change }).encode(&mut payload);
    Entry { index, term, body: Body::Command(Payload(payload.freeze())) }
}

#[cfg(test)]
mod tests {
    use model::operation::EventId;
    use model::request::poll::EventsPoll;
    use storage::replay::State;

    use super::*;

    #[test]
    fn old_places_are_too_old_after_each_recovery_even_if_the_clock_goes_back() {
        let (mut state, mut log) = (State::empty(), Vec::new());
        for unix_ms in [1_800_000_000_000, 1_800_000_001_000, 5] {
            let kept = state.keystore.history_end();
            let lost = EventId::end_of(kept.revision + 100_000);
            let entry = first_entry(&state.keystore, &[], 1, unix_ms);
            assert_eq!(entry, first_entry(&State::empty().keystore, &log, 1, unix_ms));
            state.apply(&entry).unwrap();
            log.push(entry);
            let resumes = |place| state.keystore.excerpt(&EventsPoll::default(), place).is_ok();
            assert_eq!(
                [kept, lost, state.keystore.history_end()].map(resumes),
                [false, false, true]
            );
        }
    }
}
