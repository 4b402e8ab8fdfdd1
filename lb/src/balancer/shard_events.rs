//! Records events about the [shards](model::shards) of the deployment: outages, new masters, moves
//! of slots and databases, and shards that join or leave.
//!
//! The events are derived by comparing the shards' statuses with those of the previous check. A
//! move that begins and ends between two checks is still listed, because its slots change owners.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::shards::{ShardState, ShardStatus, describe_slots, is_database_0_whole};
use model::shards::{ShardId, Slots, Transfer};

use super::Balancer;
use crate::cluster::events::{Kind, Severity};

/// The interval between two comparisons.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a shard that has just appeared may fail to serve before that counts as an outage. A
/// load balancer that has just started, for example, has not heard from any other shard yet.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of slot ranges that an event lists. Beyond that, it only counts the slots.
const MAX_LISTED_RANGES: usize = 4;

/// The shards as they were at the previous check.
#[derive(Default, Debug)]
pub(super) struct ShardHistory {
    next_check_at: Duration,
    shards: BTreeMap<ShardId, KnownShard>,
}

#[derive(Debug)]
struct KnownShard {
    /// The shard's latest status. While the shard is unreachable, this keeps its last known moves.
    status: ShardStatus,
    first_seen_at: Duration,
    /// The state that the events so far describe. It is `None` until the shard first serves, or
    /// until [`FIRST_CONTACT_TIMEOUT`] has passed.
    logged_state: Option<ShardState>,
}

impl Balancer {
    /// Logs how the shards have changed since the previous check, if the next check is due.
    pub(super) fn log_shard_changes(&mut self) {
        if self.now < self.shard_history.next_check_at || self.established_layout().is_none() {
            return;
        }
        self.shard_history.next_check_at = self.now + CHECK_INTERVAL;
        let statuses = self.shard_statuses();
        for (severity, text) in self.shard_history.update(self.now, statuses) {
            self.log_as(Kind::Shards, severity, text);
        }
    }
}

impl ShardHistory {
    /// Records the current statuses, and returns the events that describe the changes.
    fn update(&mut self, now: Duration, statuses: Vec<ShardStatus>) -> Vec<(Severity, String)> {
        let mut events = Vec::new();
        let is_first_check = self.shards.is_empty();
        let was_whole = self.shards.values().any(|known| known.status.has_whole_database_0());
        if was_whole && !is_database_0_whole(&statuses) {
            events.push((Severity::Info, "database 0 is now spread over the shards".to_owned()));
        }
        for status in &statuses {
            let id = status.id;
            let known = self.shards.entry(id).or_insert_with(|| {
                if !is_first_check {
                    events.push((Severity::Info, format!("shard {id} has joined the deployment")));
                }
                let status = ShardStatus { moves: Default::default(), ..status.clone() };
                KnownShard { status, first_seen_at: now, logged_state: None }
            });
            events.extend(known.state_change(now, status));
            events.extend(move_changes(&known.status, status, &statuses));
        }
        for (id, _) in self.shards.extract_if(.., |id, _| statuses.iter().all(|it| it.id != *id)) {
            events.push((Severity::Info, format!("shard {id} has left the deployment")));
        }
        for mut status in statuses {
            let Some(known) = self.shards.get_mut(&status.id) else { continue };
            if status.state == ShardState::Unreachable {
                status.moves = std::mem::take(&mut known.status.moves);
            }
            known.status = status;
        }
        events
    }
}

