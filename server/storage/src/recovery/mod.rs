//! Decides how a server starts, given what has survived of its checkpoint and its write-ahead log.
//! The entry point is [`decide`]. This module is pure: other modules read the disk, repair it and
//! report the outcome.
//!
//! # Outcomes
//!
//! A *floor* is the position where the log ended before part of it was lost (see below).
//!
//! - If there is no damage, the server starts.
//! - If the damage is in entries that the checkpoint covers, the server starts, and its log begins
//!   after the damage.
//! - If the damage hides only commit marks and similar records, the server starts with the complete
//!   log.
//! - If the damage is after the checkpoint, the server starts with the entries before the damage,
//!   and with a floor.
//! - If the checkpoint is lost but the log is readable from its first entry, the server starts and
//!   applies the entire log again.
//! - If the checkpoint is lost otherwise, the server starts empty with a floor, and receives a
//!   snapshot.
//! - If the checkpoint ends before the log begins, the server starts from the checkpoint with a new
//!   log and a floor.
//! - If the term or vote is uncertain, or there is no log at all, the result is
//!   [`Decision::Amnesia`].
//! - If entries were newly lost and there is no other voter to recover them from, the result is
//!   [`Decision::Refuse`].
//!
//! # Why this is safe
//!
//! A server's votes and acknowledgements relied on the contents of its disk. If part of that data
//! is lost, the server may rejoin under its old id only if it is certain of two things:
//!
//! - **Its term and vote** (the hard state). Without them, it could vote twice in one term. If they
//!   are lost or uncertain, the server has *amnesia* and must not rejoin under its old id.
//! - **The position where its log ended**, or a later one. This position becomes the *floor*
//!   (`raft::RestoredState::floor`). While its log ends below the floor, the server does not
//!   campaign, and votes only for candidates whose logs reach the floor, just as an undamaged
//!   server would. It follows the leader, receives the lost entries and acknowledges them again.
//!   The documentation of the `raft` crate has the full argument.
//!
//! # Joining the parts of a damaged log
//!
//! Damage splits the log's records into [`Stretch`]es. The lost records may have replaced entries,
//! so a later stretch continues the earlier ones only if two properties of Raft prove it:
//!
//! - An index and a term identify an entry and all entries before it (log matching).
//! - The entries of one term are consecutive, because a single leader created them.
//!
//! A stretch therefore connects if it states a matching term for the entry before its first one, or
//! if the two parts meet within one term. Entries that do not connect are used only to determine
//! where the log ended.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use raft::{
    Entry, HardState, Index, Membership, NodeId, Position, RestoredState, SnapshotMeta, Suffrage,
    Term,
};

#[cfg(test)]
mod tests;

/// A damaged range in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The path of the damaged file.
    pub file: PathBuf,
    /// The offset at which the damage begins.
    pub offset: u64,
    /// The length of the damage in bytes, or 0 if unknown.
    pub bytes: u64,
    /// A description of the damage.
    pub what: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {}: {}", self.file.display(), self.offset, self.what)?;
        if self.bytes > 0 { write!(f, " ({} bytes)", self.bytes) } else { Ok(()) }
    }
}

/// A run of log records without damage.
///
/// A stretch describes the log as of its last record, so it excludes entries that the stretch
/// itself replaces or truncates. Damage that may hide a change to the entries ends a stretch.
/// A run of records counts as a stretch only if it says something about entries, that is, if it
/// contains an entry, a start record or a truncation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stretch<P> {
    /// Whether the log begins in this stretch, either at the first record of the first segment or
    /// at a reset for a snapshot. If so, nothing before the stretch belongs to the log.
    pub is_log_start: bool,
    /// The index of the stretch's first entry, or of the next entry if it has none. If the stretch
    /// truncates or replaces earlier entries, this is the first replaced index.
    pub first: Index,
    /// The term of the entry before `first`, if a record states it.
    ///
    /// Ideally, the first entry of each leader (a no-op or membership) would state this term. All
    /// other entries follow an entry of their own term, so recovery could then always tell whether
    /// two stretches connect.
    pub prev_term: Option<Term>,
    /// The index of the first entry of each term, with that term.
    pub spans: Vec<(Index, Term)>,
    /// The index of the stretch's last entry, or `first - 1` if it has none.
    pub last: Index,
    /// The stretch's membership changes that are newer than the checkpoint.
    pub memberships: Vec<(Index, Membership)>,
    /// The stretch's entries after the checkpoint, which are consecutive up to `last`.
    pub entries: Vec<Entry<P>>,
    /// The highest commit index recorded in the stretch, or 0.
    pub commit: Index,
}

