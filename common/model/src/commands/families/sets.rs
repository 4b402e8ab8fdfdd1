//! Set commands.
//!
//! Commands call `Draft::spend` to charge their work to the transaction's budget, and stop when
//! that fails. A cost is the number of bytes that could be copied in the same time. A member's
//! *rank* is its position in the set's iteration order.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::types::Set;

use super::scan::{self, ScanTarget};
use crate::commands::arguments::{
    count_at_least, is_keyword, key_count, negatable_number, pop_count,
};
use crate::commands::category;
use crate::commands::draft::{
    BYTES_PER_ITEM, CommandResult, Draft, OpenCollection, Reply, ReplyBuilder, ReplyPart,
};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::random;
use crate::commands::spec::{ALL_KEYS, DENY_OOM, FAST, KeySpec, ONE_KEY, Spec, TWO_KEYS};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("sadd", -3, ONE_KEY, sadd).with(DENY_OOM | FAST).acl(category::SET),
    Spec::write("srem", -3, ONE_KEY, srem).with(FAST).acl(category::SET),
    Spec::write("smove", 4, TWO_KEYS, smove).with(FAST).acl(category::SET),
    Spec::write("spop", -2, ONE_KEY, spop).with(FAST).acl(category::SET),
    Spec::read("srandmember", -2, ONE_KEY, srandmember).acl(category::SET),
    Spec::read("sismember", 3, ONE_KEY, sismember).with(FAST).acl(category::SET),
    Spec::read("smismember", -3, ONE_KEY, smismember).with(FAST).acl(category::SET),
    Spec::read("scard", 2, ONE_KEY, scard).with(FAST).acl(category::SET),
    Spec::read("smembers", 2, ONE_KEY, smembers).acl(category::SET),
    Spec::read("sscan", -3, ONE_KEY, sscan).acl(category::SET),
    Spec::read("sinter", -2, ALL_KEYS, sinter).acl(category::SET),
    Spec::read("sintercard", -3, &[KeySpec::Counted(1)], sintercard).acl(category::SET),
    Spec::read("sunion", -2, ALL_KEYS, sunion).acl(category::SET),
    Spec::read("sdiff", -2, ALL_KEYS, sdiff).acl(category::SET),
    Spec::write("sinterstore", -3, ALL_KEYS, sinterstore).with(DENY_OOM).acl(category::SET),
    Spec::write("sunionstore", -3, ALL_KEYS, sunionstore).with(DENY_OOM).acl(category::SET),
    Spec::write("sdiffstore", -3, ALL_KEYS, sdiffstore).with(DENY_OOM).acl(category::SET),
];

/// The cost of stepping to the next member, as the number of bytes that could be copied in the same
/// time.
const BYTES_PER_STEP: usize = 32;

/// Distinct members, borrowed from open sets.
type Members<'s> = Vec<&'s [u8]>;

fn contains(draft: &mut Draft<'_>, set: &Set, member: &[u8]) -> Result<bool, Reply> {
    draft.spend(set.lookup_cost() + member.len()).map(|()| set.contains(member))
}

fn set_reply<'a>(
    draft: &mut Draft<'_>,
    members: impl IntoIterator<Item = &'a [u8]>,
) -> CommandResult {
    draft.bulks(members).map(ReplyBuilder::into_set)
}

fn sadd(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut set = draft.open::<Set>(&args[1])?;
    let members = &args[2..];
    draft.check_elements(members)?;
    if set.prefers_fill(members.len()) {
        draft.spend_on_fill(members)?;
        if set.try_fill(&Vec::from_iter(members.iter().map(|member| &member[..]))) {
            return draft.save_and_notify("sadd", set).map(|()| Reply::count(members.len()));
        }
    }
    // Start a new set in the compact form for integers.
    if set.is_empty() {
        set.use_integers();
    }
    change_each(draft, set, members, Set::insert, "sadd")
}

fn srem(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open(&args[1])?;
    change_each(draft, set, &args[2..], Set::remove, "srem")
}

/// Applies `change` to each member, and replies with the number of members for which the set
/// changed.
fn change_each(
    draft: &mut Draft<'_>,
    mut set: OpenCollection<Set>,
    members: &[Bytes],
    change: fn(&mut Set, &[u8]) -> bool,
    event: &str,
) -> CommandResult {
    let mut changes = 0;
    for member in members {
        draft.spend(set.lookup_cost() + member.len())?;
        changes += usize::from(change(&mut set, member));
    }
    draft.save_and_notify(event, set).map(|()| Reply::count(changes))
}