impl KnownShard {
    /// Describes the beginning or end of an outage, or a change of the master.
    fn state_change(&mut self, now: Duration, status: &ShardStatus) -> Option<(Severity, String)> {
        let ShardStatus { id, state, .. } = *status;
        let is_serving = state == ShardState::Serving;
        let is_new = self.logged_state.is_none();
        if is_new && !is_serving && now < self.first_seen_at + FIRST_CONTACT_TIMEOUT {
            return None;
        }
        if self.logged_state.replace(state) == Some(state) {
            let master = status.hosts.first().filter(|it| Some(*it) != self.status.hosts.first());
            let master = master.filter(|_| is_serving)?;
            return Some((Severity::Info, format!("the master of shard {id} is now {master}")));
        }
        let (severity, change) = match state {
            ShardState::Serving if is_new => return None,
            ShardState::Serving => (Severity::Info, "is serving again"),
            ShardState::Removed => (Severity::Info, "has left the deployment"),
            ShardState::NoLeader => (Severity::Warning, "is down: it has no leader"),
            ShardState::Unreachable => (Severity::Warning, "is down: none of its hosts replies"),
            ShardState::Forming => (Severity::Warning, "is down: its setup is unfinished"),
            ShardState::Suspended => (Severity::Warning, "is down: it is suspended"),
        };
        Some((severity, format!("shard {id} {change}")))
    }
}

/// Describes the moves from one shard that have begun, completed, failed or been cancelled between
/// its statuses `before` and `after`. `all` has the current statuses of all shards.
fn move_changes(
    before: &ShardStatus,
    after: &ShardStatus,
    all: &[ShardStatus],
) -> Vec<(Severity, String)> {
    let id = after.id;
    let mut events = Vec::new();
    let owned = after.owned();
    let describe = |slots: &Slots| describe(slots, is_database_0_whole(all));
    let is_reachable = after.state != ShardState::Unreachable;
    let [old, new] = [before, after].map(|it| &it.moves.transfers);

    let begun = new.first().filter(|current| Some(*current) != old.first());
    let given = &before.owned() - &owned;
    for target in all.iter().filter(|_| !given.is_empty()) {
        let moved = &given & &target.owned();
        if !moved.is_empty() {
            let text = format!("shard {id} has moved {} to shard {}", describe(&moved), target.id);
            events.push((Severity::Info, text));
        }
    }
    // A transfer stays listed for a while after its slots have been handed over.
    if let Some(Transfer { to, slots }) = begun.filter(|it| it.slots.overlaps(&owned)) {
        let text = format!("shard {id} is moving {} to shard {to}", describe(slots));
        events.push((Severity::Info, text));
    }
    let is_unfinished = old.iter().any(|transfer| transfer.slots.overlaps(&owned));
    match &after.moves.failure {
        Some(why) if before.moves.failure.as_ref() != Some(why) => {
            events.push((Severity::Warning, format!("shard {id} has aborted a slot move: {why}")));
        }
        None if is_reachable && is_unfinished && new.is_empty() => {
            events.push((Severity::Info, format!("the slot moves from shard {id} were cancelled")));
        }
        _ => {}
    }
    events
}

/// Names a set of slots briefly, as in "slot 7", "100 slots (0-99)", "4096 slots" or "database 3".
fn describe(slots: &Slots, is_whole: bool) -> String {
    match slots.count() {
        _ if is_whole || slots.hash_slots() != *slots => describe_slots(slots, is_whole),
        1 => format!("slot {slots}"),
        count if slots.ranges().len() <= MAX_LISTED_RANGES => format!("{count} slots ({slots})"),
        count => format!("{count} slots"),
    }
}

#[cfg(test)]
mod tests {
    use model::shards::SlotRange;
    use serde_json::{from_value, json};

    use super::*;

    fn shard(id: ShardId, first: u16, last: u16) -> ShardStatus {
        let status = json!({
            "id": id, "cluster": "c", "is_own": id == 1, "state": "serving", "moves": {},
            "slots": [SlotRange { first, last }], "hosts": [format!("10.0.0.{id}:6379")],
            "problems": [], "differing_settings": [],
        });
        from_value(status).unwrap()
    }

    fn unreachable(shard: ShardStatus) -> ShardStatus {
        ShardStatus { state: ShardState::Unreachable, moves: Default::default(), ..shard }
    }

    /// Returns shard 1 with the slots 0 to `last`, while it moves the slots 90-99 to shard 2.
    fn moving(last: u16) -> ShardStatus {
        let mut source = shard(1, 0, last);
        let slots = Slots::from_iter([SlotRange { first: 90, last: 99 }]);
        source.moves.transfers.push(Transfer { to: 2, slots });
        source
    }

