//! The registry: how many subscribers each port has for each channel and pattern. It serves the
//! counts. Except in a burst, messages are kept whatever it says, so a port that was dropped misses none.
//!
//! It consists of hashes in [`CHANNELS_DB`], which no flush and no memory limit concerns:
//!
//! | key | field | value |
//! | --- | --- | --- |
//! | `ports` | a port | the number of its last registration, a blank, the index before that |
//! | `PORT:channels`, `PORT:patterns`, `PORT:shards` | see [`TopicKind::field`] | the subscribers |

use bytes::Bytes;
use collections::types::Hash;

use crate::commands::arguments::{integer, is, number};
use crate::commands::draft::{Answer, Draft, Open, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::operation::{Audience, CHANNELS_DB, TopicKind};

/// The key of the list of ports.
pub static PORTS: Bytes = Bytes::from_static(b"ports");

const MAX_PORT_BYTES: usize = 64;

/// The subscriptions of one kind, for each port that has any.
pub(super) fn tables(draft: &mut Draft<'_>, kind: TopicKind) -> Result<Vec<Open<Hash>>, Reply> {
    draft.within(CHANNELS_DB, |draft| {
        let ports = draft.open::<Hash>(&PORTS)?;
        let tables = ports.fields().map(|(port, _)| draft.open(&subscriptions_key(port, kind)));
        tables.filter(|table| table.as_ref().map_or(true, Open::exists)).collect()
    })
}

/// `channels.register PORT NUMBER all|changes [KIND FIELD COUNT]...`
///
/// Returns an index before its receipt, or nil for the changes of an unknown port. A repeat, or one
/// that a later registration has overtaken, changes nothing.
pub(super) fn register(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let port = &words[1];
    let sequence = number(&words[2])?;
    let (counts, rest) = words[4..].as_chunks::<3>();
    if !rest.is_empty() || !(1..=MAX_PORT_BYTES).contains(&port.len()) {
        return Err(SYNTAX_ERROR);
    }
    draft.within(CHANNELS_DB, |draft| {
        let mut ports = draft.open::<Hash>(&PORTS)?;
        match ports.get(port).and_then(last_registration) {
            Some((last, index)) if last >= sequence => return Ok(Reply::Integer(index)),
            _ if is(&words[3], "all") => clear(draft, port),
            Some(_) => {}
            None => return Ok(Reply::Nil),
        }
        let is_named = |kind: &TopicKind| counts.iter().any(|[of, ..]| of == kind.name());
        for kind in TopicKind::ALL.into_iter().filter(is_named) {
            let mut table = draft.open::<Hash>(&subscriptions_key(port, kind))?;
            for [_, field, count] in counts.iter().filter(|[of, ..]| of == kind.name()) {
                draft.step()?;
                match count == "0" {
                    true => table.remove(field),
                    false => table.insert(field, count),
                };
            }
            draft.save(table)?;
        }
        ports.insert(port, format!("{sequence} {}", draft.revision()).as_bytes());
        draft.save(ports)?;
        draft.publish_to(Audience::Port, port, &words[2]);
        Ok(Reply::count(draft.revision()))
    })
}

/// `channels.drop PORT VALUE`: removes a port, unless it has registered since it had this value.
pub(super) fn drop_port(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let port = &words[1];
    draft.within(CHANNELS_DB, |draft| {
        let mut ports = draft.open::<Hash>(&PORTS)?;
        if ports.get(port) == Some(&words[2]) {
            ports.remove(port);
            draft.save(ports)?;
            clear(draft, port);
            draft.publish_to(Audience::Port, port, b"");
        }
        Ok(Reply::OK)
    })
}

fn last_registration(value: &[u8]) -> Option<(i64, i64)> {
    let mut numbers = value.split(|byte| *byte == b' ').map(integer);
    numbers.next()?.zip(numbers.next()?)
}

fn clear(draft: &mut Draft<'_>, port: &[u8]) {
    for kind in TopicKind::ALL {
        draft.remove(&subscriptions_key(port, kind));
    }
}

/// The key of a port's subscriptions of one kind.
pub fn subscriptions_key(port: &[u8], kind: TopicKind) -> Bytes {
    [port, b":", kind.name().as_bytes()].concat().into()
}
