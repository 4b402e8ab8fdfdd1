//! The string commands. A command that replaces a value resets its flags and its expiry. A command
//! that edits a value keeps both.

use bytes::Bytes;
use collections::types::StringView;
use xxhash_rust::xxh3::Xxh3Default;

use super::expiry::{self, Unit};
use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Item, REPLY_TOO_LARGE, Reply, WRONG_TYPE};
use crate::commands::errors::{SYNTAX_ERROR, wrong_arity};
use crate::commands::spec::{ALL_KEYS, DENY_OOM, FAST, KeySpec, ONE_KEY, PAIRS, Spec};
use crate::item::ItemType;
use crate::limits::MAX_READ_REPLY_BYTES;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("get", 2, ONE_KEY, get).with(FAST).acl(category::STRING),
    Spec::write("set", -3, ONE_KEY, set).with(DENY_OOM).acl(category::STRING),
    Spec::write("setnx", 3, ONE_KEY, msetnx).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("setex", 4, ONE_KEY, setex).with(DENY_OOM).acl(category::STRING),
    Spec::write("psetex", 4, ONE_KEY, psetex).with(DENY_OOM).acl(category::STRING),
    Spec::write("getset", 3, ONE_KEY, getset).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("getdel", 2, ONE_KEY, getdel).with(FAST).acl(category::STRING),
    Spec::write("getex", -2, ONE_KEY, getex).with(FAST).acl(category::STRING),
    Spec::read("mget", -2, ALL_KEYS, mget).with(FAST).acl(category::STRING),
    Spec::write("mset", -3, PAIRS, mset).with(DENY_OOM).acl(category::STRING),
    Spec::write("msetnx", -3, PAIRS, msetnx).with(DENY_OOM).acl(category::STRING),
    Spec::write("msetex", -4, &[KeySpec::CountedPairs(1)], msetex)
        .with(DENY_OOM)
        .acl(category::STRING),
    Spec::write("append", 3, ONE_KEY, append).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::read("strlen", 2, ONE_KEY, strlen).with(FAST).acl(category::STRING),
    Spec::read("getrange", 4, ONE_KEY, getrange).acl(category::STRING),
    Spec::read("substr", 4, ONE_KEY, getrange).acl(category::STRING),
    Spec::write("setrange", 4, ONE_KEY, setrange).with(DENY_OOM).acl(category::STRING),
    Spec::write("delifeq", 3, ONE_KEY, delifeq).with(FAST).acl(category::STRING),
    Spec::write("delex", -2, ONE_KEY, delex).with(FAST).acl(category::STRING),
    Spec::read("digest", 2, ONE_KEY, digest).with(FAST).acl(category::STRING),
];

fn get(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expect_string(draft.read(&args[1])).and_then(|item| value_or_nil(draft, item))
}

fn mget(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut values = Vec::with_capacity(args.len() - 1);
    let mut bytes = 0;
    for key in &args[1..] {
        let item = draft.read(key).filter(|it| it.item_type == ItemType::String);
        let value = value_or_nil(draft, item)?;
        bytes += value.bytes();
        if bytes > MAX_READ_REPLY_BYTES {
            return Err(REPLY_TOO_LARGE);
        }
        draft.spend(0)?;
        values.push(value);
    }
    Ok(Reply::Array(values))
}

fn strlen(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::count(value_of(&expect_string(draft.get(&args[1]))?).len()))
}

fn getrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let first = number(&args[2])?;
    let last = number(&args[3])?;
    let item = expect_string(draft.read(&args[1]))?;
    let length = value_of(&item).len() as i64;
    let resolve = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let from = resolve(first);
    let to = resolve(last).min(length - 1);
    let is_empty = from > to || first < 0 && first > last;
    let Some(item) = item.filter(|_| !is_empty) else { return Ok(Reply::bulk("")) };
    draft.substring(&item, from as usize..to as usize + 1).map(Reply::Bulk)
}

/// The condition under which `SET` stores its value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCondition<'a> {
    Missing,
    Exists,
    Compared(Comparison, &'a Bytes),
}

/// An expiry option of `SET`, `GETEX` and similar commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryOption<'a> {
    /// `KEEPTTL` of `SET`, or `PERSIST` of `GETEX`: the opposite of the command's default.
    KeepOrPersist,
    Until(Unit, &'a Bytes),
}

