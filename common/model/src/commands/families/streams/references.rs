//! Removes entries that consumer groups may still need, as Redis 8 does for `XDELEX`, `XACKDEL` and
//! trimming.
//!
//! A group *refers* to an entry until it has read and acknowledged that entry.

use std::ops::Range;

use bytes::Bytes;
use collections::types::{Group, Stream, StreamId};

use super::helpers::{ALL_IDS, LOOKUP_BYTES, open, parse_ids};
use crate::commands::arguments::{count_at_least, is_keyword};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::settings::Class;

/// This and the following constants are the per-ID result codes in replies.
const NOT_FOUND: i64 = -1;
const REMOVED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// How removing an entry treats the groups' references to it.
#[derive(Clone, Copy, PartialEq, Default)]
pub(super) enum ReferencePolicy {
    /// `KEEPREF`: the entry remains pending.
    #[default]
    Keep,
    /// `DELREF`: the entry is also removed from the pending entries.
    Delete,
    /// `ACKED`: the entry is removed only if no group refers to it.
    OnlyAcked,
}

impl ReferencePolicy {
    pub(super) fn from_option(arg: &[u8]) -> Option<ReferencePolicy> {
        let options =
            [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::OnlyAcked)];
        options
            .into_iter()
            .find(|(name, _)| is_keyword(arg, name))
            .map(|(_, references)| references)
    }

    /// Removes up to `count` of the first `candidates` entries, oldest first, and returns the
    /// number removed.
    pub(super) fn trim(
        self,
        draft: &mut Draft<'_>,
        stream: &mut Stream,
        count: usize,
        candidates: usize,
    ) -> Result<usize, Reply> {
        let groups = self.groups(draft, stream)?;
        let Some(read_by_all) = groups.iter().map(|group| group.last_id).min() else {
            stream.trim(count);
            return Ok(count);
        };
        let snapshot = stream.clone();
        let ids = if self == Self::OnlyAcked { StreamId::MIN..=read_by_all } else { ALL_IDS };

        // Collect the removable entries as runs of consecutive indexes. The runs are removed from
        // the back, so that the remaining indexes stay valid.
        let mut runs: Vec<Range<usize>> = Vec::new();
        let mut removed = 0;
        for (index, entry) in snapshot.range(ids).take(candidates).enumerate() {
            if removed == count {
                break;
            }
            if self.release(draft, stream, &groups, entry.id)? {
                removed += 1;
                let start = runs.pop_if(|run| run.end == index).map_or(index, |run| run.start);
                runs.push(start..index + 1);
            }
        }
        runs.into_iter().rev().for_each(|run| stream.trim_at(run));
        Ok(removed)
    }

    /// Returns the groups whose references a removal has to consider.
    fn groups(self, draft: &mut Draft<'_>, stream: &Stream) -> Result<Vec<Group>, Reply> {
        if self == Self::Keep {
            return Ok(Vec::new());
        }
        stream.groups().map(|(_, group)| draft.step().map(|()| group)).collect()
    }

    /// Deletes or checks the references to `id`, and returns whether its entry may be removed.
    fn release(
        self,
        draft: &mut Draft<'_>,
        stream: &mut Stream,
        groups: &[Group],
        id: StreamId,
    ) -> Result<bool, Reply> {
        for group in groups {
            draft.spend(LOOKUP_BYTES)?;
            if self == Self::Delete {
                stream.acknowledge(group, id);
            } else if group.last_id < id || stream.pending(group, id).is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id...`, in any order.
fn parse(mut args: &[Bytes]) -> Result<(ReferencePolicy, &[Bytes]), Reply> {
    const TOO_FEW: Reply =
        Reply::static_error("ERR The `numids` parameter must match the number of arguments");
    let mut references = None;
    let mut ids = None;
    while let Some(arg) = args.split_off_first() {
        if is_keyword(arg, "ids") {
            let count = args.split_off_first().ok_or(SYNTAX_ERROR)?;
            let count = count_at_least(1, count, "ERR Number of IDs must be a positive integer")?;
            ids = Some(args.split_off(..count).ok_or(TOO_FEW)?);
        } else if references
            .replace(ReferencePolicy::from_option(arg).ok_or(SYNTAX_ERROR)?)
            .is_some()
        {
            return Err(SYNTAX_ERROR);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(SYNTAX_ERROR)?))
}

pub(super) fn xdelex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    remove(draft, &args[1], None, &args[2..])
}

pub(super) fn xackdel(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    remove(draft, &args[1], Some(&args[2]), &args[3..])
}

/// Implements `XDELEX` and `XACKDEL`. If a group `name` is given, each ID is acknowledged first,
/// and IDs that were not pending are skipped.
fn remove(
    draft: &mut Draft<'_>,
    key: &Bytes,
    name: Option<&Bytes>,
    args: &[Bytes],
) -> CommandResult {
    let mut stream = open(draft, key)?;
    let (references, args) = parse(args)?;
    let group = name.and_then(|name| stream.group(name));
    if !stream.exists() || (name.is_some() && group.is_none()) {
        return Ok(Reply::Array(vec![Reply::Integer(NOT_FOUND); args.len()]));
    }
    let groups = references.groups(draft, &stream)?;
    let old_len = stream.len();
    let mut outcomes = Vec::new();
    for id in parse_ids(args)? {
        draft.spend(3 * LOOKUP_BYTES)?;
        let outcome = if group.is_some_and(|group| !stream.acknowledge(&group, id)) {
            NOT_FOUND
        } else if !references.release(draft, &mut stream, &groups, id)? {
            STILL_NEEDED
        } else if stream.remove(id) || group.is_some() {
            REMOVED
        } else {
            NOT_FOUND
        };
        outcomes.push(Reply::Integer(outcome));
    }
    let has_removed = stream.len() < old_len;
    draft.save(stream)?;
    if has_removed {
        draft.notify(Class::Stream, "xdel", key);
    }
    Ok(Reply::Array(outcomes))
}
