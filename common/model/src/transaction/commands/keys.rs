//! The commands for items of any type.

use bytes::Bytes;

use super::Answer;
use super::arguments::{database, is, is_flush_mode};
use super::errors::SYNTAX_ERROR;
use crate::operation::DATABASES;
use crate::transaction::draft::Draft;
use crate::transaction::reply::Reply;

const NO_SUCH_KEY: Reply = Reply::fixed_error("ERR no such key");

pub(super) fn del(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Reply::count(words[1..].iter().filter(|key| draft.remove(key)).count()))
}

pub(super) fn exists(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Reply::count(words[1..].iter().filter(|key| draft.peek(key).is_some()).count()))
}

/// Like `EXISTS`, but it counts as a use of the items.
pub(super) fn touch(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Reply::count(words[1..].iter().filter(|key| draft.get(key).is_some()).count()))
}

pub(super) fn type_of(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Reply::status(draft.peek(&words[1]).map_or("none", |item| item.item_type.name())))
}

pub(super) fn rename(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let (from, to) = (&words[1], &words[2]);
    let item = draft.get(from).ok_or(NO_SUCH_KEY)?;
    if from != to {
        draft.put(to, item)?;
        draft.remove(from);
    }
    Ok(Reply::OK)
}

pub(super) fn renamenx(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    draft.get(&words[1]).ok_or(NO_SUCH_KEY)?;
    if draft.get(&words[2]).is_some() {
        return Ok(Reply::Integer(0));
    }
    rename(draft, words).map(|_| Reply::Integer(1))
}

pub(super) fn copy(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let (from, to, mut options) = (&words[1], &words[2], words[3..].iter());
    let (mut db, mut replaces) = (draft.db(), false);
    while let Some(option) = options.next() {
        if is(option, "replace") {
            replaces = true;
        } else {
            db = database(options.next().filter(|_| is(option, "db")).ok_or(SYNTAX_ERROR)?)?;
        }
    }
    if db == draft.db() && from == to {
        return Err(Reply::fixed_error("ERR source and destination objects are the same"));
    }
    let Some(item) = draft.get(from) else { return Ok(Reply::Integer(0)) };
    let selected = draft.select(db);
    let copies = replaces || draft.get(to).is_none();
    let result = if copies { draft.put(to, item) } else { Ok(()) };
    draft.select(selected);
    result.map(|()| Reply::count(copies))
}

pub(super) fn flushdb(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    flush(draft, words, draft.db()..draft.db() + 1)
}

/// Loaded scripts stay.
pub(super) fn flushall(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    flush(draft, words, 0..DATABASES)
}

fn flush(draft: &mut Draft<'_>, words: &[Bytes], databases: std::ops::Range<u8>) -> Answer {
    if !is_flush_mode(&words[1..]) {
        return Err(SYNTAX_ERROR);
    }
    databases.for_each(|db| draft.flush(db));
    Ok(Reply::OK)
}
