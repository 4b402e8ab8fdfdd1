//! `SORT` and `SORT_RO`. With patterns, these commands read keys that their arguments do not name:
//!
//! ```text
//! SORT ids BY weight:* GET # GET user:*->name
//! ```
//!
//! Here the element `7` is sorted by the value of `weight:7`. The reply contains `7` itself and the
//! field `name` of the hash `user:7`.

use std::ops::Range;

use bytes::Bytes;
use collections::Collection;
use collections::types::{End, Hash, List, TypedCollection};

use crate::commands::acl::Keyspace;
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, Item, Reply, ReplyBuilder, Scope, WRONG_TYPE};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{ANY_KEY, DENY_OOM, KeySpec, ONE_KEY, Spec};
use crate::item::ItemType;
use crate::shards::{slot_of, slot_of_prefix};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("sort", -2, &[KeySpec::at(1), KeySpec::After("store", 2)], sort)
        .with(DENY_OOM | ANY_KEY)
        .acl(category::SET | category::SORTED_SET | category::LIST | category::DANGEROUS),
    Spec::read("sort_ro", -2, ONE_KEY, sort_ro)
        .with(ANY_KEY)
        .acl(category::SET | category::SORTED_SET | category::LIST | category::DANGEROUS),
];

/// The cost of comparing two short elements, as the number of bytes that could be copied in the
/// same time.
const BYTES_PER_COMPARISON: usize = 64;

/// A `BY` or `GET` pattern, which maps an element to a value.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which yields no value.
    Nothing,
    /// The string at the key formed by placing the element between `before` and `after`, or `field`
    /// of the hash at that key.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    /// Parses a pattern. Fails unless the client may access every key that the pattern could
    /// produce.
    fn parse(arg: &'a [u8], option: &str, scope: &Scope) -> Result<Self, Reply> {
        let Some(star) = arg.iter().position(|byte| *byte == b'*') else {
            return Ok(if arg == b"#" { Pattern::Element } else { Pattern::Nothing });
        };
        let before = &arg[..star];
        let reads_all = |name| scope.check_selectors_as(name, Keyspace::Prefix(b"")).is_ok();
        if !before.starts_with(&scope.prefix) || !["sort", "sort_ro"].into_iter().any(reads_all) {
            return Err(Reply::error(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            )));
        }
        let rest = &arg[star + 1..];
        let arrow = rest.windows(3).position(|bytes| bytes.starts_with(b"->"));
        let after = &rest[..arrow.unwrap_or(rest.len())];
        Ok(Pattern::Key { before, after, field: arrow.map(|arrow| &rest[arrow + 2..]) })
    }

    /// Fails unless all keys that the pattern could produce are in the same slot as `sorted`.
    fn check_slot(self, option: &str, sorted: &[u8]) -> Result<(), Reply> {
        match self {
            Pattern::Key { before, .. } if slot_of_prefix(before) != Some(slot_of(sorted)) => {
                Err(Reply::error(format!(
                    "ERR {option} option of SORT denied in Cluster mode when keys formed by the \
                     pattern may be in different slots."
                )))
            }
            Pattern::Key { .. } | Pattern::Element | Pattern::Nothing => Ok(()),
        }
    }

    /// Looks up the value for `element`. Returns `None` if it is missing or the key has the wrong
    /// type.
    fn value(self, draft: &mut Draft<'_>, element: &[u8]) -> Result<Option<Bytes>, Reply> {
        let (key, field) = match self {
            Pattern::Element => return copy_charged(draft, element).map(Some),
            Pattern::Nothing => return draft.step().map(|()| None),
            Pattern::Key { before, after, field } => ([before, element, after].concat(), field),
        };
        draft.spend(key.len())?;
        let key = Bytes::from(key);
        let Some(field) = field else {
            let string = draft.read(&key).filter(|item| item.item_type == ItemType::String);
            let value_of = |string: Item| match string.tree {
                None => copy_charged(draft, &string.value),
                Some(_) => draft.full_string(string),
            };
            return string.map(value_of).transpose();
        };
        let Ok(hash) = draft.open_to_read::<Hash>(&key) else { return Ok(None) };
        draft.spend(hash.lookup_cost() + field.len())?;
        hash.get(field).map(|value| copy_charged(draft, value)).transpose()
    }
}

/// Copies a value and charges it to the reply budget, even if it is only compared or stored,
/// because many elements may map to the same long value.
fn copy_charged(draft: &mut Draft<'_>, bytes: &[u8]) -> Result<Bytes, Reply> {
    draft.reply_bytes += Reply::Nil.bytes() + bytes.len();
    draft.spend(BYTES_PER_COMPARISON + bytes.len()).map(|()| Bytes::copy_from_slice(bytes))
}