#[derive(Default)]
struct Options<'a> {
    condition: Option<SetCondition<'a>>,
    returns_old: bool,
    lifetime: Option<ExpiryOption<'a>>,
}

impl<'a> Options<'a> {
    /// Parses the options. Options other than comparisons may be repeated, in which case the last
    /// one wins. `opposite` is the command's keyword for [`ExpiryOption::KeepOrPersist`].
    fn parse(args: &'a [Bytes], opposite: &str) -> Result<Self, Reply> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let is_valid = if is_keyword(arg, "nx") || is_keyword(arg, "xx") {
                let when = if is_keyword(arg, "nx") {
                    SetCondition::Missing
                } else {
                    SetCondition::Exists
                };
                options.condition.replace(when).is_none_or(|old| old == when)
            } else if let Some(unit) = Unit::from_option(arg) {
                let lifetime = ExpiryOption::Until(unit, args.next().ok_or(SYNTAX_ERROR)?);
                let old = options.lifetime.replace(lifetime);
                old.is_none_or(|old| matches!(old, ExpiryOption::Until(of, _) if of == unit))
            } else if let Some(comparison) = Comparison::from_option(arg) {
                let when = SetCondition::Compared(comparison, args.next().ok_or(SYNTAX_ERROR)?);
                options.condition.replace(when).is_none()
            } else if is_keyword(arg, "get") {
                options.returns_old = true;
                true
            } else {
                let old = options.lifetime.replace(ExpiryOption::KeepOrPersist);
                is_keyword(arg, opposite)
                    && old.is_none_or(|old| old == ExpiryOption::KeepOrPersist)
            };
            if !is_valid {
                return Err(SYNTAX_ERROR);
            }
        }
        Ok(options)
    }
}

fn set(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let value = &args[2];
    let Options { condition, returns_old, lifetime } = Options::parse(&args[3..], "keepttl")?;
    let expires_ms = match lifetime {
        Some(ExpiryOption::Until(unit, time)) => Some(unit.parse_positive_ms(draft, time, "set")?),
        Some(ExpiryOption::KeepOrPersist) | None => None,
    };
    let keeps_expiry = lifetime == Some(ExpiryOption::KeepOrPersist);

    // Read the old item only if an option needs it, so that a plain `SET` does not depend on the
    // stored data. Only `GET` and the comparisons require it to be a string.
    let old = match condition {
        _ if returns_old => expect_string(draft.read(key))?,
        Some(SetCondition::Compared(..)) => expect_string(draft.get(key))?,
        None if !keeps_expiry => None,
        Some(SetCondition::Missing | SetCondition::Exists) | None => draft.get(key),
    };
    let should_store = match condition {
        None => true,
        Some(SetCondition::Missing) => old.is_none(),
        Some(SetCondition::Exists) => old.is_some(),
        Some(SetCondition::Compared(comparison, arg)) => {
            comparison.holds(draft, old.as_ref(), arg)?
        }
    };
    if should_store && keeps_expiry {
        store_keeping_expiry(draft, key, value, old.as_ref())?;
    } else if should_store {
        store(draft, key, value, expires_ms)?;
    }
    Ok(match should_store {
        _ if returns_old => value_or_nil(draft, old)?,
        true => Reply::OK,
        false => Reply::Nil,
    })
}

fn setex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let expires_ms = Unit::Seconds.parse_positive_ms(draft, &args[2], "setex")?;
    store(draft, &args[1], &args[3], Some(expires_ms)).map(|()| Reply::OK)
}

fn psetex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let expires_ms = Unit::Milliseconds.parse_positive_ms(draft, &args[2], "psetex")?;
    store(draft, &args[1], &args[3], Some(expires_ms)).map(|()| Reply::OK)
}

fn getset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = get(draft, args)?;
    store(draft, &args[1], &args[2], None).map(|()| old)
}

fn getdel(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = get(draft, args)?;
    draft.delete(&args[1]);
    Ok(old)
}

fn digest(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let Some(item) = expect_string(draft.read(&args[1]))? else { return Ok(Reply::Nil) };
    digest_of(draft, &item).map(Reply::bulk)
}

