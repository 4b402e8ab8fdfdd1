//! The sandboxed Lua state and its cache of compiled sources. A source is either a script (`EVAL`)
//! or a library of functions (`FUNCTION LOAD`).
//!
//! Each use of a [`Machine`] starts with `begin`, continues with `compile` and `run`, and finishes
//! with `end`. The [`Meter`] enforces the time and memory limits throughout.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, Lua, LuaOptions, LuaString, MultiValue, RegistryKey, Result, StdLib, Table,
    Value,
};
use model::transaction::{CommandCallback, KillSwitch, Purpose, Reply, Script};

use crate::bytecode::Bytecodes;
use crate::clock::Clock;
use crate::libraries::{self, RunState, errors, redis};
use crate::limits::Limits;
use crate::meter::{Meter, lift_memory_limit};
use crate::native::Native;
use crate::replies;
use crate::source::{self, Kind};

pub(crate) struct Machine {
    scripts: Sources,
    libraries: Sources,
    pub(crate) meter: Rc<Meter>,
    state: Rc<RunState>,
    /// Lua's original `xpcall`, and the error handler that records the line of an error.
    xpcall: Function,
    error_handler: Function,
    /// The global `KEYS`.
    keys: Slot,
    /// The global `ARGV`.
    arguments: Slot,
    /// Tells `functions.lua` which of a library's functions to call. Nil while registering them.
    rank: Slot,
    lua: Lua,
}

/// The compiled sources of one [`Kind`].
struct Sources {
    /// The compiled functions, keyed by the SHA-1 of their source.
    compiled: BTreeMap<Box<str>, RegistryKey>,
    /// The read-only globals that these sources see.
    environment: Table,
    /// Wraps a compiled source for `xpcall`.
    wrap: Function,
}

/// A table field that is set again for each run.
struct Slot(Table, LuaString);

impl Slot {
    fn set(&self, value: Value) -> Result<()> {
        self.0.raw_set(&self.1, value)
    }

    fn set_strings(&self, native: &Native<'_>, strings: &[Bytes]) -> Result<()> {
        self.set(native.new_strings(strings.iter().map(|string| &string[..]))?)
    }
}

impl Machine {
    pub(crate) fn new(limits: Limits) -> Result<Machine> {
        let meter = &Rc::new(Meter::new(limits));
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let state = Rc::new(RunState::default());
        let xpcall = lua.globals().get("xpcall")?;
        let helpers = libraries::add(&lua, meter, &state)?;
        let load_builtin =
            |source: &'static str| lua.load(source).set_name(format!("={}", errors::SANDBOX_NAME));
        let (script_environment, globals): (Table, Table) =
            load_builtin(include_str!("sandbox.lua")).call(&helpers)?;
        let library_environment =
            load_builtin(include_str!("functions.lua")).call((&helpers, &globals))?;
        let sources = |environment: Table, wrap: &str| {
            helpers.get(wrap).map(|wrap| Sources { compiled: BTreeMap::new(), environment, wrap })
        };
        let slot = |table, name| lua.create_string(name).map(|name| Slot(table, name));
        let machine = Machine {
            scripts: sources(script_environment, "with_one_result")?,
            libraries: sources(library_environment, "as_library")?,
            meter: Rc::clone(meter),
            state,
            xpcall,
            error_handler: helpers.get("locate")?,
            keys: slot(globals.clone(), "KEYS")?,
            arguments: slot(globals, "ARGV")?,
            rank: slot(helpers, "rank")?,
            lua,
        };
        meter.attach(&machine.lua)?;
        Ok(machine)
    }

    /// Prepares the machine. Must be called before each use.
    pub(crate) fn begin(
        &self,
        purpose: Purpose<'_>,
        clock: Clock,
        kill_switch: Option<&KillSwitch>,
    ) -> Result<()> {
        self.meter.begin(&self.lua, purpose, clock, kill_switch)
    }

    /// Cleans up after each use. Returns whether the machine should be kept.
    pub(crate) fn end(&self) -> bool {
        let rest = || {
            lift_memory_limit(&self.lua)?;
            self.keys.set(Value::Nil)?;
            self.arguments.set(Value::Nil)?;
            self.meter.collect_while_idle(&self.lua)
        };
        !self.meter.needs_idle_collection(&self.lua) || rest().unwrap_or(false)
    }

    /// Returns the compiled function for a source, or the error reply if it does not compile.
    pub(crate) fn compile(
        &mut self,
        kind: Kind,
        sha: &str,
        source: &[u8],
        bytecodes: &mut Bytecodes,
    ) -> Result<std::result::Result<Function, Reply>> {
        let (sources, what) = match kind {
            Kind::Script => (&mut self.scripts, "script (new function)"),
            Kind::Library => (&mut self.libraries, "function"),
        };
        if let Some(key) = sources.compiled.get(sha) {
            return self.lua.registry_value(key).map(Ok);
        }

        // Prefer saved bytecode. Otherwise, check first that the source is cheap enough to compile,
        // because the compiler cannot be interrupted.
        let (code, mode) = match bytecodes.get(kind, sha) {
            Some(bytecode) => (bytecode, ChunkMode::Binary),
            None => {
                source::check(source, &self.meter.limits)
                    .map_err(|limit| self.meter.abort(limit))?;
                (source, ChunkMode::Text)
            }
        };
        self.meter.before_long_step(&self.lua)?;
        lift_memory_limit(&self.lua)?;
        let chunk = self.lua.load(code).set_name(format!("@{}", kind.name()));
        let chunk = chunk.set_mode(mode).set_environment(sources.environment.clone());
        let compiled = chunk.into_function();
        let result = match compiled {
            Ok(function) => {
                // Save the bytecode of a source that is too costly to compile on the event loop.
                if mode == ChunkMode::Text && source::check(source, &Limits::EVENT_LOOP).is_err() {
                    bytecodes.insert(kind, sha, function.dump(false).into());
                }
                let function: Function = sources.wrap.call(function)?;
                sources.compiled.insert(sha.into(), self.lua.create_registry_value(&function)?);
                Ok(Ok(function))
            }
            Err(Error::SyntaxError { message, .. } | Error::RuntimeError(message)) => {
                Ok(Err(Reply::error(format!("ERR Error compiling {what}: {message}"))))
            }
            Err(other) => Err(other),
        };
        // Charge for the compilation only after the function is cached. Charging may abort this run
        // for exceeding its time, and the next run then does not have to compile again.
        self.meter.spend(&self.lua, source.len())?;
        result
    }

    /// Runs a compiled script or function, and converts its result or error to a reply.
    pub(crate) fn run(
        &self,
        function: &Function,
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<Reply> {
        let context = (&self.lua, &self.meter);
        let state = &*self.state;
        state.reset();
        Native::run(context, "", MultiValue::new(), |native| {
            match script.purpose {
                Purpose::Eval => {}
                Purpose::Register => self.rank.set(Value::Nil)?,
                Purpose::Call { rank, .. } => self.rank.set(Value::Number(rank as f64))?,
            }
            self.keys.set_strings(native, script.keys)?;
            self.arguments.set_strings(native, script.arguments)
        })?;
        let (is_ok, result): (bool, Value) =
            redis::with_commands(call, || self.xpcall.call((function, &self.error_handler)))?;
        Native::run(context, "", MultiValue::new(), |native| match is_ok {
            true => replies::from_lua(native, &result, state.is_resp3.get()),
            false => errors::reply(native, result, script, state.error_line.get()),
        })
    }
}
