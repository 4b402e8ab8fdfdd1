//! Errors as scripts and clients see them.
//!
//! The error of a Rust function travels through Lua as an object of mlua. No script gets hold of
//! one: `pcall` and `xpcall` pass it through [`caught`] first.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use mlua::{Error, Result, Value};
use model::transaction::{Purpose, Reply, Script};

use super::RunState;
use crate::limits::Limit;
use crate::native::{Library, Native, cause, script_line, type_name};

/// The name of our own Lua files in Lua's messages. Their lines mean nothing to a user.
pub(crate) const SANDBOX_NAME: &str = "[sandbox]";

/// What Lua raises when an allocation fails.
const NO_MEMORY: &[u8] = b"not enough memory";

/// An error with a code, such as that of a command. In Lua it is `{err = text}`.
#[derive(Debug)]
struct Coded(Bytes);

impl fmt::Display for Coded {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(out)
    }
}

impl std::error::Error for Coded {}

/// Raises an error whose text begins with its code.
pub(super) fn coded(text: impl Into<Bytes>) -> Error {
    Error::external(Coded(text.into()))
}

pub(super) fn add(helpers: &Library<'_>, state: &Arc<RunState>) -> Result<()> {
    helpers.add("caught", |native| caught(native, native.value(1).clone(), None))?;
    let state = Arc::clone(state);
    let meter = Arc::clone(helpers.meter);
    // It checks no limit: Lua would call it again for its own error.
    let locate = helpers.lua.create_function(move |lua, error: Value| {
        state.error_line.store(script_line(lua, meter.source_name()).unwrap_or(1), Relaxed);
        Ok(error)
    })?;
    helpers.table.set("locate", locate)
}

/// The value that a script sees for an error. Fails if the script may not catch it.
fn caught(native: &Native<'_>, error: Value, line: Option<usize>) -> Result<Value> {
    // For each such error, mlua has made a traceback.
    native.spend(100)?;
    match &error {
        Value::Error(error) => match (cause(error), error.downcast_ref()) {
            (_, Some(Coded(text))) => native.new_record("err", native.new_string(text)?),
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
            let Some(rest) = text.strip_prefix(SANDBOX_NAME.as_bytes()) else {
                return Ok(error.clone());
            };
            let message = rest.splitn(2, |byte| *byte == b' ').last().unwrap_or(rest);
            let source = native.meter.source_name();
            let place = line.map(|line| format!("{source}:{line}: ")).unwrap_or_default();
            native.new_string([place.as_bytes(), message].concat())
        }
        _ => Ok(error),
    }
}

/// The reply of a script that has ended with this error.
pub(crate) fn reply(
    native: &Native<'_>,
    error: Value,
    script: Script<'_>,
    line: usize,
) -> Result<Reply> {
    let error = caught(native, error, Some(line))?;
    let mut text = match (&error, native.text_of(&error)?) {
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
