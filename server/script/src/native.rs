//! Support for the library functions written in Rust: argument handling, errors and work
//! accounting.
//!
//! Lua's instruction hook cannot interrupt Rust code, so these functions report their own work to
//! the [`Meter`], which enforces the script's limits. The unit is the *step*, which corresponds to
//! about one Lua instruction.

use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

use mlua::{
    Either, Error, FromLua, Function, IntoLua, IntoLuaMulti, Lua, LuaString, MultiValue, Result,
    Table, Value,
};

use crate::limits::{Limit, MAX_NESTING, MAX_RESULTS};
use crate::meter::{Meter, lift_memory_limit};
use crate::numbers;

/// The number of steps between two checks of the limits.
const STEPS_PER_CHECK: usize = 256;

/// The number of copied bytes that count as one step.
const BYTES_PER_STEP: usize = 256;

/// The initial capacity of the buffer into which a table is encoded.
pub(crate) const TYPICAL_OUTPUT_BYTES: usize = 256;

/// A value that is about to be stored in a table. Text has not been copied into Lua yet, because
/// mlua pushes a `&str` directly onto Lua's stack, whereas other strings first need a reference.
pub(crate) type Element<'s> = Either<&'s str, Value>;

/// An array element whose conversion fails, which stops mlua from building the rest of the array.
struct Failure(Error);

impl IntoLua for Failure {
    fn into_lua(self, _: &Lua) -> Result<Value> {
        Err(self.0)
    }
}

/// The error that stops the traversal of a table early. It cannot occur otherwise, because scripts
/// have no coroutines.
const STOP: Error = Error::CoroutineUnresumable;

/// Returns whether a traversal has reached the end of its table, as opposed to a [`STOP`].
fn has_finished(traversal: Result<()>) -> Result<bool> {
    match traversal {
        Err(Error::CoroutineUnresumable) => Ok(false),
        other => other.map(|()| true),
    }
}

/// The context of a call from a script into Rust.
pub(crate) struct Native<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) meter: &'a Rc<Meter>,
    pub(crate) arguments: MultiValue,
    name: &'static str,
    /// The steps that have not been reported to the meter yet.
    steps: Cell<usize>,
}

impl<'a> Native<'a> {
    /// Runs `work` with Lua's memory limit lifted, then lets the meter check and restore the
    /// limits.
    pub(crate) fn run<T>(
        (lua, meter): (&'a Lua, &'a Rc<Meter>),
        name: &'static str,
        arguments: MultiValue,
        work: impl FnOnce(&Native<'_>) -> Result<T>,
    ) -> Result<T> {
        lift_memory_limit(lua)?;
        let steps = Cell::new(1 + arguments.len());
        let native = Native { lua, meter, arguments, name, steps };
        let result = work(&native);
        meter.check(lua, native.steps.get())?;
        result
    }

    /// Like [`Native::run`], for work after which no Lua code runs. The memory limit stays lifted.
    pub(crate) fn run_last<T>(
        (lua, meter): (&'a Lua, &'a Rc<Meter>),
        work: impl FnOnce(&Native<'_>) -> Result<T>,
    ) -> Result<T> {
        lift_memory_limit(lua)?;
        let native =
            Native { lua, meter, arguments: MultiValue::new(), name: "", steps: Cell::new(1) };
        let result = work(&native);
        meter.charge(lua, native.steps.get())?;
        result
    }

    /// Charges `steps` of work. Every loop whose length a script controls must call this.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }
        self.meter.spend(self.lua, self.steps.take())
    }

    /// Charges for the work of processing `bytes` bytes.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> Result<()> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Checks that a string of length `bytes` may be created, and aborts the script if not.
    pub(crate) fn check_string_size(&self, bytes: usize) -> Result<()> {
        if bytes > self.meter.limits.memory_bytes / 4 {
            Err(self.meter.abort(Limit::Memory))
        } else {
            Ok(())
        }
    }

    /// Appends to a string that is being built, enforcing the limits.
    #[inline]
    pub(crate) fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.check_string_size(out.len() + bytes.len())?;
        out.extend_from_slice(bytes);
        self.spend_bytes(bytes.len())
    }

    /// Appends a value to the function's results, enforcing the limit on their number.
    pub(crate) fn add_result(&self, results: &mut MultiValue, value: Value) -> Result<()> {
        results.push_back(value);
        if results.len() > MAX_RESULTS { Err(self.meter.abort(Limit::Results)) } else { Ok(()) }
    }

    /// Visits the keys and values of a table.
    pub(crate) fn for_each<V: FromLua>(
        &self,
        table: &Table,
        mut visit: impl FnMut(Value, V) -> Result<()>,
    ) -> Result<()> {
        let result = table.for_each(|key, value| self.spend(1).and_then(|()| visit(key, value)));
        // Check the clock now, because even an empty table can have a million empty slots to scan.
        self.meter.spend(self.lua, self.steps.take()).and(result)
    }

    /// Returns the number of entries in a table and its largest key, or `None` if it has a key that
    /// is not a positive integer.
    pub(crate) fn len_and_max_index(&self, table: &Table) -> Result<Option<(usize, usize)>> {
        let (mut entries, mut greatest) = (0, 0);
        // Reading the values as `bool` saves creating a reference to each.
        let result = self.for_each(table, |key, _: bool| {
            let Some(index @ 1..) = key.as_usize() else { return Err(STOP) };
            (entries, greatest) = (entries + 1, greatest.max(index));
            Ok(())
        });
        Ok(has_finished(result)?.then_some((entries, greatest)))
    }