fn smove(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut source = draft.open::<Set>(&args[1])?;
    if !source.exists() {
        return Ok(Reply::Integer(0));
    }
    let mut destination = draft.open::<Set>(&args[2])?;
    let is_member = contains(draft, &source, &args[3])?;
    if is_member && args[1] != args[2] {
        source.remove(&args[3]);
        destination.insert(&args[3]);
        // Check the length of the destination's key before saving either set.
        draft.check(&args[2], 0)?;
        draft.save_and_notify("srem", source)?;
        draft.save_and_notify("sadd", destination)?;
    }
    Ok(Reply::count(is_member))
}

/// Parses the optional count of `SPOP` or `SRANDMEMBER`.
fn optional_count<T>(
    args: &[Bytes],
    parse: fn(&[u8]) -> Result<T, Reply>,
) -> Result<Option<T>, Reply> {
    match &args[2..] {
        [] => Ok(None),
        [count] => parse(count).map(Some),
        _ => Err(SYNTAX_ERROR),
    }
}

fn spop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let count = optional_count(args, pop_count)?;
    let mut set = draft.open::<Set>(&args[1])?;
    let wanted = count.unwrap_or(1).try_into().unwrap_or(i64::MAX);
    let ranks = random::ranks(draft, set.len(), wanted)?;
    // The ranks ascend. Group consecutive ones, so that each group is read and removed at once.
    let runs = ranks.as_slice().chunk_by(|rank, next| rank + 1 == *next);
    let runs = runs.map(|run| run[0]..run[0] + run.len());
    let reply = {
        let mut popped = runs.clone().flat_map(|run| set.range(run));
        match count {
            Some(_) => set_reply(draft, popped)?,
            None => popped.next().map_or(Ok(Reply::Nil), |member| draft.bulk(member))?,
        }
    };
    // Remove from the back so that the remaining ranks stay valid.
    for run in runs.rev() {
        draft.spend(set.lookup_cost())?;
        set.remove_range(run);
    }
    draft.save_and_notify("spop", set).map(|()| reply)
}

fn srandmember(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let count = optional_count(args, negatable_number)?;
    let set = draft.open_to_read::<Set>(&args[1])?;
    let ranks = random::ranks(draft, set.len(), count.unwrap_or(1))?;
    let mut chosen = ranks.filter_map(|rank| set.at(rank));
    match count {
        Some(_) => draft.bulks(chosen).map(ReplyBuilder::into_array),
        None => chosen.next().map_or(Ok(Reply::Nil), |member| draft.bulk(member)),
    }
}

fn sismember(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<Set>(&args[1])?;
    contains(draft, &set, &args[2]).map(Reply::count)
}

fn smismember(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<Set>(&args[1])?;
    let replies = args[2..].iter().map(|member| contains(draft, &set, member).map(Reply::count));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

fn scard(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<Set>(&args[1])?;
    draft.spend(set.lookup_cost()).map(|()| Reply::count(set.len()))
}

fn smembers(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<Set>(&args[1])?;
    set_reply(draft, set.members())
}

fn sscan(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let cursor = scan::parse_cursor(&args[2])?;
    let set = draft.open_to_read::<Set>(&args[1])?;
    if !set.exists() {
        return Ok(scan::page_reply(0, ReplyBuilder::default()));
    }
    let options = scan::Options::parse(&args[3..], ScanTarget::Members)?;
    let (members, next) = set.page(cursor, options.count);
    let mut parts = ReplyBuilder::default();
    for member in members {
        if options.matches(draft, member)? {
            draft.append(&mut parts, ReplyPart::Bulk(member))?;
        }
    }
    Ok(scan::page_reply(next, parts))
}

/// Opens the operands of a set operation. A missing key counts as an empty set.
fn open_all(draft: &mut Draft<'_>, keys: &[Bytes]) -> Result<Vec<OpenCollection<Set>>, Reply> {
    // Opening a set may copy it, so skip repeated keys to avoid using the memory again.
    let mut seen = BTreeSet::new();
    let mut sets = Vec::new();
    for key in keys.iter().filter(|key| seen.insert(*key)) {
        let mut set = draft.open_to_read::<Set>(key)?;
        draft.spend(set.lookup_cost())?;
        // Before format 7, sets stored integers as text, which is slow to search. Convert this
        // copy, which does not change the stored set.
        set.use_integers();
        sets.push(set);
    }
    Ok(sets)
}

/// Visits the members common to all sets, until `visit` returns `false`. The work depends only on
/// the size of the smallest set.
fn visit_common<'s>(
    draft: &mut Draft<'_>,
    sets: &'s [OpenCollection<Set>],
    mut visit: impl FnMut(&'s [u8]) -> bool,
) -> Result<(), Reply> {
    let mut sets: Vec<&Set> = sets.iter().map(|set| &**set).collect();
    sets.sort_by_key(|set| set.len());
    let [smallest, others @ ..] = &sets[..] else { return Ok(()) };
    let cost = compare_cost(smallest, others);
    for (member, is_common) in smallest.compare(others, true) {
        draft.spend(cost + sets.len() * member.len())?;
        if is_common && !visit(member) {
            break;
        }
    }
    Ok(())
}

/// Estimates the cost of one step of [`Set::compare`].
fn compare_cost(first: &Set, others: &[&Set]) -> usize {
    others.iter().map(|other| other.compare_cost(first)).sum::<usize>() + BYTES_PER_STEP
}

fn intersection<'s>(
    draft: &mut Draft<'_>,
    sets: &'s [OpenCollection<Set>],
) -> Result<Members<'s>, Reply> {
    let mut members = Vec::new();
    visit_common(draft, sets, |member| {
        members.push(member);
        true
    })?;
    Ok(members)
}