#[derive(Default)]
struct Options<'a> {
    by: Option<Pattern<'a>>,
    /// Whether sorting is skipped because a `BY` pattern has no `*`, as in `BY nosort`.
    keeps_order: bool,
    is_alpha: bool,
    is_descending: bool,
    offset: usize,
    count: Option<usize>,
    gets: Vec<Pattern<'a>>,
    store: Option<&'a Bytes>,
}

impl<'a> Options<'a> {
    /// Fails unless all keys that the patterns could produce are in the same slot as `sorted`.
    fn check_slots(&self, sorted: &[u8]) -> Result<(), Reply> {
        self.by.iter().try_for_each(|pattern| pattern.check_slot("BY", sorted))?;
        self.gets.iter().try_for_each(|pattern| pattern.check_slot("GET", sorted))
    }

    fn parse(mut args: &'a [Bytes], may_store: bool, scope: &Scope) -> Result<Self, Reply> {
        let mut options = Options::default();
        while let [name, rest @ ..] = args {
            args = match rest {
                _ if is_keyword(name, "asc") || is_keyword(name, "desc") => {
                    options.is_descending = is_keyword(name, "desc");
                    rest
                }
                _ if is_keyword(name, "alpha") => {
                    options.is_alpha = true;
                    rest
                }
                [offset, count, rest @ ..] if is_keyword(name, "limit") => {
                    options.offset = number(offset)?.try_into().unwrap_or(0);
                    options.count = number(count)?.try_into().ok();
                    rest
                }
                [key, rest @ ..] if is_keyword(name, "store") && may_store => {
                    options.store = Some(key);
                    rest
                }
                [arg, rest @ ..] if is_keyword(name, "by") => {
                    options.by = Some(Pattern::parse(arg, "BY", scope)?);
                    options.keeps_order |= !arg.contains(&b'*');
                    rest
                }
                [arg, rest @ ..] if is_keyword(name, "get") => {
                    options.gets.push(Pattern::parse(arg, "GET", scope)?);
                    rest
                }
                _ => return Err(SYNTAX_ERROR),
            };
        }
        if options.gets.is_empty() {
            options.gets.push(Pattern::Element);
        }
        Ok(options)
    }

    /// Returns the positions that `LIMIT` selects among `len` elements.
    fn limit(&self, len: usize) -> Range<usize> {
        let end = self.count.map_or(len, |count| self.offset.saturating_add(count));
        self.offset.min(len)..end.min(len)
    }
}

/// A collection that can be sorted. A missing key counts as an empty list.
struct Sortable(TypedCollection);

impl Sortable {
    fn of(item: Option<Item>) -> Result<Sortable, Reply> {
        let item_type = item.as_ref().map_or(ItemType::List, |item| item.item_type);
        if !matches!(item_type, ItemType::List | ItemType::Set | ItemType::SortedSet) {
            return Err(WRONG_TYPE);
        }
        let entries = item.map_or_else(Collection::default, Item::into_collection);
        Ok(Sortable(TypedCollection::of(item_type, entries, 0)))
    }

    fn range(&self, draft: &mut Draft<'_>, ranks: Range<usize>) -> Result<Vec<&[u8]>, Reply> {
        draft.spend(ranks.len() * BYTES_PER_COMPARISON)?;
        Ok(match &self.0 {
            TypedCollection::List(list) => list.range(ranks).collect(),
            TypedCollection::Set(set) => set.range(ranks).collect(),
            TypedCollection::SortedSet(set) => set.range(ranks).map(|(member, _)| member).collect(),
            _ => return Err(WRONG_TYPE),
        })
    }

    /// Returns the elements selected by `LIMIT`, in the requested order.
    fn select(&self, draft: &mut Draft<'_>, options: &Options<'_>) -> Result<Vec<&[u8]>, Reply> {
        let len = self.0.length();
        let limit = options.limit(len);
        if !options.keeps_order {
            let unsorted = self.range(draft, 0..len)?;
            let mut sorted = match options.is_alpha {
                true => sort_by_bytes(draft, unsorted, options)?,
                false => sort_by_numbers(draft, unsorted, options)?,
            };
            sorted.truncate(limit.end);
            sorted.drain(..limit.start);
            return Ok(sorted);
        }
        // Ignore `DESC` for a set, which has no order to reverse.
        if !options.is_descending || self.0.item_type() == ItemType::Set {
            return self.range(draft, limit);
        }
        let mut elements = self.range(draft, len - limit.end..len - limit.start)?;
        elements.reverse();
        Ok(elements)
    }
}

