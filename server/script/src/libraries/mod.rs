//! The library functions that are written in Rust: those that Redis adds to Lua, and replacements
//! for Lua's own functions that need a limit.

mod bit;
pub(crate) mod errors;
mod json;
mod loadstring;
mod msgpack;
mod pattern;
mod random;
pub(crate) mod redis;
mod strings;
mod structs;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Lua, Result, Table};

use crate::arguments::Arguments;
use crate::limits::Limit;
use crate::meter::Meter;
use crate::native::Library;

/// The memory used by one array entry. Dividing the memory limit by this gives the greatest length
/// of a real array. A table with holes can report a greater length, and `table.insert` would take
/// minutes to shift its entries, so the script is aborted instead.
const ENTRY_BYTES: usize = 16;

/// The state that the libraries keep during one run.
#[derive(Default)]
pub(crate) struct RunState {
    /// Whether the script has called `redis.setresp(3)`.
    pub(crate) is_resp3: Cell<bool>,
    /// The line number of the error that ended the script.
    pub(crate) error_line: Cell<usize>,
    /// The state of `math.random`; 0 before its first use.
    random: Cell<u64>,
    /// The state from which the run drew its first random number, or 0.
    first_random: Cell<u64>,
    /// The settings of the global `cjson` table.
    json: json::SharedSettings,
    /// Copies the arguments of `redis.call` out of Lua.
    arguments: RefCell<Arguments>,
    /// The number of runs so far.
    runs: Cell<u64>,
}

impl RunState {
    pub(crate) fn reset(&self) {
        self.is_resp3.set(false);
        self.error_line.set(1);
        self.random.set(0);
        self.first_random.set(0);
        self.json.reset();
        self.runs.set(self.runs.get() + 1);
    }

    /// Prepares to repeat the last run, with the same random numbers. The settings of `cjson` stay,
    /// because a library may choose them only in its first call.
    pub(crate) fn rewind(&self) {
        self.is_resp3.set(false);
        self.error_line.set(1);
        self.random.set(self.first_random.get());
    }
}

/// Adds the libraries to Lua's globals. Returns the table of helper functions for `sandbox.lua`.
pub(crate) fn add(lua: &Lua, meter: &Rc<Meter>, state: &Rc<RunState>) -> Result<Table> {
    let library = |name: &str| -> Result<Library<'_>> {
        let table = match lua.globals().get(name)? {
            Some(table) => table,
            None => lua.create_table()?,
        };
        lua.globals().set(name, &table)?;
        Ok(Library { lua, meter, table })
    };
    let helpers = Library { lua, meter, table: lua.create_table()? };
    bit::add(&library("bit")?)?;
    errors::add(&helpers, state)?;
    json::add(&library("cjson")?, &state.json)?;
    helpers.add("loadstring", loadstring::loadstring)?;
    msgpack::add(&library("cmsgpack")?)?;
    library("os")?.add("clock", |native| Ok(native.meter.time().as_secs_f64()))?;
    random::add(&library("math")?, state)?;
    redis::add(&library("redis")?, &helpers, state)?;
    strings::add(&library("string")?, &library("table")?, &helpers)?;
    structs::add(&library("struct")?)?;
    helpers.add("spend_moves", |native| match native.number(1)? {
        moves if moves as usize > native.meter.limits.memory_bytes / ENTRY_BYTES => {
            Err(native.meter.abort(Limit::Time))
        }
        moves => native.spend(moves as usize / 4),
    })?;
    Ok(helpers.table)
}
