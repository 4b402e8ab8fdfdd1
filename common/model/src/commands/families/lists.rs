//! List commands.
//!
//! A *rank* is an element's zero-based position from the left end. The blocking commands never wait
//! here: they reply immediately, and [`demand`] tells the connection handler what to wait for.

use bytes::Bytes;
use collections::types::{End, List};

use crate::commands::arguments::{
    MultiPop, count_at_least, index_range, is_keyword, negatable_number, number, pop_count,
    timeout_ms, valid_timeout_ms,
};
use crate::commands::category;
use crate::commands::demand::{Demand, Want};
use crate::commands::draft::{CommandResult, Draft, OpenCollection, Reply, ReplyBuilder};
use crate::commands::errors::{SYNTAX_ERROR, wrong_arity};
use crate::commands::spec::{BLOCKING, DENY_OOM, DRAINS, FAST, KeySpec, ONE_KEY, Spec, TWO_KEYS};
use crate::settings::Class;

const KEYS_BEFORE_TIMEOUT: &[KeySpec] = &[KeySpec::Range { first: 1, last: -2, step: 1 }];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("lpush", -3, ONE_KEY, lpush).with(DENY_OOM | FAST).acl(category::LIST),
    Spec::write("rpush", -3, ONE_KEY, rpush).with(DENY_OOM | FAST).acl(category::LIST),
    Spec::write("lpushx", -3, ONE_KEY, lpushx).with(DENY_OOM | FAST).acl(category::LIST),
    Spec::write("rpushx", -3, ONE_KEY, rpushx).with(DENY_OOM | FAST).acl(category::LIST),
    Spec::write("lpop", -2, ONE_KEY, lpop).with(FAST).acl(category::LIST),
    Spec::write("rpop", -2, ONE_KEY, rpop).with(FAST).acl(category::LIST),
    Spec::write("blpop", -3, KEYS_BEFORE_TIMEOUT, blpop).with(BLOCKING).acl(category::LIST),
    Spec::write("brpop", -3, KEYS_BEFORE_TIMEOUT, brpop).with(BLOCKING).acl(category::LIST),
    Spec::write("lmpop", -4, &[KeySpec::Counted(1)], lmpop).acl(category::LIST),
    Spec::write("blmpop", -5, &[KeySpec::Counted(2)], blmpop).with(BLOCKING).acl(category::LIST),
    Spec::write("lmove", 5, TWO_KEYS, lmove).with(DENY_OOM | DRAINS).acl(category::LIST),
    Spec::write("blmove", 6, TWO_KEYS, blmove)
        .with(DENY_OOM | DRAINS | BLOCKING)
        .acl(category::LIST),
    Spec::write("rpoplpush", 3, TWO_KEYS, rpoplpush).with(DENY_OOM | DRAINS).acl(category::LIST),
    Spec::write("brpoplpush", 4, TWO_KEYS, brpoplpush)
        .with(DENY_OOM | DRAINS | BLOCKING)
        .acl(category::LIST),
    Spec::write("lset", 4, ONE_KEY, lset).with(DENY_OOM).acl(category::LIST),
    Spec::write("linsert", 5, ONE_KEY, linsert).with(DENY_OOM).acl(category::LIST),
    Spec::write("lrem", 4, ONE_KEY, lrem).acl(category::LIST),
    Spec::write("ltrim", 4, ONE_KEY, ltrim).acl(category::LIST),
    Spec::read("llen", 2, ONE_KEY, llen).with(FAST).acl(category::LIST),
    Spec::read("lindex", 3, ONE_KEY, lindex).acl(category::LIST),
    Spec::read("lrange", 4, ONE_KEY, lrange).acl(category::LIST),
    Spec::read("lpos", -3, ONE_KEY, lpos).acl(category::LIST),
];

/// The cost of advancing to the next element, as the number of bytes that could be copied in the
/// same time.
const BYTES_PER_ELEMENT: usize = 32;

fn parse_end(arg: &[u8]) -> Result<End, Reply> {
    match arg {
        _ if is_keyword(arg, "left") => Ok(End::Left),
        _ if is_keyword(arg, "right") => Ok(End::Right),
        _ => Err(SYNTAX_ERROR),
    }
}