/// Sorts elements by weight. The sort is stable.
fn sort_by_weights<'e, W: PartialOrd>(
    draft: &mut Draft<'_>,
    elements: Vec<&'e [u8]>,
    options: &Options<'_>,
    weigh: impl Fn(Option<Bytes>, &'e [u8]) -> Result<W, Reply>,
) -> Result<Vec<&'e [u8]>, Reply> {
    let comparisons = 1 + elements.len().max(1).ilog2() as usize;
    let mut weighed = Vec::new();
    for element in elements {
        let value = options.by.map(|by| by.value(draft, element)).transpose()?.flatten();
        let compared_bytes = element.len() + value.as_ref().map_or(0, Bytes::len);
        draft.spend(comparisons * (BYTES_PER_COMPARISON + compared_bytes))?;
        weighed.push((weigh(value, element)?, element));
    }
    weighed.sort_by(|(one, _), (other, _)| {
        let order = one.partial_cmp(other).expect("weights are never NaN, so they are comparable");
        if options.is_descending { order.reverse() } else { order }
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

/// Sorts lexicographically. Elements whose `BY` key is missing come first.
fn sort_by_bytes<'e>(
    draft: &mut Draft<'_>,
    elements: Vec<&'e [u8]>,
    options: &Options<'_>,
) -> Result<Vec<&'e [u8]>, Reply> {
    match options.by {
        Some(_) => sort_by_weights(draft, elements, options, |value, _| Ok(value)),
        None => sort_by_weights(draft, elements, options, |_, element| Ok(element)),
    }
}

/// Sorts numerically. A missing `BY` key counts as 0, and ties are broken by the elements' bytes.
fn sort_by_numbers<'e>(
    draft: &mut Draft<'_>,
    elements: Vec<&'e [u8]>,
    options: &Options<'_>,
) -> Result<Vec<&'e [u8]>, Reply> {
    const INVALID: Reply =
        Reply::static_error("ERR One or more scores can't be converted into double");
    sort_by_weights(draft, elements, options, |value, element| {
        let text = if options.by.is_some() { value.as_deref() } else { Some(element) };
        Ok((text.map_or(Some(0.0), parse_weight).ok_or(INVALID)?, element))
    })
}

/// Parses a numeric weight. Redis reads it as a C string, so it may be empty or have leading
/// whitespace. Subnormal and out-of-range numbers are rejected.
fn parse_weight(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let blanks = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let score = if text.is_empty() { Some(0.0) } else { double::parse(&text[blanks..]) };
    score.filter(|score| !score.is_subnormal())
}

/// Returns false if the `SORT` with these `args` has a pattern that a spread database refuses.
pub(crate) fn stays_in_slot(args: &[Bytes]) -> bool {
    let [_, key, options @ ..] = args else { return true };
    let options = Options::parse(options, true, &Scope::default()).ok();
    options.is_none_or(|options| options.check_slots(key).is_ok())
}

fn sort(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    run(draft, &args[1], Options::parse(&args[2..], true, draft.scope())?)
}

fn sort_ro(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    run(draft, &args[1], Options::parse(&args[2..], false, draft.scope())?)
}

fn run(draft: &mut Draft<'_>, key: &Bytes, mut options: Options<'_>) -> CommandResult {
    if draft.is_spread() {
        options.check_slots(key)?;
    }
    let sortable = Sortable::of(draft.read(key))?;
    // Like Redis, sort a set anyway if the result is stored or returned to a script, so that the
    // set's arbitrary order is not exposed.
    let needs_order = options.store.is_some() || draft.is_in_script;
    if options.keeps_order && needs_order && sortable.0.item_type() == ItemType::Set {
        options = Options { by: None, keeps_order: false, is_alpha: true, ..options };
    }
    let elements = sortable.select(draft, &options)?;
    draft.check_reply_elements(elements.len().saturating_mul(options.gets.len()))?;
    if let (None, [Pattern::Element]) = (options.store, &options.gets[..]) {
        return draft.bulks(elements).map(ReplyBuilder::into_array);
    }
    let mut values = Vec::new();
    for element in elements {
        for get in &options.gets {
            values.push(get.value(draft, element)?);
        }
    }
    let values = values.into_iter();
    let Some(destination) = options.store else {
        return Ok(Reply::Array(values.map(|it| it.map_or(Reply::Nil, Reply::Bulk)).collect()));
    };
    let values: Vec<_> = values.map(Option::unwrap_or_default).collect();
    let mut list = List::default();
    list.push(End::Right, &values);
    draft.replace("sortstore", destination, list).map(|()| Reply::count(values.len()))
}