impl<P> Stretch<P> {
    /// Returns the term of the entry at `index`, which may also be the index just before `first`.
    /// Returns `None` if the stretch does not record that term.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        term_at(index, self.first..=self.last, self.prev_term, &self.spans)
    }
}

/// The result of reading the log-file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogScan<P> {
    /// The newest term and vote in the log.
    pub hard_state: HardState,
    /// Whether `hard_state` is certainly the newest, meaning that neither damage nor a lost end of
    /// the log can hide a newer one.
    pub hard_state_certain: bool,
    /// The stretches in log order. An undamaged log has exactly one.
    pub stretches: Vec<Stretch<P>>,
    /// The end of the log according to the newest record that states it, or a later position if
    /// damage may hide the real end.
    ///
    /// Overestimating is safe but costly: the server can neither campaign nor vote until there is a
    /// leader of a later term, and the cluster may be unable to elect one without this server.
    /// Records without entries should therefore state the end as well.
    pub end: Position,
    /// The floor recorded in the log, unless the log has since caught up with it.
    pub floor: Option<Position>,
    /// All damage found, excluding a torn write at the end.
    pub damage: Vec<Damage>,
}

/// The state in which the log-file was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FoundLog<P> {
    /// The log at this path does not exist, although the server is a cluster member.
    Missing(PathBuf),
    /// The log exists and was scanned.
    Read(LogScan<P>),
}

/// The state in which the keystore-file was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FoundCheckpoint {
    /// The checkpoint is intact.
    Intact(SnapshotMeta),
    /// The checkpoint at this path does not exist, although the server is a cluster member.
    Missing(PathBuf),
    /// The checkpoint is unusable. The log is then scanned as if the checkpoint were at index 0.
    Damaged(Damage),
}

/// The contents of a member's disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskContents<P> {
    /// The server's id.
    pub id: NodeId,
    /// The state of the server's checkpoint.
    pub checkpoint: FoundCheckpoint,
    /// The state of the server's log.
    pub log: FoundLog<P>,
}

/// The repair that the log-file needs before any other write. The repaired log includes the hard
/// state and the floor, and replaces the old log atomically, so they are never lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogRepair {
    /// No repair is needed.
    Keep,
    /// Rebuild the log so that it ends at `last`. The entries `first ..= last` are usable, and
    /// those after the checkpoint are copied to the new log.
    Cut {
        /// The first entry to keep.
        first: Index,
        /// The last entry to keep, or `first - 1` to keep none.
        last: Index,
    },
    /// Discard all entries and continue after this index.
    Restart(Index),
}

/// The plan for starting a server.
#[derive(Clone, Debug)]
pub struct Recovery<P> {
    /// The state for the Raft node.
    pub restored: RestoredState<P>,
    /// Whether the checkpoint was lost, in which case the state machine starts empty.
    pub checkpoint_lost: bool,
    /// The repair that the log-file needs. `restored.floor` is recorded as part of the repair.
    pub repair: LogRepair,
    /// Messages for the server's log output that describe each piece of damage and its
    /// consequences. If there is a floor or the log needs a repair, the last note describes the
    /// repair.
    pub notes: Vec<String>,
}

