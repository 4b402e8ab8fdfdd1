//! `INCREX`, which increments a number within bounds and sets its expiry time in one step, as a
//! rate limiter needs.

use bytes::Bytes;

use super::expiry::{self, Unit};
use super::floats::{NOT_A_FLOAT, TOO_LONG_FOR_A_FLOAT, parse_float};
use super::strings::{ExpiryOption, expect_string, with_new_value};
use crate::commands::arguments::{integer, is_keyword};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::{NOT_AN_INTEGER, SYNTAX_ERROR};
use crate::commands::float::Float;

/// The arithmetic of `BYINT` or `BYFLOAT`.
trait Number: Copy {
    const ZERO: Self;
    /// The keyspace event for a change.
    const EVENT: &str;
    /// How an error message describes an invalid argument.
    const INVALID: &str;
    /// The error if the amount actually added, the new value minus the old, does not fit the type.
    const OVERFLOW: &str;

    /// Returns the lowest and the highest number.
    fn limits() -> [Self; 2];
    fn parse(draft: &mut Draft<'_>, text: &[u8]) -> Option<Self>;
    fn parse_stored(draft: &mut Draft<'_>, text: &[u8]) -> Result<Self, Reply>;
    fn is_less_than(self, other: Self) -> bool;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self, draft: &mut Draft<'_>) -> Bytes;
    fn reply(self, draft: &mut Draft<'_>) -> CommandResult;
}

impl Number for i64 {
    const ZERO: Self = 0;
    const EVENT: &str = "incrby";
    const INVALID: &str = "is not an integer or out of range";
    const OVERFLOW: &str = "ERR applied increment would overflow";

    fn limits() -> [Self; 2] {
        [i64::MIN, i64::MAX]
    }

    fn parse(_: &mut Draft<'_>, text: &[u8]) -> Option<Self> {
        integer(text)
    }

    fn parse_stored(_: &mut Draft<'_>, text: &[u8]) -> Result<Self, Reply> {
        integer(text).ok_or(NOT_AN_INTEGER)
    }

    fn is_less_than(self, other: Self) -> bool {
        self < other
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self, _: &mut Draft<'_>) -> Bytes {
        Bytes::copy_from_slice(itoa::Buffer::new().format(self).as_bytes())
    }

    fn reply(self, _: &mut Draft<'_>) -> CommandResult {
        Ok(Reply::Integer(self))
    }
}

impl Number for Float {
    const ZERO: Self = Float::ZERO;
    const EVENT: &str = "incrbyfloat";
    const INVALID: &str = "is not a valid float";
    const OVERFLOW: &str = "ERR applied increment would be Infinity";

    fn limits() -> [Self; 2] {
        [Float::MAX.negated(), Float::MAX]
    }

    fn parse(draft: &mut Draft<'_>, text: &[u8]) -> Option<Self> {
        parse_float(draft, text)
    }

    fn parse_stored(draft: &mut Draft<'_>, text: &[u8]) -> Result<Self, Reply> {
        let value = parse_float(draft, text).ok_or(NOT_A_FLOAT)?;
        value
            .is_finite()
            .then_some(value)
            .ok_or(Reply::static_error("ERR value cannot be Infinity"))
    }

    fn is_less_than(self, other: Self) -> bool {
        Float::is_less_than(self, other)
    }

    fn plus(self, other: Self) -> Option<Self> {
        Float::plus(self, other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        Float::plus(self, other.negated())
    }

    fn text(self, draft: &mut Draft<'_>) -> Bytes {
        let mut work_bytes = 0;
        let text = self.to_text(&mut work_bytes);
        draft.charge(work_bytes);
        text.into()
    }

    fn reply(self, draft: &mut Draft<'_>) -> CommandResult {
        let text = self.text(draft);
        draft.double(&text)
    }
}

enum Step {
    Integer(i64),
    Float(Float),
}

#[derive(Default)]
struct Options<'a> {
    step: Option<Step>,
    /// The arguments of `LBOUND` and `UBOUND`. Their type depends on the step, which may follow
    /// them.
    bounds: [Option<&'a Bytes>; 2],
    /// Whether a result beyond a bound becomes that bound, instead of leaving the key unchanged.
    saturates: bool,
    lifetime: Option<ExpiryOption<'a>>,
    /// Whether an existing expiry time is kept (`ENX`).
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    /// Parses the options, none of which may be repeated.
    fn parse(draft: &mut Draft<'_>, mut args: &'a [Bytes]) -> Result<Self, Reply> {
        let mut options = Options::default();
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().ok_or(SYNTAX_ERROR);
            let persists = options.lifetime == Some(ExpiryOption::KeepOrPersist);
            let is_valid = if is_keyword(name, "byint") && options.step.is_none() {
                options.step = Some(Step::Integer(parse(draft, value()?, "Increment")?));
                true
            } else if is_keyword(name, "byfloat") && options.step.is_none() {
                let step: Float = parse(draft, value()?, "Increment")?;
                if !step.is_finite() {
                    return Err(Reply::static_error("ERR BYFLOAT increment cannot be Infinity"));
                }
                options.step = Some(Step::Float(step));
                true
            } else if let Some(at) = ["lbound", "ubound"].iter().position(|it| is_keyword(name, it))
            {
                options.bounds[at].replace(value()?).is_none()
            } else if let Some(unit) = Unit::from_option(name) {
                options.lifetime.replace(ExpiryOption::Until(unit, value()?)).is_none()
            } else if is_keyword(name, "persist") && !options.keeps_expiry {
                options.lifetime.replace(ExpiryOption::KeepOrPersist).is_none()
            } else if is_keyword(name, "enx") && !persists {
                !std::mem::replace(&mut options.keeps_expiry, true)
            } else {
                is_keyword(name, "saturate") && !std::mem::replace(&mut options.saturates, true)
            };
            if !is_valid {
                return Err(SYNTAX_ERROR);
            }
        }
        Ok(options)
    }

    fn parse_bounds<N: Number>(&self, draft: &mut Draft<'_>) -> Result<[N; 2], Reply> {
        let [min, max] = N::limits();
        let min = self.bounds[0].map_or(Ok(min), |arg| parse(draft, arg, "LBOUND"))?;
        let max = self.bounds[1].map_or(Ok(max), |arg| parse(draft, arg, "UBOUND"))?;
        if max.is_less_than(min) {
            return Err(Reply::static_error("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok([min, max])
    }

    /// Returns the new expiry time in Unix milliseconds, if an option sets one.
    fn parse_expiry(&self, draft: &Draft<'_>) -> Result<Option<i64>, Reply> {
        match self.lifetime {
            Some(ExpiryOption::Until(unit, time)) => {
                unit.parse_positive_ms(draft, time, "increx").map(Some)
            }
            _ if self.keeps_expiry => {
                Err(Reply::static_error("ERR ENX flag requires an expiration"))
            }
            _ => Ok(None),
        }
    }
}

fn parse<N: Number>(draft: &mut Draft<'_>, arg: &[u8], name: &str) -> Result<N, Reply> {
    N::parse(draft, arg).ok_or_else(|| Reply::error(format!("ERR {name} {}", N::INVALID)))
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND min] [UBOUND max] [SATURATE]
/// [EX | PX | EXAT | PXAT time | PERSIST] [ENX]`. The reply holds the resulting value and the
/// amount that was actually added.
pub(super) fn increx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let options = Options::parse(draft, &args[2..])?;
    match options.step {
        None => increment(draft, &args[1], 1, &options),
        Some(Step::Integer(step)) => increment(draft, &args[1], step, &options),
        Some(Step::Float(step)) => increment(draft, &args[1], step, &options),
    }
}

fn increment<N: Number>(
    draft: &mut Draft<'_>,
    key: &Bytes,
    step: N,
    options: &Options<'_>,
) -> CommandResult {
    let [min, max] = options.parse_bounds::<N>(draft)?;
    let new_expiry = options.parse_expiry(draft)?;
    let item = expect_string(draft.get(key))?;
    // Read only enough of a long value for the parser to reject it as too long.
    let text = item.as_ref().map(|item| item.string().slice(0..TOO_LONG_FOR_A_FLOAT));
    let old = text.map_or(Ok(N::ZERO), |text| N::parse_stored(draft, &text))?;

    // `Err` holds the bound that the sum has crossed.
    let sum = match old.plus(step) {
        Some(sum) if sum.is_less_than(min) => Err(min),
        Some(sum) if max.is_less_than(sum) => Err(max),
        Some(sum) => Ok(sum),
        None => Err(if step.is_less_than(N::ZERO) { min } else { max }),
    };
    if sum.is_err() && !options.saturates {
        return Ok(Reply::Array(vec![old.reply(draft)?, N::ZERO.reply(draft)?]));
    }
    let (Ok(new) | Err(new)) = sum;
    let added = new.minus(old).ok_or(Reply::static_error(N::OVERFLOW))?;
    let reply = Reply::Array(vec![new.reply(draft)?, added.reply(draft)?]);

    let has_expiry = item.as_ref().is_some_and(|item| item.expires_ms.is_some());
    let new_expiry = new_expiry.filter(|_| !(options.keeps_expiry && has_expiry));
    if new_expiry.is_some_and(|at_ms| at_ms <= draft.now_ms()) {
        draft.delete(key);
        return Ok(reply);
    }
    let text = new.text(draft);
    draft.put_and_notify(N::EVENT, key, with_new_value(item, text))?;
    if let Some(at_ms) = new_expiry {
        expiry::set(draft, key, at_ms);
    } else if has_expiry && options.lifetime == Some(ExpiryOption::KeepOrPersist) {
        expiry::clear(draft, key);
    }
    Ok(reply)
}