fn delifeq(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = expect_string(draft.get(&args[1]))?;
    let holds = Comparison::SameValue.holds(draft, old.as_ref(), &args[2])?;
    Ok(Reply::count(holds && draft.delete(&args[1])))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
fn delex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const NOT_A_STRING: Reply =
        Reply::static_error("ERR Key should be of string type if conditions are specified");
    const UNKNOWN: Reply =
        Reply::static_error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let holds = match (&args[2..], draft.get(&args[1])) {
        ([], _) => true,
        ([_, _], None) => false,
        ([_, _], Some(item)) if item.item_type != ItemType::String => return Err(NOT_A_STRING),
        ([option, arg], Some(item)) => {
            Comparison::from_option(option).ok_or(UNKNOWN)?.holds(draft, Some(&item), arg)?
        }
        _ => return Err(wrong_arity("delex")),
    };
    Ok(Reply::count(holds && draft.delete(&args[1])))
}

fn getex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let options = Options::parse(&args[2..], "persist")?;
    let Options { condition: None, returns_old: false, lifetime } = options else {
        return Err(SYNTAX_ERROR);
    };
    let Some(item) = expect_string(draft.read(key))? else { return Ok(Reply::Nil) };
    match lifetime {
        Some(ExpiryOption::Until(unit, time)) => {
            let expires_ms = unit.parse_positive_ms(draft, time, "getex")?;
            expiry::set(draft, key, expires_ms);
        }
        Some(ExpiryOption::KeepOrPersist) if item.expires_ms.is_some() => expiry::clear(draft, key),
        Some(ExpiryOption::KeepOrPersist) | None => {}
    }
    draft.full_string(item).map(Reply::Bulk)
}

fn mset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (pairs, []) = args[1..].as_chunks() else { return Err(wrong_arity("mset")) };
    store_all(draft, pairs).map(|()| Reply::OK)
}

fn msetnx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (pairs, []) = args[1..].as_chunks() else { return Err(wrong_arity("msetnx")) };
    if pairs.iter().any(|[key, _]| draft.get(key).is_some()) {
        return Ok(Reply::Integer(0));
    }
    store_all(draft, pairs).map(|()| Reply::Integer(1))
}

/// `MSETEX count key value... [NX | XX] [EX | PX | EXAT | PXAT time | KEEPTTL]`
fn msetex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let count = integer(&args[1]).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(Reply::static_error("ERR invalid numkeys value or out of range"))?;
    let (pairs, options) = args[2..].split_at_checked(2 * count as usize).ok_or(SYNTAX_ERROR)?;
    let (pairs, _) = pairs.as_chunks::<2>();
    let Options { condition, returns_old, lifetime } = Options::parse(options, "keepttl")?;
    if returns_old || matches!(condition, Some(SetCondition::Compared(..))) {
        return Err(SYNTAX_ERROR);
    }
    let expires_ms = match lifetime {
        Some(ExpiryOption::Until(unit, time)) => {
            Some(unit.parse_positive_ms(draft, time, "msetex")?)
        }
        Some(ExpiryOption::KeepOrPersist) | None => None,
    };
    if let Some(condition) = condition
        && pairs
            .iter()
            .any(|[key, _]| draft.get(key).is_some() != (condition == SetCondition::Exists))
    {
        return Ok(Reply::Integer(0));
    }
    pairs.iter().try_for_each(|[key, value]| draft.check(key, value.len()))?;
    for [key, value] in pairs {
        if lifetime == Some(ExpiryOption::KeepOrPersist) {
            let old = draft.get(key);
            store_keeping_expiry(draft, key, value, old.as_ref())?;
        } else {
            store(draft, key, value, expires_ms)?;
        }
    }
    Ok(Reply::Integer(1))
}

fn append(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let suffix = &args[2][..];
    let old = expect_string(draft.get(key))?;
    let end = value_of(&old).len();
    draft.edit_string("append", key, old, &[(end, suffix)]).map(Reply::count)
}

fn setrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let offset = number(&args[2])?;
    let part = &args[3];
    if offset < 0 {
        return Err(Reply::static_error("ERR offset is out of range"));
    }
    let old = expect_string(draft.get(key))?;
    if part.is_empty() {
        return Ok(Reply::count(value_of(&old).len()));
    }
    let at = usize::try_from(offset).unwrap_or(usize::MAX);
    draft.edit_string("setrange", key, old, &[(at, part)]).map(Reply::count)
}

