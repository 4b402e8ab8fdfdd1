//! The sandboxed Lua state and its cache of compiled sources. A source is either a script (`EVAL`)
//! or a library of functions (`FUNCTION LOAD`).
//!
//! Each use of a [`Machine`] starts with `begin`, continues with `compile` and `run`, and finishes
//! with `end`. The [`Meter`] enforces the script's time and memory limits.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, IntoLua, Lua, LuaOptions, MultiValue, RegistryKey, Result, StdLib, Table,
    Value,
};
use model::transaction::{CommandCallback, KillSwitch, Purpose, Reply, Script};

use crate::bytecode::Bytecodes;
use crate::clock::Clock;
use crate::libraries::{self, RunState, errors, redis};
use crate::library_state::Recording;
use crate::limits::{Limit, Limits};
use crate::meter::{Meter, lift_memory_limit};
use crate::native::Native;
use crate::replies;
use crate::source::{self, Kind};

pub(crate) struct Machine {
    scripts: Sources,
    libraries: Sources,
    pub(crate) meter: Rc<Meter>,
    state: Rc<RunState>,
    helpers: Table,
    /// The table that holds `KEYS`, `ARGV` and the other globals.
    globals: Table,
    lua: Lua,
}

/// The compiled sources of one [`Kind`].
struct Sources {
    /// The compiled functions, keyed by the SHA-1 of their source.
    compiled: BTreeMap<Box<str>, Rc<RegistryKey>>,
    /// The read-only globals that these sources see.
    environment: Table,
    /// The function of `sandbox.lua` that runs one of these sources with its keys and arguments.
    entry: Function,
}

