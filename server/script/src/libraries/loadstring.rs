//! Implements `loadstring`, with the same limits as a script's own source. As in Redis, it rejects
//! bytecode.

use mlua::chunk::ChunkMode;
use mlua::{Error, MultiValue, Result, Value};

use crate::native::Native;
use crate::source;

/// The maximum length of a chunk's name. Lua's messages never show more than this.
const MAX_NAME_BYTES: usize = 80;

/// Compiles a string. The Lua arguments are the source, an optional chunk name and the globals.
/// Returns a function, or nil and an error message.
pub(super) fn loadstring(native: &Native<'_>) -> Result<MultiValue> {
    let code = native.string(1)?.as_bytes();
    source::check(&code, &native.meter.limits).map_err(|limit| native.meter.abort(limit))?;
    let name = native.string(if native.value(2).is_nil() { 1 } else { 2 })?.as_bytes();
    let name =
        Vec::from_iter(name.iter().copied().take(MAX_NAME_BYTES).take_while(|byte| *byte != 0));
    native.meter.before_long_step(native.lua)?;
    let chunk = native.lua.load(&code[..]).set_name(String::from_utf8_lossy(&name));
    let chunk = chunk.set_mode(ChunkMode::Text).set_environment(native.table(3)?.clone());
    let results = match chunk.into_function() {
        Ok(function) => vec![Value::Function(function)],
        Err(Error::SyntaxError { message, .. } | Error::RuntimeError(message)) => {
            vec![Value::Nil, native.new_string(message)?]
        }
        Err(other) => return Err(other),
    };
    native.spend(code.len())?;
    Ok(results.into())
}