fn push_event(end: End) -> &'static str {
    if end == End::Left { "lpush" } else { "rpush" }
}

fn pop_event(end: End) -> &'static str {
    if end == End::Left { "lpop" } else { "rpop" }
}

/// Splits a signed count into the end to start from and its absolute value.
fn split_signed_count(count: i64) -> (End, usize) {
    let amount = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    (if count < 0 { End::Right } else { End::Left }, amount)
}

/// Maps 0 to `usize::MAX`, for counts in which 0 means unlimited.
fn zero_as_unlimited(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// Converts an index argument, in which -1 is the last element, to a rank. Returns `None` if it is
/// out of range.
fn parse_index(list: &List, index: &[u8]) -> Result<Option<usize>, Reply> {
    number(index).map(|index| index_range(index, index, list.len()).next())
}

fn open_to_read(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<List>, Reply> {
    let list = draft.open_to_read::<List>(key)?;
    draft.spend(list.lookup_cost()).map(|()| list)
}

/// Returns the ranks of the first `count` elements that equal `wanted`.
fn find_ranks<'a>(
    draft: &mut Draft<'_>,
    elements: impl Iterator<Item = (usize, &'a [u8])>,
    wanted: &[u8],
    count: usize,
) -> Result<Vec<usize>, Reply> {
    let mut ranks = Vec::new();
    for (rank, element) in elements {
        let compared_bytes = if element.len() == wanted.len() { wanted.len() } else { 0 };
        draft.spend(BYTES_PER_ELEMENT + compared_bytes)?;
        if element == wanted {
            ranks.push(rank);
            if ranks.len() == count {
                break;
            }
        }
    }
    Ok(ranks)
}

fn lpush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let list = draft.open(&args[1])?;
    push(draft, list, End::Left, &args[2..])
}

fn rpush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let list = draft.open(&args[1])?;
    push(draft, list, End::Right, &args[2..])
}

fn lpushx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    push_if_exists(draft, args, End::Left)
}

fn rpushx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    push_if_exists(draft, args, End::Right)
}

fn push_if_exists(draft: &mut Draft<'_>, args: &[Bytes], end: End) -> CommandResult {
    let list = draft.open::<List>(&args[1])?;
    if list.exists() { push(draft, list, end, &args[2..]) } else { Ok(Reply::Integer(0)) }
}

fn push(
    draft: &mut Draft<'_>,
    mut list: OpenCollection<List>,
    end: End,
    elements: &[Bytes],
) -> CommandResult {
    draft.check_elements(elements)?;
    draft.spend(elements.iter().map(|element| BYTES_PER_ELEMENT + element.len()).sum())?;
    list.push(end, elements);
    let len = list.len();
    draft.save_and_notify(push_event(end), list).map(|()| Reply::count(len))
}

fn lpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    pop(draft, args, End::Left, "lpop")
}

fn rpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    pop(draft, args, End::Right, "rpop")
}

fn pop(draft: &mut Draft<'_>, args: &[Bytes], end: End, name: &str) -> CommandResult {
    let count = match &args[2..] {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(wrong_arity(name)),
    };
    let list = draft.open(&args[1])?;
    match count {
        None => pop_one(draft, list, end),
        Some(count) if list.exists() => pop_elements(draft, list, end, count),
        Some(_) => Ok(Reply::NilArray),
    }
}

/// Removes up to `count` elements at one end, and returns them as an array.
fn pop_elements(
    draft: &mut Draft<'_>,
    mut list: OpenCollection<List>,
    end: End,
    count: usize,
) -> CommandResult {
    let taken = draft.bulks(list.walk(end, count).map(|(_, element)| element))?;
    list.remove_from_end(end, count);
    draft.save_and_notify(pop_event(end), list).map(|()| taken.into_array())
}

fn pop_one(draft: &mut Draft<'_>, mut list: OpenCollection<List>, end: End) -> CommandResult {
    let rank = if end == End::Left { 0 } else { list.len().saturating_sub(1) };
    let taken = list.at(rank).map_or(Ok(Reply::Nil), |element| draft.bulk(element))?;
    list.remove_from_end(end, 1);
    draft.save_and_notify(pop_event(end), list).map(|()| taken)
}