    /// Visits the keys and values of a table unless it may be an array, and returns whether it has
    /// done so. The first key decides, so a record needs only one traversal.
    pub(crate) fn for_each_unless_array(
        &self,
        table: &Table,
        mut visit: impl FnMut(Value, Value) -> Result<()>,
    ) -> Result<bool> {
        if table.raw_len() > 0 {
            return Ok(false);
        }
        let mut is_record = false;
        has_finished(self.for_each(table, |key, value| {
            is_record = is_record || !matches!(key.as_usize(), Some(1..));
            if is_record { visit(key, value) } else { Err(STOP) }
        }))
    }

    pub(crate) fn new_string(&self, bytes: impl AsRef<[u8]>) -> Result<Value> {
        self.spend_bytes(bytes.as_ref().len())?;
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Like [`Native::new_string`], but faster for a string that is only stored in a table.
    #[inline]
    pub(crate) fn new_element<'s>(&self, bytes: &'s [u8]) -> Result<Element<'s>> {
        // Validating a long string would cost more than the reference.
        if bytes.len() < BYTES_PER_STEP
            && let Ok(text) = str::from_utf8(bytes)
        {
            return self.spend(1).map(|()| Either::Left(text));
        }
        self.new_string(bytes).map(Either::Right)
    }

    /// Creates a Lua array. The iterator must charge for each element.
    pub(crate) fn new_array<'s>(
        &self,
        elements: impl Iterator<Item = Result<Element<'s>>>,
    ) -> Result<Value> {
        let elements = elements.map(|element| match element {
            Ok(element) => Either::Left(element),
            Err(error) => Either::Right(Failure(error)),
        });
        self.lua.create_sequence_from(elements).map(Value::Table)
    }

    /// Creates a table with a single field.
    pub(crate) fn new_record(&self, name: &str, value: impl IntoLua) -> Result<Value> {
        self.lua.create_table_from([(name, value)]).map(Value::Table)
    }

    /// Creates an error that the script can catch, prefixed with the script's current line.
    pub(crate) fn error(&self, text: impl Display) -> Error {
        let source = self.meter.source_name();
        match script_line(self.lua, source) {
            Some(line) => Error::runtime(format!("{source}:{line}: {text}")),
            None => Error::runtime(text),
        }
    }

    pub(crate) fn bad_argument(&self, position: usize, reason: impl Display) -> Error {
        self.error(format_args!("bad argument #{position} to '{}' ({reason})", self.name))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Error {
        let found = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, format_args!("{expected} expected, got {found}"))
    }

    /// Returns the argument at `position`, counted from 1, or nil if it is missing.
    pub(crate) fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub(crate) fn string(&self, position: usize) -> Result<LuaString> {
        self.coerce_to_string(self.value(position))?
            .ok_or_else(|| self.wrong_type(position, "string"))
    }

    /// Converts a string or a number to a Lua string. Returns `None` for other types.
    pub(crate) fn coerce_to_string(&self, value: &Value) -> Result<Option<LuaString>> {
        match value {
            Value::String(string) => Ok(Some(string.clone())),
            Value::Integer(_) | Value::Number(_) => self.lua.coerce_string(value.clone()),
            _ => Ok(None),
        }
    }

    pub(crate) fn number(&self, position: usize) -> Result<f64> {
        let number = match self.value(position) {
            value @ Value::String(string) => {
                self.spend(string.as_bytes().len() / 16)?;
                self.lua.coerce_number(value.clone())?
            }
            value => as_number(value),
        };
        number.ok_or_else(|| self.wrong_type(position, "number"))
    }

    pub(crate) fn integer(&self, position: usize) -> Result<i64> {
        self.number(position).map(numbers::truncated)
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    pub(crate) fn table(&self, position: usize) -> Result<&Table> {
        self.value(position).as_table().ok_or_else(|| self.wrong_type(position, "table"))
    }
}

/// A Lua table to which Rust functions are added.
pub(crate) struct Library<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) meter: &'a Rc<Meter>,
    pub(crate) table: Table,
}

impl Library<'_> {
    /// Adds a function to the table. Any strings and tables that `work` returns must already be Lua
    /// values, created for example with [`Native::new_string`].
    pub(crate) fn add<T: IntoLuaMulti>(
        &self,
        name: &'static str,
        work: impl Fn(&Native<'_>) -> Result<T> + 'static,
    ) -> Result<()> {
        let meter = Rc::clone(self.meter);
        let function: Function = self.lua.create_function(move |lua, arguments| {
            Native::run((lua, &meter), name, arguments, &work)
        })?;
        self.table.raw_set(name, function)
    }
}

/// Returns the value as a number. mlua distinguishes integers from other numbers, although Lua 5.1
/// does not.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Returns the name that Lua's `type` function gives for a value.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Returns the script's current line, or `None` if its frame was replaced by a tail call.
pub(crate) fn script_line(lua: &Lua, source: &str) -> Option<usize> {
    // The script's frame is below a few sandbox functions, plus one frame per table being visited.
    let frames = (0..MAX_NESTING + 8).map_while(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().short_src.as_deref() == Some(source))
        })
    });
    frames.flatten().next()
}

/// Unwraps mlua's callback errors to get the error that a Rust function returned.
pub(crate) fn cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause: inner, .. } => cause(inner),
        other => other,
    }
}
