//! A transaction that takes several entries is printed with its last one, where it takes effect.

use bytes::BytesMut;
use model::transaction::Effects;
use raft::{Body, Entry};
use state::command::{Action, Command, Fragment, Part, Payload};
use storage::log_file::LogReader;
use storage::replay::{OfflineError, each};

fn part_of(entry: &Entry<Payload>) -> Option<(Command<'_>, Part<'_>)> {
    let Body::Command(payload) = &entry.body else { return None };
    let command = Command::decode(&payload.0).ok()?;
    let Action::Part(part) = command.action else { return None };
    Some((command, part))
}

/// Whether a part is a fragment, and its share of the changes.
fn piece_of(part: Part<'_>) -> (bool, Vec<u8>) {
    (Fragment::decode(part.encoded()).is_some(), part.effects().changes.to_vec())
}

/// If `entry` ends a series: an entry with the changes of all parts that the log still has.
pub(super) fn joined(
    reader: &LogReader,
    entry: &Entry<Payload>,
) -> Result<Option<Entry<Payload>>, OfflineError> {
    let Some((command, last)) = part_of(entry).filter(|(_, part)| part.is_last) else {
        return Ok(None);
    };
    let mut pieces = vec![piece_of(last)];
    let mut index = entry.index;
    // Changes of the membership may lie between the parts.
    while pieces.len() <= last.number as usize && index > reader.range().0 {
        index -= 1;
        each(reader, index, index, |earlier| {
            pieces.extend(part_of(earlier).map(|(_, part)| piece_of(part)));
            Ok::<_, OfflineError>(())
        })?;
    }
    // The beginning of the first change may be gone.
    let is_cut = pieces.len() <= last.number as usize;
    let whole = pieces.into_iter().rev().skip_while(|(is_fragment, _)| is_cut && *is_fragment);
    let changes = &Vec::from_iter(whole.map(|(_, piece)| piece)).concat();
    let action = Action::Effects(Effects { changes, ..last.effects() });
    let mut payload = BytesMut::new();
    Command { action, ..command }.encode(&mut payload);
    Ok(Some(Entry { body: Body::Command(Payload(payload.freeze())), ..*entry }))
}