/// Pops from the first of `keys` that holds a list, and replies with that key and the result.
fn pop_from_first(
    draft: &mut Draft<'_>,
    keys: &[Bytes],
    take: impl FnOnce(&mut Draft<'_>, OpenCollection<List>) -> CommandResult,
) -> CommandResult {
    for key in keys {
        draft.step()?;
        let list = draft.open::<List>(key)?;
        if list.exists() {
            return Ok(Reply::Array(vec![draft.bulk(key)?, take(draft, list)?]));
        }
    }
    Ok(Reply::NilArray)
}

/// Returns the keys, count and timeout that a blocking list command waits with, or `None` for any
/// other command and for invalid arguments. See [`Spec::demand`].
pub(super) fn demand(name: &str, args: &[Bytes]) -> Option<Demand> {
    let (keys, count, timeout) = match (name, args) {
        ("blpop" | "brpop", [_, keys @ .., timeout]) => (keys, 1, timeout),
        ("brpoplpush", [_, source @ .., _, timeout]) => (source, 1, timeout),
        ("blmove", [_, source @ .., _, from, to, timeout])
            if parse_end(from).and(parse_end(to)).is_ok() =>
        {
            (source, 1, timeout)
        }
        ("blmpop", [_, timeout, rest @ ..]) => {
            MultiPop::parse(rest, parse_end).map(|pop| (pop.keys, pop.count, timeout)).ok()?
        }
        _ => return None,
    };
    Some(Demand::new(keys, &Want::List, count, valid_timeout_ms(timeout)?))
}

fn blpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    blocking_pop(draft, args, End::Left)
}

fn brpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    blocking_pop(draft, args, End::Right)
}

fn blocking_pop(draft: &mut Draft<'_>, args: &[Bytes], end: End) -> CommandResult {
    let last = args.len() - 1;
    timeout_ms(draft, &args[last])?;
    pop_from_first(draft, &args[1..last], |draft, list| pop_one(draft, list, end))
}

fn lmpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    multi_pop(draft, &MultiPop::parse(&args[1..], parse_end)?)
}

fn blmpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let pop = MultiPop::parse(&args[2..], parse_end)?;
    timeout_ms(draft, &args[1])?;
    multi_pop(draft, &pop)
}

fn multi_pop(draft: &mut Draft<'_>, pop: &MultiPop<'_, End>) -> CommandResult {
    pop_from_first(draft, pop.keys, |draft, list| pop_elements(draft, list, pop.end, pop.count))
}

fn lmove(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    move_element(draft, args, parse_end(&args[3])?, parse_end(&args[4])?)
}

fn blmove(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let from = parse_end(&args[3])?;
    let to = parse_end(&args[4])?;
    timeout_ms(draft, &args[5])?;
    move_element(draft, args, from, to)
}

fn rpoplpush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    move_element(draft, args, End::Right, End::Left)
}

fn brpoplpush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    timeout_ms(draft, &args[3])?;
    rpoplpush(draft, args)
}

fn move_element(draft: &mut Draft<'_>, args: &[Bytes], from: End, to: End) -> CommandResult {
    let mut source = draft.open::<List>(&args[1])?;
    let Some((_, element)) = source.walk(from, 1).next() else { return Ok(Reply::Nil) };
    draft.spend(element.len())?;
    let element = Bytes::copy_from_slice(element);
    source.remove_from_end(from, 1);
    if args[1] == args[2] {
        source.push(to, &[&element]);
    } else {
        // Update the destination first, because only that step can fail.
        let mut destination = draft.open::<List>(&args[2])?;
        destination.push(to, &[&element]);
        draft.save(destination)?;
    }
    draft.notify(Class::List, push_event(to), &args[2]);
    draft.save_and_notify(pop_event(from), source).map(|()| Reply::Bulk(element))
}

fn lset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut list = draft.open::<List>(&args[1])?;
    if !list.exists() {
        return Err(Reply::static_error("ERR no such key"));
    }
    let at = parse_index(&list, &args[2])?.ok_or(Reply::static_error("ERR index out of range"))?;
    draft.check_elements(&args[3..])?;
    list.splice(at..at + 1, [&args[3][..]]);
    draft.save(list)?;
    draft.notify(Class::List, "lset", &args[1]);
    Ok(Reply::OK)
}

