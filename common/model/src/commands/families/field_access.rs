//! Commands that read or set hash fields and also expire or delete them.
//!
//! Errors and events match Valkey 9. As in Redis 8, options may also follow the fields.

use bytes::Bytes;
use collections::types::Hash;

use super::expiry::{Unit, invalid_time};
use super::field_expiry::{MAX_EXPIRY_MS, prune_incrementally};
use super::hashes::{field_value, open, value_or_nil};
use super::strings::ExpiryOption;
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{DENY_OOM, FAST, ONE_KEY, Spec};
use crate::settings::Class;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("hgetex", -5, ONE_KEY, hgetex).with(FAST).acl(category::HASH),
    Spec::write("hsetex", -6, ONE_KEY, hsetex).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::write("hgetdel", -5, ONE_KEY, hgetdel).with(FAST).acl(category::HASH),
];

const WRONG_COUNT: Reply = Reply::static_error(
    "ERR numfields should be greater than 0 and match the provided number of fields",
);

#[derive(Default)]
struct Options<'w> {
    /// `Some(true)` if the key must exist (`XX`), and `Some(false)` if it must not (`NX`).
    key_must_exist: Option<bool>,
    /// `Some(true)` if every field must exist (`FXX`), and `Some(false)` if none may (`FNX`).
    fields_must_exist: Option<bool>,
    lifetime: Option<ExpiryOption<'w>>,
}

/// What happens to the fields that a command names.
#[derive(Clone, Copy, PartialEq)]
enum FieldAction {
    Keep,
    Persist,
    Deadline(u64),
    Remove,
}

impl<'w> Options<'w> {
    /// Parses the arguments after the key. Also returns the fields, interleaved with their values
    /// if `is_hsetex` is true.
    fn parse(args: &'w [Bytes], is_hsetex: bool) -> Result<(Self, &'w [Bytes]), Reply> {
        let at =
            args.windows(2).position(|pair| is_keyword(&pair[0], "fields")).ok_or(WRONG_COUNT)?;
        let mut options = Options::default();
        options.add(&args[..at], is_hsetex).ok_or(SYNTAX_ERROR)?;
        let (fields, rest) = split_counted(&args[at + 1..], 1 + usize::from(is_hsetex))?;
        options.add(rest, is_hsetex).ok_or(WRONG_COUNT)?;
        Ok((options, fields))
    }

    /// Parses additional options. Returns `None` if an option is unknown or conflicts with another.
    fn add(&mut self, mut args: &'w [Bytes], is_hsetex: bool) -> Option<()> {
        while let Some(arg) = args.split_off_first() {
            let is_valid = if let Some(unit) = Unit::from_option(arg) {
                let old = self.lifetime.replace(ExpiryOption::Until(unit, args.split_off_first()?));
                old.is_none_or(|old| matches!(old, ExpiryOption::Until(of, _) if of == unit))
            } else if is_keyword(arg, if is_hsetex { "keepttl" } else { "persist" }) {
                *self.lifetime.get_or_insert(ExpiryOption::KeepOrPersist)
                    == ExpiryOption::KeepOrPersist
            } else {
                let (condition, wanted) = match &arg.to_ascii_lowercase()[..] {
                    b"nx" => (&mut self.key_must_exist, false),
                    b"xx" => (&mut self.key_must_exist, true),
                    b"fnx" => (&mut self.fields_must_exist, false),
                    b"fxx" => (&mut self.fields_must_exist, true),
                    _ => return None,
                };
                is_hsetex && *condition.get_or_insert(wanted) == wanted
            };
            is_valid.then_some(())?;
        }
        Some(())
    }

    /// Returns the action that the expiry option selects: `default` if there is no option, and
    /// `opposite` for `PERSIST` or `KEEPTTL`. A time that has already passed removes the fields.
    fn field_action(
        &self,
        draft: &Draft<'_>,
        name: &str,
        [default, opposite]: [FieldAction; 2],
    ) -> Result<FieldAction, Reply> {
        let Some(ExpiryOption::Until(unit, arg)) = self.lifetime else {
            return Ok(self.lifetime.map_or(default, |_| opposite));
        };
        let time = number(arg)?;
        match unit.unix_ms(draft, time, name)? {
            last_ms if time < 0 || last_ms > MAX_EXPIRY_MS => Err(invalid_time(name)),
            last_ms if last_ms > draft.now_ms() => {
                Ok(FieldAction::Deadline(draft.deadline_after(last_ms)))
            }
            _ => Ok(FieldAction::Remove),
        }
    }
}