fn union<'s>(draft: &mut Draft<'_>, sets: &'s [OpenCollection<Set>]) -> Result<Members<'s>, Reply> {
    let mut members = Vec::new();
    let mut distinct = 0;
    for set in sets {
        for member in set.members() {
            draft.spend(BYTES_PER_ITEM / 2 + member.len())?;
            members.push(member);
        }
        // Deduplicate periodically so that many sets with the same members cannot exhaust memory.
        if members.len() > 4 * distinct.max(set.len()).max(1024) {
            members = Set::distinct(members);
            distinct = members.len();
        }
    }
    Ok(Set::distinct(members))
}

/// Returns the members of `first` that are in none of `others`. The cost of each other set is
/// proportional to its size or to the size of `first`, whichever is smaller.
fn difference<'s>(
    draft: &mut Draft<'_>,
    first: &'s Set,
    others: &'s [OpenCollection<Set>],
) -> Result<Members<'s>, Reply> {
    // Collect the members of much smaller sets up front, which is cheaper than searching those sets
    // for every member of `first`. Each member of `first` is compared with the larger sets.
    let (small, large): (Vec<&Set>, Vec<&Set>) =
        others.iter().map(|set| &**set).partition(|set| set.len() < first.len() / 8);
    let mut excluded = BTreeSet::new();
    for member in small.iter().flat_map(|set| set.members()) {
        draft.spend(BYTES_PER_ITEM + member.len())?;
        excluded.insert(member);
    }
    let cost = compare_cost(first, &large) + if excluded.is_empty() { 0 } else { BYTES_PER_ITEM };
    let mut members = Vec::new();
    for (member, is_in_none) in first.compare(&large, false) {
        draft.spend(cost + (1 + large.len()) * member.len())?;
        if is_in_none && !excluded.contains(member) {
            members.push(member);
        }
    }
    // Return a small result in the order that Redis would, because programs rely on it.
    Set::sort_like_packed(&mut members);
    Ok(members)
}

fn store(draft: &mut Draft<'_>, event: &str, key: &Bytes, members: Members<'_>) -> CommandResult {
    let len = members.len();
    draft.replace(event, key, Set::from_distinct(members)).map(|()| Reply::count(len))
}

fn sinter(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sets = open_all(draft, &args[1..])?;
    let members = intersection(draft, &sets)?;
    set_reply(draft, members)
}

fn sinterstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sets = open_all(draft, &args[2..])?;
    let members = intersection(draft, &sets)?;
    store(draft, "sinterstore", &args[1], members)
}

fn sintercard(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const TOO_FEW_KEYS: Reply =
        Reply::static_error("ERR Number of keys can't be greater than number of args");
    let (keys, options) = args[2..].split_at_checked(key_count(&args[1])?).ok_or(TOO_FEW_KEYS)?;
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, arg] if is_keyword(name, "limit") => {
                count_at_least(0, arg, "ERR LIMIT can't be negative")?
            }
            _ => return Err(SYNTAX_ERROR),
        };
    }
    let sets = open_all(draft, keys)?;
    let mut count = 0;
    visit_common(draft, &sets, |_| {
        count += 1;
        // A limit of 0 means no limit, and never matches because `count` is at least 1.
        count != limit
    })?;
    Ok(Reply::count(count))
}

fn sunion(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sets = open_all(draft, &args[1..])?;
    let members = union(draft, &sets)?;
    set_reply(draft, members)
}

fn sunionstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sets = open_all(draft, &args[2..])?;
    let members = union(draft, &sets)?;
    store(draft, "sunionstore", &args[1], members)
}

fn sdiff(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let first = draft.open_to_read::<Set>(&args[1])?;
    let others = open_all(draft, &args[2..])?;
    let members = difference(draft, &first, &others)?;
    set_reply(draft, members)
}

fn sdiffstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let first = draft.open_to_read::<Set>(&args[2])?;
    let others = open_all(draft, &args[3..])?;
    let members = difference(draft, &first, &others)?;
    store(draft, "sdiffstore", &args[1], members)
}