impl<P> Recovery<P> {
    /// Discards the state machine's data because it has diverged from that of the other servers.
    /// The server's votes and acknowledgements remain binding: it starts empty with a floor, and
    /// receives a snapshot.
    pub fn forget_state(&mut self) {
        let restored = &mut self.restored;
        let last = restored.entries.last();
        let last = last.map_or(
            Position { index: restored.snapshot.index, term: restored.snapshot.term },
            |entry| Position { index: entry.index, term: entry.term },
        );
        restored.floor = Some(restored.floor.unwrap_or_default().furthest(last));
        // Keep the newest membership, because the servers that have the data may have joined after
        // the checkpoint.
        let newest = restored.memberships.pop().map(|(_, membership)| membership);
        let membership = newest.unwrap_or(std::mem::take(&mut restored.snapshot.membership));
        restored.snapshot = SnapshotMeta { index: 0, term: 0, membership };
        restored.entries.clear();
        restored.memberships.clear();
        restored.spans.clear();
        restored.commit = 0;
        self.checkpoint_lost = true;
        self.repair = LogRepair::Restart(0);
    }
}

/// The decision on whether and how a server can start.
#[derive(Clone, Debug)]
pub enum Decision<P> {
    /// The server starts.
    Start(Box<Recovery<P>>),
    /// The server must not rejoin under its old id. Its data is set aside, and it joins as a new
    /// server. The string gives the reason, including the file and offset.
    Amnesia(String),
    /// The server cannot start, because no other server has the data that it lost. The string gives
    /// the reason, including the file and offset.
    Refuse(String),
}

/// Decides how a server starts.
pub fn decide<P>(found: DiskContents<P>) -> Decision<P> {
    let scan = match found.log {
        FoundLog::Read(scan) => scan,
        FoundLog::Missing(file) => {
            let file = file.display();
            return Decision::Amnesia(format!(
                "{file} is missing, so this server's votes and acknowledgements are unknown"
            ));
        }
    };
    if !scan.hard_state_certain {
        let damage = format_damage(&scan.damage);
        return Decision::Amnesia(format!(
            "{damage}: the damage may hide a vote by this server, so it must not vote again"
        ));
    }
    // A term is written to the log before any entry of that term, so a checkpoint with a later term
    // proves that the log is outdated.
    if let FoundCheckpoint::Intact(SnapshotMeta { index, term, .. }) = found.checkpoint
        && term > scan.hard_state.term
    {
        return Decision::Amnesia(format!(
            "the checkpoint ends with entry {index} of term {term}, but the log-file \
                 records no term after {}: the log-file is outdated, so it may lack this \
                 server's latest vote",
            scan.hard_state.term
        ));
    }

    // The term and vote are certain, so the server can keep its id. Collect all damage for the
    // operator.
    let mut notes: Vec<String> = scan.damage.iter().map(|damage| damage.to_string()).collect();
    let checkpoint = match found.checkpoint {
        FoundCheckpoint::Intact(meta) => Some(meta),
        FoundCheckpoint::Missing(file) => {
            notes.push(format!("{} is missing", file.display()));
            None
        }
        FoundCheckpoint::Damaged(damage) => {
            notes.push(damage.to_string());
            None
        }
    };
    let latest = latest_membership(&scan.stretches, checkpoint.as_ref());
    // If a floor is recorded, an earlier start has already handled this loss and found other voters
    // to recover from. Its repair may have removed the entries that name those voters, so `latest`
    // can be out of date and must not cause a refusal.
    let is_resumed = scan.floor.is_some();
    let damaged = !scan.damage.is_empty();
    let end = scan.end;
    let floor = scan.floor;
    let checkpoint_lost = checkpoint.is_none();
    let snapshot = checkpoint.unwrap_or_default();

    // Join the stretches into one log. If that log does not connect to the checkpoint, none of its
    // entries can be used, so continue with an empty log.
    let joined = Log::join(scan.stretches, &snapshot).filter(|log| log.connects_to(&snapshot));
    let connected = joined.is_some();
    let mut log = joined.unwrap_or_else(|| Log::empty_after(&snapshot));
    if log.first == snapshot.index + 1 {
        log.prev_term = Some(snapshot.term);
    }

    // A floor is needed if the usable log ends before the position that the log once reached,
    // according to either this scan or an earlier floor.
    let last = log.last();
    let floor = floor.unwrap_or_default().furthest(end);
    let floor = (!last.covers(floor)).then_some(floor);
    let repair = if !connected {
        LogRepair::Restart(snapshot.index)
    } else if damaged || last.index != end.index || log.has_dropped_stretch {
        LogRepair::Cut { first: log.first, last: last.index }
    } else {
        LogRepair::Keep
    };

    // Lost entries must come from another voter. Without one, refuse to start.
    if let (Some(floor), Some(membership)) = (floor, latest)
        && !is_resumed
        && !membership.voters().any(|voter| voter != found.id)
    {
        notes.push(format!(
            "log entries {} to {} are missing or unreadable, and the cluster has no other voting \
             server to recover them from",
            last.index + 1,
            floor.index
        ));
        return Decision::Refuse(notes.join("; "));
    }
    if checkpoint_lost && log.memberships.is_empty() {
        notes.push("the usable part of the log does not list the cluster's members".to_owned());
    }
    notes.extend(describe(repair, floor, last, checkpoint_lost));
    let restored = RestoredState {
        hard_state: scan.hard_state,
        commit: log.commit.min(last.index),
        snapshot,
        spans: log.spans,
        memberships: log.memberships,
        entries: log.entries,
        floor,
    };
    Decision::Start(Box::new(Recovery { restored, checkpoint_lost, repair, notes }))
}