impl FieldAction {
    /// Applies this action to `field`, which must exist, and returns whether the field changed.
    fn apply(self, hash: &mut Hash, field: &[u8]) -> bool {
        match self {
            FieldAction::Persist if hash.deadline_ms(field).is_some() => {
                hash.set_deadline(field, None);
            }
            FieldAction::Keep | FieldAction::Persist => return false,
            FieldAction::Deadline(deadline_ms) => hash.set_deadline(field, Some(deadline_ms)),
            FieldAction::Remove => return hash.remove(field),
        }
        true
    }
}

/// Parses a count, and splits the remaining arguments into that many groups of `width` and the
/// rest.
fn split_counted(args: &[Bytes], width: usize) -> Result<(&[Bytes], &[Bytes]), Reply> {
    let count = usize::try_from(number(&args[0])?).ok().filter(|count| *count > 0);
    count.and_then(|count| args[1..].split_at_checked(count.checked_mul(width)?)).ok_or(WRONG_COUNT)
}

/// Reads the values of `fields` and then applies `action` to each. Also returns whether any field
/// changed.
fn read_and_apply(
    draft: &mut Draft<'_>,
    hash: &mut Hash,
    fields: &[Bytes],
    action: FieldAction,
) -> Result<(Reply, bool), Reply> {
    draft.spend(hash.conversion_cost())?;
    let mut values = Vec::new();
    let mut has_changed = false;
    for field in fields {
        draft.spend(hash.lookup_cost() + 4 * field.len())?;
        let value = value_or_nil(draft, hash, field)?;
        has_changed |= value != Reply::Nil && action.apply(hash, field);
        values.push(value);
    }
    Ok((Reply::Array(values), has_changed))
}

/// `HGETDEL key FIELDS count field...`
fn hgetdel(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if !is_keyword(&args[2], "fields") {
        return Err(SYNTAX_ERROR);
    }
    let (fields, []) = split_counted(&args[3..], 1)? else { return Err(WRONG_COUNT) };
    let mut hash = draft.open_to_read::<Hash>(&args[1])?;
    let (values, has_changed) = read_and_apply(draft, &mut hash, fields, FieldAction::Remove)?;
    if has_changed {
        draft.save_and_notify("hdel", hash)?;
    }
    Ok(values)
}

/// `HGETEX key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS count field...`
fn hgetex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let (options, fields) = Options::parse(&args[2..], false)?;
    let mut hash = draft.open_to_read::<Hash>(key)?;
    let action =
        options.field_action(draft, "hgetex", [FieldAction::Keep, FieldAction::Persist])?;
    let (values, has_changed) = read_and_apply(draft, &mut hash, fields, action)?;
    match if has_changed { action } else { FieldAction::Keep } {
        FieldAction::Keep => {}
        FieldAction::Persist => draft.save_and_notify("hpersist", hash)?,
        FieldAction::Remove => draft.save_and_notify("hexpired", hash)?,
        FieldAction::Deadline(_) => {
            prune_incrementally(draft, (key, &mut hash), fields.len())?;
            draft.save(hash)?;
            draft.notify(Class::Hash, "hexpire", key);
        }
    }
    Ok(values)
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS count field
/// value...`
fn hsetex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let (options, elements) = Options::parse(&args[2..], true)?;
    let (pairs, _) = elements.as_chunks::<2>();
    let mut hash = open(draft, key)?;

    // Change nothing if `NX` or `XX` is not satisfied.
    if options.key_must_exist == Some(!hash.exists()) {
        return Ok(Reply::Integer(0));
    }
    let action =
        options.field_action(draft, "hsetex", [FieldAction::Persist, FieldAction::Keep])?;
    if let Some(wanted) = options.fields_must_exist {
        for [field, _] in pairs {
            if field_value(draft, &hash, field)?.is_some() != wanted {
                return Ok(Reply::Integer(0));
            }
        }
    }
    draft.check(key, 0)?;
    draft.check_elements(elements)?;
    for [field, value] in pairs {
        draft.spend(2 * hash.lookup_cost() + 4 * field.len())?;
        hash.update(field, value);
        action.apply(&mut hash, field);
    }
    prune_incrementally(draft, (key, &mut hash), pairs.len())?;
    let is_empty = hash.is_empty();
    draft.save(hash)?;
    let events: &[&str] = match action {
        FieldAction::Keep | FieldAction::Persist => &["hset"],
        FieldAction::Deadline(_) => &["hset", "hexpire"],
        FieldAction::Remove => &["hset", "hexpire", "hexpired"],
    };
    events.iter().for_each(|event| draft.notify(Class::Hash, event, key));
    if is_empty {
        draft.notify(Class::Generic, "del", key);
    }
    Ok(Reply::Integer(1))
}