impl Machine {
    pub(crate) fn new(limits: Limits) -> Result<Machine> {
        let meter = &Rc::new(Meter::new(limits));
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let state = Rc::new(RunState::default());
        let helpers = libraries::add(&lua, meter, &state)?;
        let load_builtin =
            |source: &'static str| lua.load(source).set_name(format!("={}", errors::SANDBOX_NAME));
        let (script_environment, globals): (Table, Table) =
            load_builtin(include_str!("sandbox.lua")).call(&helpers)?;
        let library_state: Table = load_builtin(include_str!("library_state.lua")).call(())?;
        let library_environment = load_builtin(include_str!("functions.lua")).call((
            &helpers,
            &globals,
            library_state,
        ))?;
        let sources = |environment: Table, entry: &str| {
            helpers.get(entry).map(|entry| Sources {
                compiled: BTreeMap::new(),
                environment,
                entry,
            })
        };
        let machine = Machine {
            scripts: sources(script_environment, "run_script")?,
            libraries: sources(library_environment, "run_library")?,
            meter: Rc::clone(meter),
            state,
            helpers,
            globals,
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

    /// Cleans up after each use, by collecting garbage if enough has accumulated. Returns `false`
    /// if the machine should be dropped, because the collection has failed or has left too much
    /// memory in use.
    pub(crate) fn end(&self) -> bool {
        let rest = || {
            lift_memory_limit(&self.lua)?;
            self.globals.raw_set("KEYS", Value::Nil)?;
            self.globals.raw_set("ARGV", Value::Nil)?;
            self.meter.collect_while_idle(&self.lua)
        };
        !self.meter.needs_idle_collection(&self.lua) || rest().unwrap_or(false)
    }

    /// Returns the Lua registry key of a source's compiled function, or the error reply if the
    /// source does not compile.
    pub(crate) fn compile(
        &mut self,
        kind: Kind,
        sha: &str,
        source: &[u8],
        bytecodes: &mut Bytecodes,
    ) -> Result<std::result::Result<Rc<RegistryKey>, Reply>> {
        let (sources, what) = match kind {
            Kind::Script => (&mut self.scripts, "script (new function)"),
            Kind::Library => (&mut self.libraries, "function"),
        };
        if let Some(key) = sources.compiled.get(sha) {
            return Ok(Ok(Rc::clone(key)));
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
                let function = match kind {
                    Kind::Script => function,
                    Kind::Library => self.helpers.get::<Function>("as_library")?.call(function)?,
                };
                let key = Rc::new(self.lua.create_registry_value(function)?);
                sources.compiled.insert(sha.into(), Rc::clone(&key));
                Ok(Ok(key))
            }
            Err(Error::SyntaxError { message, .. } | Error::RuntimeError(message)) => {
                Ok(Err(Reply::error(format!("ERR Error compiling {what}: {message}"))))
            }
            Err(other) => Err(other),
        };
        // Charge for the compilation, at one step per byte of source, only after the function is
        // cached. Charging may abort this run for exceeding its time, and the next run then does
        // not have to compile again.
        self.meter.spend(&self.lua, source.len())?;
        result
    }

    /// Runs a compiled script or function, and converts its result or error to a reply.
    pub(crate) fn run(
        &self,
        function: &RegistryKey,
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<Reply> {
        self.state.reset();
        if !matches!(script.purpose, Purpose::Call { .. }) {
            return self.run_once(function, script, call).map(|(reply, _)| reply);
        }
        let mut recording = Recording::new(self.meter.limits.memory_bytes / 4);
        let (reply, change) = self.run_once(function, script, &mut |args, is_resp3| {
            call(args, is_resp3).inspect(|reply| recording.add(args, reply))
        })?;
        if change.is_nil() || self.is_harmless(&change, (&recording, &reply), script, call)? {
            Ok(reply)
        } else {
            Err(self.meter.abort(Limit::LibraryState))
        }
    }

    /// Returns whether later calls can do without a `change` that a function has made to its
    /// library's state. See `library_state.rs`.
    #[cold]
    fn is_harmless(
        &self,
        change: &Value,
        (recording, reply): (&Recording, &Reply),
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<bool> {
        // Returns the reply if the writes and the state are as they should be.
        let mut repeat = |helper: &str| -> Result<Option<Reply>> {
            let mut replay = recording.replay().ok_or_else(|| self.meter.abort(Limit::Memory))?;
            // The previous run has left the memory limit lifted.
            self.meter.check(&self.lua, 1)?;
            let source: Function = self.helpers.get::<Function>(helper)?.call(change)?;
            self.state.rewind();
            let (reply, has_changed) = self.run_once(source, script, &mut |args, is_resp3| {
                replay.answer(args, is_resp3, call)
            })?;
            let is_stable = has_changed.as_boolean() == Some(false);
            Ok((is_stable && replay.has_same_writes()).then_some(reply))
        };
        Ok(repeat("repeated")?.as_ref() == Some(reply)
            && (!recording.is_empty() || repeat("marked")?.is_some()))
    }

    /// Runs `source`. Returns the reply, and for a function the result of `helpers.end_call`.
    fn run_once(
        &self,
        source: impl IntoLua,
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<(Reply, Value)> {
        let context = (&self.lua, &self.meter);
        let state = &*self.state;
        let (keys, arguments) = Native::run(context, "", MultiValue::new(), |native| {
            // Pass nil instead of an empty table. `sandbox.lua` creates the table only if it is
            // needed.
            let table = |strings: &[Bytes]| match strings {
                [] => Ok(Value::Nil),
                _ => native.new_array(strings.iter().map(|string| native.new_element(string))),
            };
            Ok((table(script.keys)?, table(script.arguments)?))
        })?;
        let (is_ok, result, change): (bool, Value, Value) = redis::with_commands(call, || {
            let rank = match script.purpose {
                Purpose::Eval => return self.scripts.entry.call((source, keys, arguments)),
                Purpose::Register => None,
                Purpose::Call { rank, .. } => Some(rank),
            };
            self.libraries.entry.call((source, keys, arguments, rank))
        })?;
        let reply = Native::run_last(context, |native| match is_ok {
            true => replies::from_lua(native, &result, state.is_resp3.get()),
            false => errors::reply(native, result, script, state.error_line.get()),
        })?;
        Ok((reply, change))
    }
}