fn format_damage(damage: &[Damage]) -> String {
    let places: Vec<String> = damage.iter().map(ToString::to_string).collect();
    if places.is_empty() { "the end of the log-file is lost".to_owned() } else { places.join("; ") }
}

/// Describes the repair and its consequences for the operator. Returns `None` if nothing was lost
/// and no repair is needed.
fn describe(
    repair: LogRepair,
    floor: Option<Position>,
    last: Position,
    checkpoint_lost: bool,
) -> Option<String> {
    let kept = match repair {
        LogRepair::Keep if floor.is_none() && !checkpoint_lost => return None,
        LogRepair::Keep => "the log is unchanged".to_owned(),
        LogRepair::Cut { first, last } if last < first => {
            format!("entries before {first} are discarded")
        }
        LogRepair::Cut { first, last } => format!("entries {first} to {last} are kept"),
        LogRepair::Restart(index) => format!("the log restarts after entry {index}"),
    };
    let Some(floor) = floor else {
        return Some(format!("{kept}; nothing that is needed was lost"));
    };
    Some(format!(
        "{kept}; entries {} to {} will be fetched from the other servers: until then this \
             server does not campaign, and votes only for candidates that have entry {} of \
             term {}",
        last.index + 1,
        floor.index,
        floor.index,
        floor.term
    ))
}

/// Returns the newest membership in any readable stretch, connected or not, falling back to the
/// checkpoint's.
fn latest_membership<P>(
    stretches: &[Stretch<P>],
    checkpoint: Option<&SnapshotMeta>,
) -> Option<Membership> {
    let in_log = stretches.iter().rev().find_map(|stretch| stretch.memberships.last());
    let newest = in_log.map(|(_, membership)| membership);
    let newest = newest.or(checkpoint.map(|meta| &meta.membership));
    newest.filter(|membership| has_voters(membership)).cloned()
}

fn has_voters(membership: &Membership) -> bool {
    membership.members.values().any(|member| member.suffrage == Suffrage::Voter)
}

/// Returns the term of the entry at `index` in a part of the log that covers the indexes `part`.
/// `prev_term` is the term of the entry just before that part.
fn term_at(
    index: Index,
    part: RangeInclusive<Index>,
    prev_term: Option<Term>,
    spans: &[(Index, Term)],
) -> Option<Term> {
    if index + 1 == *part.start() {
        return prev_term;
    }
    let span = spans.partition_point(|(first, _)| *first <= index);
    span.checked_sub(1).filter(|_| part.contains(&index)).map(|span| spans[span].1)
}

/// The log that results from joining the stretches that connect.
struct Log<P> {
    /// Whether the log is known to begin at `first`. If not, there is damage before that index.
    is_log_start: bool,
    first: Index,
    prev_term: Option<Term>,
    spans: Vec<(Index, Term)>,
    last: Index,
    memberships: Vec<(Index, Membership)>,
    entries: Vec<Entry<P>>,
    commit: Index,
    /// Whether some stretch did not connect and was dropped.
    has_dropped_stretch: bool,
}

