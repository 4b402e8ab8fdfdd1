//! Records the replies that clients received and checks them for consistency.
//!
//! All clients append to one list. `RPUSH` replies with the position of the new element, so the
//! list reveals lost, duplicated and reordered writes. Two rival clusters would return the same
//! position twice.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub(super) struct Ledger {
    /// The acknowledged elements of the list by their places, from 1 on.
    places: BTreeMap<usize, u64>,
    /// The greatest length of the list that a reply has shown.
    pub(super) length: usize,
    /// Elements and jobs whose client was told that they were not added.
    pub(super) refused: BTreeSet<u64>,
    pub(super) jobs: Jobs,
    /// The errors of commands that do not block.
    pub(super) errors: Vec<String>,
    pub(super) violations: Vec<String>,
}

#[derive(Clone, Default)]
pub(super) struct Jobs {
    pub(super) pushed: BTreeSet<u64>,
    pub(super) popped: Vec<u64>,
    /// The pops without a reply. Each may have taken a job.
    pub(super) unanswered_pops: usize,
}

impl Ledger {
    /// Notes a length of the list. Earlier replies demand at `least` so much.
    pub(super) fn observe(&mut self, length: usize, least: usize) {
        if length < least {
            self.violations.push(format!("the list is back at {length} of {least} elements"));
        }
        self.length = self.length.max(length);
    }

    pub(super) fn acknowledge(&mut self, element: u64, place: usize) {
        if let Some(other) = self.places.insert(place, element) {
            self.violations.push(format!("both {other} and {element} got the place {place}"));
        }
    }

    /// Checks a list that was read after all that this ledger has.
    pub(super) fn check_list(&self, list: &[u64]) -> Result<(), String> {
        if list.len() < self.length {
            return Err(format!("the list has {} of {} elements", list.len(), self.length));
        }
        match self.places.iter().find(|(place, element)| list.get(**place - 1) != Some(element)) {
            Some((place, element)) => Err(format!("{element} is not at its place {place}")),
            None => self.distinct(list.iter()).map(drop),
        }
    }

    /// Checks the jobs that are left while no client runs.
    pub(super) fn check_jobs(&self, queued: &[u64]) -> Result<(), String> {
        let found = self.distinct(self.jobs.popped.iter().chain(queued))?;
        let lost = Vec::from_iter(self.jobs.pushed.difference(&found));
        match self.jobs.unanswered_pops {
            pops if pops < lost.len() => Err(format!("{pops} pops cannot have taken {lost:?}")),
            _ => Ok(()),
        }
    }

    fn distinct<'a>(&self, all: impl Iterator<Item = &'a u64>) -> Result<BTreeSet<u64>, String> {
        let mut found = BTreeSet::new();
        for element in all {
            if self.refused.contains(element) {
                return Err(format!("{element} was refused, but is there"));
            }
            if !found.insert(*element) {
                return Err(format!("{element} is there twice"));
            }
        }
        Ok(found)
    }

    /// Gives up the elements behind `length`, and all jobs, as the operator does by a recovery.
    pub(super) fn truncate(&mut self, length: usize) {
        self.places.retain(|place, _| *place <= length);
        self.length = length;
        self.jobs = Jobs::default();
    }
}

#[test]
fn ledger_detects_lost_duplicated_reordered_and_refused_writes() {
    let mut ledger = Ledger { refused: [9].into(), ..Ledger::default() };
    ledger.acknowledge(7, 2);
    ledger.observe(3, 2);
    assert_eq!(ledger.check_list(&[1, 7, 2, 3]), Ok(()));
    for list in [&[1, 7][..], &[7, 1, 2], &[1, 7, 1], &[1, 7, 9]] {
        assert!(ledger.check_list(list).is_err(), "{list:?}");
    }
    ledger.jobs = Jobs { pushed: [1, 2, 3].into(), popped: vec![1], unanswered_pops: 1 };
    assert_eq!(ledger.check_jobs(&[3]), Ok(()));
    for queued in [&[][..], &[1, 2, 3], &[3, 9]] {
        assert!(ledger.check_jobs(queued).is_err(), "{queued:?}");
    }
    ledger.acknowledge(8, 2);
    ledger.observe(2, 3);
    assert_eq!(ledger.violations.len(), 2);
}
