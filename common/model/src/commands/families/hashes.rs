//! The commands for hashes. A hash is one value without an index, so a command passes over it once,
//! however many fields it names. A change writes the value anew.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::strings::{changed, of_type, value_of};
use crate::commands::draft::{Answer, Draft, Item, Reply, hash};
use crate::commands::errors::{within_limits, wrong_arity};
use crate::commands::keys::ONE_KEY;
use crate::commands::spec::{DENY_OOM, FAST, FORMAT_3, Spec};
use crate::operation::ItemType;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("hset", -4, ONE_KEY, hset).with(DENY_OOM | FAST | FORMAT_3),
    Spec::write("hsetnx", 4, ONE_KEY, hsetnx).with(DENY_OOM | FAST | FORMAT_3),
    Spec::write("hmset", -4, ONE_KEY, hmset).with(DENY_OOM | FAST | FORMAT_3),
    Spec::write("hdel", -3, ONE_KEY, hdel).with(FAST | FORMAT_3),
    Spec::read("hget", 3, ONE_KEY, hget).with(FAST | FORMAT_3),
    Spec::read("hmget", -3, ONE_KEY, hmget).with(FAST | FORMAT_3),
    Spec::read("hgetall", 2, ONE_KEY, hgetall).with(FORMAT_3),
    Spec::read("hkeys", 2, ONE_KEY, hkeys).with(FORMAT_3),
    Spec::read("hvals", 2, ONE_KEY, hvals).with(FORMAT_3),
    Spec::read("hexists", 3, ONE_KEY, hexists).with(FAST | FORMAT_3),
    Spec::read("hlen", 2, ONE_KEY, hlen).with(FAST | FORMAT_3),
    Spec::read("hstrlen", 3, ONE_KEY, hstrlen).with(FAST | FORMAT_3),
];

/// Passing a field, or comparing it with another, takes about as long as copying this many bytes.
const BYTES_PER_STEP: usize = 16;

/// So does making one part of a reply.
const BYTES_PER_PART: usize = 64;

/// A field with its new value, or with none if it is to be removed.
type Edit<'a> = (&'a [u8], Option<&'a [u8]>);

/// The hash under a key. Without an item, it has no fields.
pub(super) struct Hash(Option<Item>);

impl Hash {
    pub(super) fn of(item: Option<Item>) -> Result<Hash, Reply> {
        of_type(item, ItemType::Hash).map(Hash)
    }

    pub(super) fn exists(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        hash::fields(value_of(&self.0))
    }

    /// A field or a value of this hash as a reply, without a copy.
    pub(super) fn bulk(&self, draft: &mut Draft<'_>, part: &[u8]) -> Reply {
        draft.charge(BYTES_PER_PART);
        Reply::Bulk(self.share(part))
    }

    /// The value of a field.
    pub(super) fn value(&self, draft: &mut Draft<'_>, wanted: &[u8]) -> Option<Bytes> {
        let mut fields = self.fields().inspect(|(field, _)| draft.charge(lookup_bytes(field, 1)));
        fields.find(|(field, _)| *field == wanted).map(|(_, value)| self.share(value))
    }

    /// Stores the hash with this value in a field.
    pub(super) fn set(
        self,
        draft: &mut Draft<'_>,
        key: &Bytes,
        field: &[u8],
        value: &[u8],
    ) -> Result<(), Reply> {
        self.edit(draft, key, &[(field, Some(value))]).map(drop)
    }

    /// Stores the hash with these edits. Of several for one field, the last counts. Returns how
    /// many fields were added or removed.
    fn edit(self, draft: &mut Draft<'_>, key: &Bytes, edits: &[Edit<'_>]) -> Result<usize, Reply> {
        draft.charge(2 * edits.iter().map(|it| lookup_bytes(it.0, edits.len())).sum::<usize>());
        within_limits(draft)?;
        let mut left = BTreeMap::new();
        left.extend(edits.iter().copied());
        let given = left.iter().filter_map(|(field, value)| Some(field.len() + (*value)?.len()));
        let (given_bytes, stores) = (given.sum(), edits.iter().any(|(_, value)| value.is_some()));
        if stores {
            draft.check(key, given_bytes)?;
        }
        let mut new = Vec::with_capacity(value_of(&self.0).len() + given_bytes + 2 * left.len());
        let mut count = 0;
        for (field, old) in self.fields() {
            draft.charge(BYTES_PER_STEP + lookup_bytes(field, left.len()));
            within_limits(draft)?;
            match left.remove(field).unwrap_or(Some(old)) {
                Some(value) => hash::put_field(field, value, &mut new),
                None => count += 1,
            }
        }
        for (field, _) in edits {
            if let Some(Some(value)) = left.remove(field) {
                hash::put_field(field, value, &mut new);
                count += 1;
            }
        }
        draft.charge(new.len());
        if new.is_empty() {
            draft.remove(key);
        } else if stores || count > 0 {
            draft.put(key, changed(self.0, ItemType::Hash, new))?;
        }
        Ok(count)
    }

    fn share(&self, part: &[u8]) -> Bytes {
        self.0.as_ref().map(|item| item.value.slice_ref(part)).unwrap_or_default()
    }
}