fn linsert(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let is_after = is_keyword(&args[2], "after");
    if !is_after && !is_keyword(&args[2], "before") {
        return Err(SYNTAX_ERROR);
    }
    let mut list = draft.open::<List>(&args[1])?;
    let Some(pivot) = find_ranks(draft, list.walk(End::Left, usize::MAX), &args[3], 1)?.pop()
    else {
        return Ok(Reply::Integer(if list.exists() { -1 } else { 0 }));
    };
    draft.check_elements(&args[4..])?;
    let at = pivot + usize::from(is_after);
    list.splice(at..at, [&args[4][..]]);
    let len = list.len();
    draft.save_and_notify("linsert", list).map(|()| Reply::count(len))
}

fn lrem(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (from, count) = split_signed_count(negatable_number(&args[2])?);
    let mut list = draft.open::<List>(&args[1])?;
    let mut ranks =
        find_ranks(draft, list.walk(from, usize::MAX), &args[3], zero_as_unlimited(count))?;
    if from == End::Right {
        ranks.reverse();
    }
    // Remove from the back so that the remaining ranks stay valid.
    for run in ranks.chunk_by(|rank, next| rank + 1 == *next).rev() {
        draft.spend(list.lookup_cost())?;
        list.remove_range(run[0]..run[0] + run.len());
    }
    draft.save_and_notify("lrem", list).map(|()| Reply::count(ranks.len()))
}

fn ltrim(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let start = number(&args[2])?;
    let stop = number(&args[3])?;
    let mut list = draft.open::<List>(&args[1])?;
    let kept = index_range(start, stop, list.len());
    if kept.len() == list.len() {
        // Redis triggers `WATCH` even if nothing is trimmed, so store the item again.
        let item = draft.get(&args[1]);
        return item
            .map_or(Ok(()), |item| draft.put_and_notify("ltrim", &args[1], item))
            .map(|()| Reply::OK);
    }
    list.remove_range(kept.end..usize::MAX);
    list.remove_range(0..kept.start);
    draft.save_and_notify("ltrim", list).map(|()| Reply::OK)
}

fn llen(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    open_to_read(draft, &args[1]).map(|list| Reply::count(list.len()))
}

fn lindex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let list = open_to_read(draft, &args[1])?;
    if !list.exists() {
        return Ok(Reply::Nil);
    }
    let element = parse_index(&list, &args[2])?.and_then(|rank| list.at(rank));
    element.map_or(Ok(Reply::Nil), |element| draft.bulk(element))
}

fn lrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let start = number(&args[2])?;
    let stop = number(&args[3])?;
    let list = open_to_read(draft, &args[1])?;
    let elements = list.range(index_range(start, stop, list.len()));
    draft.bulks(elements).map(ReplyBuilder::into_array)
}

fn lpos(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const ZERO_RANK: Reply = Reply::static_error(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
         negative to start from the end of the list",
    );
    let mut first_match = 1;
    let mut count = None;
    let mut max_compared = 0;
    for option in args[3..].chunks(2) {
        match option {
            [name, arg] if is_keyword(name, "rank") => {
                first_match =
                    Some(negatable_number(arg)?).filter(|it| *it != 0).ok_or(ZERO_RANK)?;
            }
            [name, arg] if is_keyword(name, "count") => {
                count = Some(count_at_least(0, arg, "ERR COUNT can't be negative")?);
            }
            [name, arg] if is_keyword(name, "maxlen") => {
                max_compared = count_at_least(0, arg, "ERR MAXLEN can't be negative")?;
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    let list = open_to_read(draft, &args[1])?;
    let (from, first_match) = split_signed_count(first_match);
    let skipped = first_match - 1;
    let matches = count.map_or(1, zero_as_unlimited).saturating_add(skipped);
    let ranks =
        find_ranks(draft, list.walk(from, zero_as_unlimited(max_compared)), &args[2], matches)?;
    let mut ranks = ranks.into_iter().skip(skipped).map(Reply::count);
    draft.check_reply_elements(ranks.len())?;
    Ok(match count {
        Some(_) => Reply::Array(ranks.collect()),
        None => ranks.next().unwrap_or(Reply::Nil),
    })
}