impl<P> Log<P> {
    fn of(stretch: Stretch<P>) -> Self {
        let Stretch { is_log_start, first, prev_term, spans, last, memberships, entries, commit } =
            stretch;
        let prev_term = if first <= 1 { Some(0) } else { prev_term };
        Log {
            is_log_start,
            first,
            prev_term,
            spans,
            last,
            memberships,
            entries,
            commit,
            has_dropped_stretch: false,
        }
    }

    /// Creates an empty log that starts after `snapshot`.
    fn empty_after(snapshot: &SnapshotMeta) -> Self {
        Log {
            is_log_start: true,
            first: snapshot.index + 1,
            prev_term: Some(snapshot.term),
            spans: Vec::new(),
            last: snapshot.index,
            memberships: Vec::new(),
            entries: Vec::new(),
            commit: snapshot.index,
            has_dropped_stretch: false,
        }
    }

    /// Joins the stretches that connect to each other. A stretch that connects to the checkpoint
    /// does not need any earlier stretch.
    fn join(stretches: Vec<Stretch<P>>, snapshot: &SnapshotMeta) -> Option<Self> {
        let mut log: Option<Log<P>> = None;
        let mut has_dropped_stretch = false;
        for stretch in stretches {
            match &mut log {
                Some(log) if !stretch.is_log_start && log.is_continued_by(&stretch) => {
                    log.append(stretch);
                }
                // The stretch does not continue the log so far. It replaces that log if it connects
                // to the checkpoint, and is dropped otherwise.
                Some(_) if !stretch.is_log_start => {
                    has_dropped_stretch = true;
                    let next = Log::of(stretch);
                    if next.connects_to(snapshot) {
                        log = Some(next);
                    }
                }
                _ => {
                    has_dropped_stretch = false;
                    log = Some(Log::of(stretch));
                }
            }
        }
        log.map(|log| Log { has_dropped_stretch, ..log })
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        term_at(index, self.first..=self.last, self.prev_term, &self.spans)
    }

    fn last(&self) -> Position {
        Position { index: self.last, term: self.term_at(self.last).unwrap_or(0) }
    }

    /// Returns whether the terms prove that `next` continues this log. See "Joining the parts of a
    /// damaged log" in the module documentation.
    fn is_continued_by(&self, next: &Stretch<P>) -> bool {
        let Some(before) = next.first.checked_sub(1) else { return false };
        let previous_term = self.term_at(before);
        match (next.prev_term, next.spans.first()) {
            (Some(term), _) => previous_term == Some(term),
            (None, Some(&(_, term))) => {
                previous_term == Some(term) || self.term_at(next.first) == Some(term)
            }
            (None, None) => false,
        }
    }

    /// Appends a connecting stretch, replacing any entries from its first index on.
    fn append(&mut self, next: Stretch<P>) {
        let from = next.first;
        self.spans.truncate(self.spans.partition_point(|(first, _)| *first < from));
        for (first, term) in next.spans {
            if self.spans.last().is_none_or(|(_, before)| *before != term) {
                self.spans.push((first, term));
            }
        }
        self.memberships.retain(|(index, _)| *index < from);
        self.memberships.extend(next.memberships);
        self.entries.truncate(self.entries.partition_point(|entry| entry.index < from));
        self.entries.extend(next.entries);
        self.last = next.last;
        self.commit = self.commit.max(next.commit);
    }

    /// Returns whether the log contains the checkpoint's last entry or begins directly after it.
    fn connects_to(&self, snapshot: &SnapshotMeta) -> bool {
        if self.first > snapshot.index + 1 || self.last < snapshot.index {
            return false;
        }
        match self.term_at(snapshot.index) {
            Some(term) => term == snapshot.term,
            // The log begins directly after the checkpoint but does not state the preceding term.
            // It connects if it was reset by installing a snapshot. After damage, it connects only
            // if its first entry has the checkpoint's term.
            None => {
                self.is_log_start
                    || self.spans.first().is_some_and(|(_, term)| *term == snapshot.term)
            }
        }
    }
}