    /// Runs one check per second, and returns the texts of all events.
    fn events<const N: usize>(checks: [Vec<ShardStatus>; N]) -> Vec<String> {
        let mut history = ShardHistory::default();
        let checks = (0..).map(Duration::from_secs).zip(checks);
        checks.flat_map(|(now, all)| history.update(now, all)).map(|(_, text)| text).collect()
    }

    #[test]
    fn outage_is_logged_once_but_not_before_the_first_contact() {
        let up = || vec![shard(1, 0, 99), shard(2, 100, 199)];
        let down = || vec![shard(1, 0, 99), unreachable(shard(2, 100, 199))];
        let outage = "shard 2 is down: none of its hosts replies";
        let listed = events([down(), down(), up(), down(), down(), up()]);
        assert_eq!(listed, [outage, "shard 2 is serving again"]);
        assert_eq!(events([(); 12].map(|()| down())), [outage]);
    }

    #[test]
    fn move_is_logged_when_it_begins_and_when_its_slots_change_owners() {
        let before = || vec![shard(1, 0, 99), shard(2, 100, 199)];
        let after = || vec![shard(1, 0, 89), shard(2, 90, 199)];
        let copying = || vec![moving(99), shard(2, 100, 199)];
        let closing = || vec![moving(89), shard(2, 90, 199)];
        let begun = "shard 1 is moving 10 slots (90-99) to shard 2";
        let moved = "shard 1 has moved 10 slots (90-99) to shard 2";
        assert_eq!(events([before(), copying(), copying(), closing(), after()]), [begun, moved]);
        assert_eq!(events([before(), closing(), after()]), [moved]);
        assert_eq!(events([before(), after()]), [moved]);
    }

    #[test]
    fn moves_of_whole_databases_and_spreading_are_logged() {
        let with = |id, is_whole: bool, databases: &str| {
            let slots = Vec::from_iter(is_whole.then_some(SlotRange::ALL));
            let databases = databases.parse::<Slots>().unwrap_or_default().ranges().to_vec();
            ShardStatus { slots, databases, ..shard(id, 0, 0) }
        };
        let listed = events([
            vec![with(1, true, "0-255"), with(2, false, "")],
            vec![with(1, true, "0-2,4-255"), with(2, false, "3")],
            vec![with(1, false, "1-2,4-255"), with(2, true, "0,3")],
            vec![with(1, false, "1-2,4-255"), with(2, true, "3")],
        ]);
        let expected = [
            "shard 1 has moved database 3 to shard 2",
            "shard 1 has moved database 0 to shard 2",
            "database 0 is now spread over the shards",
        ];
        assert_eq!(listed, expected);
    }

    #[test]
    fn cancelled_and_aborted_moves_are_told_apart_from_an_outage() {
        let with = |source| vec![source, shard(2, 100, 199)];
        let mut failed = shard(1, 0, 99);
        failed.moves.failure = Some("no memory".to_owned());
        let listed = events(
            [moving(99), unreachable(moving(99)), moving(99), shard(1, 0, 99), failed].map(with),
        );
        let expected = [
            "shard 1 is moving 10 slots (90-99) to shard 2",
            "shard 1 is down: none of its hosts replies",
            "shard 1 is serving again",
            "the slot moves from shard 1 were cancelled",
            "shard 1 has aborted a slot move: no memory",
        ];
        assert_eq!(listed, expected);
    }

    #[test]
    fn changes_of_members_and_masters_are_logged() {
        let mut replaced = shard(1, 0, 99);
        replaced.hosts = vec!["10.0.0.9:6379".parse().unwrap()];
        let one = vec![shard(1, 0, 99)];
        let listed = events([one, vec![shard(1, 0, 99), shard(2, 100, 199)], vec![replaced]]);
        let expected = [
            "shard 2 has joined the deployment",
            "the master of shard 1 is now 10.0.0.9:6379",
            "shard 2 has left the deployment",
        ];
        assert_eq!(listed, expected);
    }
}