/// Passes a string or a missing item through. Any other type is a `WRONGTYPE` error.
#[inline]
pub(super) fn expect_string(item: Option<Item>) -> Result<Option<Item>, Reply> {
    if item.as_ref().is_none_or(|it| it.item_type == ItemType::String) {
        Ok(item)
    } else {
        Err(WRONG_TYPE)
    }
}

/// Returns the value of a string item, or an empty value if there is no item.
pub(super) fn value_of(item: &Option<Item>) -> StringView<'_> {
    item.as_ref().map_or(StringView::Flat(b""), Item::string)
}

/// Returns a string item with `value` that keeps the flags and expiry time of `old`, if any.
pub(super) fn with_new_value(old: Option<Item>, value: impl Into<Bytes>) -> Item {
    let (flags, expires_ms) = old.map_or((0, None), |old| (old.flags, old.expires_ms));
    Item { flags, expires_ms, ..Item::new(ItemType::String, value) }
}

#[inline]
fn value_or_nil(draft: &mut Draft<'_>, item: Option<Item>) -> CommandResult {
    item.map_or(Ok(Reply::Nil), |item| draft.full_string(item).map(Reply::Bulk))
}

fn store(
    draft: &mut Draft<'_>,
    key: &Bytes,
    value: &Bytes,
    expires_ms: Option<i64>,
) -> Result<(), Reply> {
    let item = Item { expires_ms, ..Item::new(ItemType::String, value.clone()) };
    draft.put_and_notify("set", key, item).map(|()| draft.notify_expiry(key, expires_ms))
}

/// Like [`store`], but keeps the expiry time of the old item.
fn store_keeping_expiry(
    draft: &mut Draft<'_>,
    key: &Bytes,
    value: &Bytes,
    old: Option<&Item>,
) -> Result<(), Reply> {
    let expires_ms = old.and_then(|old| old.expires_ms);
    draft.put_and_notify(
        "set",
        key,
        Item { expires_ms, ..Item::new(ItemType::String, value.clone()) },
    )
}

/// Stores either all of the values or none of them.
fn store_all(draft: &mut Draft<'_>, pairs: &[[Bytes; 2]]) -> Result<(), Reply> {
    pairs.iter().try_for_each(|[key, value]| draft.check(key, value.len()))?;
    pairs.iter().try_for_each(|[key, value]| store(draft, key, value, None))
}

// Conditions on the value of a string, for `SET`, `DELEX` and `DELIFEQ`.

const DIGEST_DIGITS: usize = 16;

/// How a string is compared with an argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    SameValue,
    OtherValue,
    SameDigest,
    OtherDigest,
}

impl Comparison {
    pub(super) fn from_option(arg: &[u8]) -> Option<Comparison> {
        let options = [
            ("ifeq", Comparison::SameValue),
            ("ifne", Comparison::OtherValue),
            ("ifdeq", Comparison::SameDigest),
            ("ifdne", Comparison::OtherDigest),
        ];
        options
            .into_iter()
            .find(|(name, _)| is_keyword(arg, name))
            .map(|(_, comparison)| comparison)
    }

    /// Returns whether the comparison holds. A missing string differs from every argument.
    #[inline(never)]
    pub(super) fn holds(
        self,
        draft: &mut Draft<'_>,
        item: Option<&Item>,
        arg: &[u8],
    ) -> Result<bool, Reply> {
        draft.charge(arg.len());
        let is_same = match (item, self) {
            (None, _) => false,
            (Some(item), Self::SameValue | Self::OtherValue) => item.string().equals(arg),
            (Some(item), _) if arg.len() == DIGEST_DIGITS => {
                is_keyword(arg, &digest_of(draft, item)?)
            }
            _ => return Err(Reply::static_error("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_same == matches!(self, Self::SameValue | Self::SameDigest))
    }
}

/// Returns the XXH3-64 hash of a string in hexadecimal. Clients also compute this digest
/// themselves.
pub(super) fn digest_of(draft: &mut Draft<'_>, item: &Item) -> Result<String, Reply> {
    draft.spend(item.string().len())?;
    let mut hasher = Xxh3Default::new();
    item.string().parts(0..usize::MAX).for_each(|part| hasher.update(part));
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.digest()))
}
