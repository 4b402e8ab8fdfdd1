//! Converts errors into the forms that scripts and clients see.
//!
//! An error from a Rust function propagates through Lua as an mlua object. Scripts never get hold
//! of such an object, because `pcall` and `xpcall` pass it through [`caught`] first.

use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Error, Result, Value};
use model::transaction::{Purpose, Reply, Script};

use super::RunState;
use crate::limits::Limit;
use crate::native::{Library, Native, cause, script_line, type_name};

/// The chunk name of our own Lua files in Lua's error messages. Their line numbers mean nothing to
/// a user.
pub(crate) const SANDBOX_NAME: &str = "[sandbox]";

/// The message that Lua raises when an allocation fails.
const NO_MEMORY: &[u8] = b"not enough memory";

/// An error that starts with a Redis error code, such as a command's error. In Lua it appears as
/// `{err = text}`.
#[derive(Debug)]
struct CodedError(Bytes);

impl fmt::Display for CodedError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(out)
    }
}

impl std::error::Error for CodedError {}

/// Creates an error whose text starts with its error code.
pub(super) fn coded_error(text: impl Into<Bytes>) -> Error {
    Error::external(CodedError(text.into()))
}

/// Registers two helpers for the sandbox: `caught`, which converts an error for a script, and
/// `locate`, an error handler that records the line at which the script failed.
pub(super) fn add(helpers: &Library<'_>, state: &Rc<RunState>) -> Result<()> {
    helpers.add("caught", |native| caught(native, native.value(1).clone(), None))?;
    let state = Rc::clone(state);
    let meter = Rc::clone(helpers.meter);
    // This error handler must not check any limit, because Lua would call it again for the
    // resulting error.
    let locate = helpers.lua.create_function(move |lua, error: Value| {
        state.error_line.set(script_line(lua, meter.source_name()).unwrap_or(1));
        Ok(error)
    })?;
    helpers.table.set("locate", locate)
}

/// Converts an error into the value that a script sees. Fails if scripts are not allowed to catch
/// the error.
fn caught(native: &Native<'_>, error: Value, line: Option<usize>) -> Result<Value> {
    // Charge for the traceback that mlua builds for each error.
    native.spend(100)?;
    match &error {
        // An error from a Rust function.
        Value::Error(error) => match (cause(error), error.downcast_ref()) {
            (_, Some(CodedError(text))) => native.new_record("err", native.new_string(text)?),
            (Error::MemoryError(_), _) => Err(native.meter.abort(Limit::Memory)),
            (Error::RuntimeError(text), _) => {
                native.new_string(text.split("\nstack traceback:").next().unwrap_or(text))
            }
            _ => native.new_string("stack overflow (too many values)"),
        },
        Value::String(text) => {
            let text = text.as_bytes();
            if *text == *NO_MEMORY {
                return Err(native.meter.abort(Limit::Memory));
            }

            // If the message names a line in the sandbox's own code, drop that location, and use
            // the script's line instead if it is known.
            let Some(rest) = text.strip_prefix(SANDBOX_NAME.as_bytes()) else {
                return Ok(error.clone());
            };
            let message = rest.splitn(2, |byte| *byte == b' ').last().unwrap_or(rest);
            let source = native.meter.source_name();
            let location = line.map_or_default(|line| format!("{source}:{line}: "));
            native.new_string([location.as_bytes(), message].concat())
        }
        _ => Ok(error),
    }
}

/// Builds the reply for a script that failed with `error`.
pub(crate) fn reply(
    native: &Native<'_>,
    error: Value,
    script: Script<'_>,
    line: usize,
) -> Result<Reply> {
    let error = caught(native, error, Some(line))?;
    let mut text = match (&error, native.coerce_to_string(&error)?) {
        (_, Some(text)) => [b"ERR ", &*text.as_bytes()].concat(),
        (Value::Table(table), _) => match table.raw_get("err")? {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        (Value::Boolean(is_true), _) => format!("ERR {is_true}").into(),
        (other, _) => format!("ERR {}", type_name(other)).into(),
    };
    let name = match script.purpose {
        Purpose::Eval => script.sha.into(),
        Purpose::Call { command, .. } => String::from_utf8_lossy(&command[1]),
        Purpose::Register => {
            return Ok(Reply::error([b"ERR Error registering functions: ", &text[..]].concat()));
        }
    };
    text.extend(format!(" script: {name}, on @{}:{line}.", native.meter.source_name()).bytes());
    Ok(Reply::error(text))
}
