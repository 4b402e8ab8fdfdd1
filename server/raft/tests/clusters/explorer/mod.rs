//! A model checker that explores every order of events in a small cluster, breadth first.
//!
//! A state consists of the replicas, their disks, the messages in flight and the invariant
//! checker's own state. Any message may be delivered next, which models reordering, and a message
//! that is never delivered models loss. Each distinct state is visited once. The search is
//! deterministic because clocks advance only through explicit actions and all election timeouts are
//! equal.

mod scopes;
mod world;

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Instant;

use raft::invariants::Violation;

pub(crate) use world::{Action, Budget, State};

/// The scope to explore.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) name: &'static str,
    pub(crate) voters: u64,
    pub(crate) learners: u64,
    /// Whether server 1 already leads at the beginning, and all have its first entry.
    pub(crate) led: bool,
    /// How often each kind of action may be taken.
    pub(crate) budget: Budget,
    pub(crate) changes: Vec<raft::Change>,
    pub(crate) depth: usize,
    /// Whether a disk reports syncs too early, which must be caught.
    pub(crate) lying_disk: bool,
}

/// The result of an exploration.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Number of different states.
    pub(crate) states: usize,
    /// Number of actions taken, including those that led to a known state.
    pub(crate) steps: usize,
    /// Length of the longest sequence of actions.
    pub(crate) depth: usize,
    /// Whether there was nothing left to explore.
    pub(crate) complete: bool,
    pub(crate) with_leader: usize,
    /// States in which two replicas lead, in different terms.
    pub(crate) with_two_leaders: usize,
    /// States in which a replica knows that a new entry is committed.
    pub(crate) with_commit: usize,
    pub(crate) max_term: u64,
    pub(crate) seconds: f64,
}

impl Report {
    fn note(&mut self, state: &State) {
        self.states += 1;
        let leaders = state.cores().filter(|core| core.is_leader()).count();
        self.with_leader += usize::from(leaders > 0);
        self.with_two_leaders += usize::from(leaders > 1);
        let commit = state.cores().map(|core| core.commit()).max().unwrap_or(0);
        self.with_commit += usize::from(commit > state.start_commit);
        let term = state.cores().map(|core| core.term()).max().unwrap_or(0);
        self.max_term = self.max_term.max(term);
    }
}

/// The way to a state, for the report of a violation.
struct Path {
    action: Action,
    before: Option<Rc<Path>>,
}

fn story(path: Option<&Rc<Path>>) -> String {
    let mut lines = Vec::new();
    let mut at = path;
    while let Some(step) = at {
        lines.push(format!("{:?}", step.action));
        at = step.before.as_ref();
    }
    lines.reverse();
    lines.join("\n")
}

/// Explores all of `scope`.
///
/// # Errors
/// A violated rule, with the shortest way to it.
pub(crate) fn explore(scope: &Scope) -> Result<Report, (Violation, String)> {
    let begin = Instant::now();
    let first = State::new(scope).map_err(|violation| (violation, String::new()))?;
    let mut report = Report::default();
    let mut seen = HashSet::from([first.fingerprint()]);
    report.note(&first);
    let mut frontier: Vec<(State, Option<Rc<Path>>)> = vec![(first, None)];
    while report.depth < scope.depth && !frontier.is_empty() {
        // The last states, which are the most, are checked but not stored.
        let is_last = report.depth + 1 == scope.depth;
        let mut next = Vec::new();
        let mut grows = false;
        for (state, path) in frontier {
            for action in state.actions(scope) {
                report.steps += 1;
                let step = || Rc::new(Path { action: action.clone(), before: path.clone() });
                let after = match state.after(&action, scope) {
                    Ok(after) => after,
                    Err(violation) => return Err((violation, story(Some(&step())))),
                };
                if seen.insert(after.fingerprint()) {
                    report.note(&after);
                    grows = true;
                    if !is_last {
                        next.push((after, Some(step())));
                    }
                }
            }
        }
        frontier = next;
        report.depth += 1;
        report.complete = !grows;
    }
    report.seconds = begin.elapsed().as_secs_f64();
    Ok(report)
}
