//! The `redis` table that Lua scripts see: `redis.call`, `redis.error_reply`, `redis.sha1hex` and
//! so on.
//!
//! This crate does not execute commands. `redis.call` passes them to a callback, which
//! [`with_commands`] installs for the duration of one run.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{LightUserData, Result, Value};
use model::commands::REDIS_VERSION;
use model::transaction::{CommandCallback, Reply};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use smallvec::SmallVec;

use super::RunState;
use super::errors::coded_error;
use crate::native::{Library, Native};
use crate::replies;

const CONSTANTS: [(&str, i64); 10] = [
    ("REDIS_VERSION_NUM", 0x07_04_00),
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_REPLICA", 2),
    ("REPL_SLAVE", 2),
    ("REPL_ALL", 3),
];

/// The marker that `redis.pcall` passes to `redis.call` before the other arguments. Scripts cannot
/// create this value. With the marker, an error reply is returned to the script instead of being
/// raised.
const PROTECTED: LightUserData = LightUserData(std::ptr::dangling_mut());

const WRONG_ARGUMENTS: &str = "ERR wrong number or type of arguments";

/// The name and the arguments of a command.
type CommandArgs = SmallVec<Bytes, 16>;

scoped_tls_hkt::scoped_thread_local!(static mut COMMANDS: for<'a> &'a mut CommandCallback<'a>);

/// Runs `script` with `redis.call` dispatched to `call`.
pub(crate) fn with_commands<T>(call: &mut CommandCallback<'_>, script: impl FnOnce() -> T) -> T {
    COMMANDS.set(call, script)
}

/// Adds all functions of the library except `pcall`, which is defined in `sandbox.lua`.
pub(super) fn add(redis: &Library<'_>, helpers: &Library<'_>, state: &Rc<RunState>) -> Result<()> {
    helpers.table.set("protected", PROTECTED)?;
    redis.table.set("REDIS_VERSION", REDIS_VERSION)?;
    CONSTANTS.into_iter().try_for_each(|(name, value)| redis.table.set(name, value))?;
    let call_state = Rc::clone(state);
    redis.add("call", move |native| call(native, &call_state))?;
    redis.add("error_reply", error_reply)?;
    redis.add("status_reply", |native| match (native.arguments.len(), native.value(1)) {
        (1, text @ Value::String(_)) => native.new_record("ok", text.clone()),
        _ => native.new_record("err", native.new_string(WRONG_ARGUMENTS)?),
    })?;
    redis.add("sha1hex", sha1hex)?;
    // The message is discarded, because the server's log is reserved for the operator.
    redis.add("log", |native| match native.integer(1) {
        _ if native.arguments.len() < 2 => {
            Err(coded_error("ERR redis.log() requires two arguments or more."))
        }
        Ok(0..=3) => Ok(()),
        Ok(_) => Err(coded_error("ERR Invalid debug level.")),
        Err(_) => Err(coded_error("ERR First argument must be a number (log level).")),
    })?;
    // There is no debugger.
    redis.add("breakpoint", |_| Ok(false))?;
    redis.add("debug", |_| Ok(()))?;
    // All effects are always replicated.
    redis.add("replicate_commands", |_| Ok(true))?;
    redis.add("set_repl", |native| match native.integer(1) {
        _ if native.arguments.len() != 1 => {
            Err(coded_error("ERR redis.set_repl() requires one argument."))
        }
        Ok(0..=3) => Ok(()),
        _ => Err(coded_error(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    })?;
    let state = Rc::clone(state);
    redis.add("setresp", move |native| match native.integer(1) {
        _ if native.arguments.len() != 1 => {
            Err(coded_error("ERR redis.setresp() requires one argument."))
        }
        Ok(version @ (2 | 3)) => {
            state.is_resp3.set(version == 3);
            Ok(())
        }
        _ => Err(coded_error("ERR RESP version must be 2 or 3.")),
    })
}

/// Implements `redis.call` and `redis.pcall`.
fn call(native: &Native<'_>, state: &RunState) -> Result<Value> {
    let is_protected = matches!(native.value(1), Value::LightUserData(it) if *it == PROTECTED);
    let mut args = CommandArgs::new();
    let reply = if !convert_args(native, state, usize::from(is_protected), &mut args)? {
        Reply::static_error("ERR Lua redis lib command arguments must be strings or integers")
    } else if args.is_empty() {
        Reply::static_error("ERR Please specify at least one argument for this redis lib call")
    } else if !COMMANDS.is_set() {
        // A finalizer may run between two scripts.
        Reply::static_error("ERR no script is running")
    } else {
        // The command's work is not counted in steps, so have the meter read the clock afterward.
        native.meter.note_uncounted_work();
        COMMANDS
            .with(|call| call(&args, state.is_resp3.get()))
            .map_err(|aborted| native.meter.abort(aborted))?
    };
    match reply {
        Reply::Error(text) if !is_protected => Err(coded_error(text)),
        reply => replies::to_lua(native, &reply, state.is_resp3.get()),
    }
}

/// Converts the Lua arguments after the first `skipped`, and appends them to `args`. Returns
/// `false` if any is neither a string nor a number.
fn convert_args(
    native: &Native<'_>,
    state: &RunState,
    skipped: usize,
    args: &mut CommandArgs,
) -> Result<bool> {
    let copier = &mut *state.arguments.borrow_mut();
    let mut bytes = 0;
    args.reserve(native.arguments.len());
    for argument in native.arguments.iter().skip(skipped) {
        let Some(arg) = copier.copy(argument, native.meter.collections()) else { return Ok(false) };
        bytes += arg.len();
        // `check_string_size` accepts a quarter of the memory limit, so the arguments may use three
        // quarters in total. This leaves space for the longest allowed string and other arguments.
        native.check_string_size(bytes / 3)?;
        args.push(arg);
    }
    native.spend_bytes(bytes)?;
    Ok(true)
}

fn error_reply(native: &Native<'_>) -> Result<Value> {
    let text = match (native.arguments.len(), native.value(1)) {
        (1, Value::String(text)) => {
            let text = text.as_bytes();
            let mut text = text.strip_prefix(b"-").unwrap_or(&text);
            while let [rest @ .., b'\r' | b'\n'] = text {
                text = rest;
            }
            // If the text has several words, the first is the error code.
            if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
        }
        _ => WRONG_ARGUMENTS.into(),
    };
    native.new_record("err", native.new_string(text)?)
}

fn sha1hex(native: &Native<'_>) -> Result<Value> {
    if native.arguments.len() != 1 {
        return Err(coded_error("ERR wrong number of arguments"));
    }
    let text = native.coerce_to_string(native.value(1))?.map(|text| text.as_bytes());
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for block in text.as_deref().unwrap_or_default().chunks(4096) {
        // Charge one step, the cost of about one Lua instruction, for every 16 bytes. Charging for
        // each block lets the time limit interrupt the hashing of a long string.
        native.spend(block.len() / 16)?;
        context.update(block);
    }
    let hash = context.finish();
    native.new_string(String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}"))))
}
