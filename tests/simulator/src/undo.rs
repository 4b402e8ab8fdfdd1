//! Checks the entries that a leader executes before they are committed.
//!
//! In most runs, a leader is made to undo those entries at random moments, as it does for a
//! checkpoint. Its whole state must then equal that of a follower which has only ever applied
//! committed entries, and a count of the keys that would not have waited for a commit must be
//! unchanged. In every run, its feeds must end at the last committed entry. The witness checks the
//! same for every reply (see `oracle/witness`).

use std::collections::BTreeMap;

use model::transaction::{ServerInfo, Source as _};
use raft::{Body, Index};
use state::command::Command;
use state::keystore::{Keystore, KeystoreLimits, View};

use crate::oracle::witness::Applied;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::world::World;

pub(crate) const STAYS_AT_LEADER: &str = "nothing uncommitted leaves the leader";
const RESTORES: &str = "an undo restores the committed state";

/// The reference for undone states.
pub(crate) struct Undo {
    follower: Keystore,
    rng: Rng,
    /// The chance in 1,000 of an undo after a turn.
    per_mille: u64,
}

impl Undo {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut follower = Keystore::seeded(KeystoreLimits::default(), plan.seed);
        follower.limit_sessions(plan.session_limits());
        let mut rng = Rng::new(plan.seed, 199);
        let per_mille = *rng.pick(&[0, 10, 50, 200]);
        Undo { follower, rng, per_mille }
    }

    /// Returns the follower's state after the entry at `index`, unless it is past that entry.
    fn state_at(&mut self, log: &[Applied], index: Index) -> Option<&Keystore> {
        let follower = &mut self.follower;
        for entry in log.get(follower.applied() as usize..index as usize)? {
            let next = follower.applied() + 1;
            match &entry.body {
                Body::Command(payload) => {
                    _ = follower.apply(next, &Command::decode(&payload.0).ok()?);
                }
                Body::Noop | Body::Membership(_) => follower.advance(next),
            }
        }
        follower.settle();
        Some(follower)
    }
}

/// Returns what distinguishes the two keystores, if anything does.
fn difference(leader: &Keystore, follower: &Keystore) -> Option<String> {
    let frozen = [leader, follower].map(Keystore::freeze);
    // The digest does not cover the order of a list, so compare the items themselves.
    let [own, expected] = frozen
        .each_ref()
        .map(|frozen| BTreeMap::from_iter(frozen.items().map(|item| ((item.db, item.key), item))));
    if let Some(key) = own.keys().chain(expected.keys()).find(|it| own.get(it) != expected.get(it))
    {
        return Some(format!("has {:?} instead of {:?}", own.get(key), expected.get(key)));
    }
    if leader.sessions() != follower.sessions() {
        return Some(format!("has {:?} instead of {:?}", leader.sessions(), follower.sessions()));
    }
    let [own, expected] = [leader, follower].map(Keystore::position);
    let differs = leader.digest() != follower.digest() || own.writes != expected.writes;
    (leader.is_settled() && differs).then(|| format!("is at {own:?} instead of {expected:?}"))
}

/// Returns the reply to `DBSIZE`, unless it would wait for a commit.
fn prompt_count(keystore: &Keystore) -> Option<u64> {
    let now = keystore.now_stamp();
    let view = View { keystore, is_next_entry: false, now, facts: &ServerInfo::default };
    keystore.take_dependency();
    let count = view.size(0).items;
    keystore.take_dependency().is_none().then_some(count)
}

impl World {
    /// Checks a server after a turn, and may make it undo its uncommitted entries.
    pub(crate) fn check_undo(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let keystore = process.replica.driver_mut().keystore_mut();
        let (log, applied) = (&self.out.watch.log, keystore.applied());
        if keystore.history().newest() > keystore.history_end()
            || keystore.ring().newest().revision > applied
        {
            return self.fail(STAYS_AT_LEADER, format!("h{host} has events after entry {applied}"));
        }

        let undoes = keystore.is_ahead() && self.undo.rng.chance(self.undo.per_mille);
        if undoes {
            let count = prompt_count(keystore);
            keystore.rewind();
            if let Some(count) = count.filter(|count| Some(*count) != prompt_count(keystore)) {
                return self.fail(STAYS_AT_LEADER, format!("h{host} would count {count} keys"));
            }
        }
        let problem = match keystore.undo_mismatch() {
            _ if process.rotten => None,
            Some(mismatch) => Some(mismatch.to_string()),
            None if undoes => {
                self.undo.state_at(log, applied).and_then(|it| difference(keystore, it))
            }
            None => None,
        };
        if let Some(problem) = problem {
            self.fail(RESTORES, format!("h{host}, back at entry {applied}, {problem}"));
        }
    }
}