/// The work of looking for a field in a tree of so many.
pub(super) fn lookup_bytes(field: &[u8], among: usize) -> usize {
    (BYTES_PER_STEP + field.len() / 4) * (1 + among.max(1).ilog2() as usize)
}

fn hset(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    set_fields(draft, words, "hset").map(Reply::count)
}

fn hmset(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    set_fields(draft, words, "hmset").map(|_| Reply::OK)
}

fn set_fields(draft: &mut Draft<'_>, words: &[Bytes], name: &str) -> Result<usize, Reply> {
    let (pairs, []) = words[2..].as_chunks() else { return Err(wrong_arity(name)) };
    let edits: Vec<_> = pairs.iter().map(|[field, value]| (&field[..], Some(&value[..]))).collect();
    Hash::of(draft.get(&words[1]))?.edit(draft, &words[1], &edits)
}

fn hsetnx(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let hash = Hash::of(draft.get(&words[1]))?;
    if hash.value(draft, &words[2]).is_some() {
        return Ok(Reply::Integer(0));
    }
    hash.set(draft, &words[1], &words[2], &words[3]).map(|()| Reply::Integer(1))
}

fn hdel(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let edits: Vec<_> = words[2..].iter().map(|field| (&field[..], None)).collect();
    Hash::of(draft.get(&words[1]))?.edit(draft, &words[1], &edits).map(Reply::count)
}

fn hget(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Hash::of(draft.read(&words[1]))?.value(draft, &words[2]).map_or(Reply::Nil, Reply::Bulk))
}

fn hexists(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    Ok(Reply::count(Hash::of(draft.get(&words[1]))?.value(draft, &words[2]).is_some()))
}

fn hstrlen(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let value = Hash::of(draft.get(&words[1]))?.value(draft, &words[2]);
    Ok(Reply::count(value.map_or(0, |value| value.len())))
}

fn hmget(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let (hash, wanted) = (Hash::of(draft.read(&words[1]))?, &words[2..]);
    draft.charge(2 * wanted.iter().map(|field| lookup_bytes(field, wanted.len())).sum::<usize>());
    within_limits(draft)?;
    let mut values: BTreeMap<_, _> = wanted.iter().map(|field| (&field[..], Reply::Nil)).collect();
    for (field, value) in hash.fields() {
        draft.charge(lookup_bytes(field, values.len()));
        within_limits(draft)?;
        if let Some(reply) = values.get_mut(field) {
            *reply = hash.bulk(draft, value);
        }
    }
    Ok(Reply::Array(wanted.iter().map(|field| values[&field[..]].clone()).collect()))
}

fn hlen(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let count = Hash::of(draft.get(&words[1]))?.fields().count();
    draft.charge(count * BYTES_PER_STEP);
    Ok(Reply::count(count))
}

fn hgetall(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    list(draft, words, |hash, draft, field, value| {
        (hash.bulk(draft, field), hash.bulk(draft, value))
    })
    .map(Reply::Map)
}

fn hkeys(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    list(draft, words, |hash, draft, field, _| hash.bulk(draft, field)).map(Reply::Array)
}

fn hvals(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    list(draft, words, |hash, draft, _, value| hash.bulk(draft, value)).map(Reply::Array)
}

/// One part for each field. A hash can be as large as the largest item, so the limits are checked.
fn list<T>(
    draft: &mut Draft<'_>,
    words: &[Bytes],
    part: impl Fn(&Hash, &mut Draft<'_>, &[u8], &[u8]) -> T,
) -> Result<Vec<T>, Reply> {
    let hash = Hash::of(draft.read(&words[1]))?;
    let parts = hash.fields().map(|(field, value)| {
        within_limits(draft)?;
        Ok(part(&hash, draft, field, value))
    });
    parts.collect()
}
