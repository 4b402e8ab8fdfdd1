//! Checks the code of a library: its first line, and the functions that it registers.

use std::collections::BTreeSet;

use super::catalog::{Catalog, Function};
use crate::commands::arguments::is;
use crate::commands::draft::{Aborted, Draft, Interpreter, Purpose, Reply, Script};
use crate::commands::errors::quoting;
use crate::commands::families::scripts::{ScriptFlags, sha_of};

/// The first line is skipped at each call.
const MAX_LINE_BYTES: usize = 512;

const INVALID_LINE: Reply = Reply::fixed_error("ERR Invalid library metadata");

/// The code without its first line. The line end stays, so that errors name the right lines.
pub(super) fn source_of(code: &[u8]) -> &[u8] {
    let end = code.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n');
    &code[end.unwrap_or(code.len())..]
}

/// Code that begins with a line like `#!lua name=shop`.
pub(super) struct Library<'a> {
    pub(super) name: Vec<u8>,
    pub(super) code: &'a [u8],
}

impl<'a> Library<'a> {
    pub(super) fn parse(code: &'a [u8]) -> Result<Self, Reply> {
        const TWO_NAMES: Reply = Reply::fixed_error(
            "ERR Invalid metadata value, name argument was given multiple times",
        );
        let line = match source_of(code).len() {
            _ if !code.starts_with(b"#!") => {
                return Err(Reply::fixed_error("ERR Missing library metadata"));
            }
            0 => return Err(INVALID_LINE),
            rest => &code[2..code.len() - rest],
        };
        let mut words = line.split(u8::is_ascii_whitespace);
        let engine = words.next().unwrap_or_default();
        let mut name = None;
        for word in words.filter(|word| !word.is_empty()) {
            let word = unquoted(word).ok_or(INVALID_LINE)?;
            match word.split_at_checked("name=".len()).filter(|(key, _)| is(key, "name=")) {
                Some(_) if name.is_some() => return Err(TWO_NAMES),
                Some((_, value)) => name = Some(value.to_vec()),
                None => return Err(quoting("ERR Invalid metadata value given: ", &word, "")),
            }
        }
        let name = name.ok_or(Reply::fixed_error("ERR Library name was not given"))?;
        check_name("Library", &name)?;
        if !is(engine, "lua") {
            return Err(quoting("ERR Engine '", engine, "' not found"));
        }
        Ok(Library { name, code })
    }

    pub(super) fn exists(&self) -> Reply {
        quoting("ERR Library ", &self.name, " already exists")
    }

    /// Runs it to learn its functions. After an error, the catalog must not be saved.
    pub(super) fn add_to(
        &self,
        catalog: &mut Catalog,
        draft: &mut Draft<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<(), Reply> {
        if catalog.code(&self.name).is_some() {
            return Err(self.exists());
        }
        let sha = sha_of(draft, self.code);
        let sha = str::from_utf8(&sha).expect("it has hexadecimal digits");
        let source = source_of(self.code);
        let script = Script { sha, source, purpose: Purpose::Register, keys: &[], arguments: &[] };
        let registered = match interpreter.run(script, &mut |_, _| Ok(Reply::Nil)) {
            Ok(Reply::Array(registered)) if !registered.is_empty() => registered,
            // The transaction asks the interpreter whether a limit was exceeded.
            Ok(error @ Reply::Error(_)) | Err(Aborted(error)) => return Err(error),
            Ok(_) => return Err(Reply::fixed_error("ERR No functions registered")),
        };
        let mut functions = Vec::new();
        let mut names = BTreeSet::new();
        for (rank, registration) in registered.iter().enumerate() {
            let (name, description, flags) = parts_of(registration).ok_or(Reply::fixed_error(
                "ERR Error registering functions: ERR unknown flag given",
            ))?;
            check_name("Function", name)?;
            if !names.insert(name.to_ascii_lowercase()) {
                return Err(Reply::fixed_error("ERR Function already exists in the library"));
            }
            functions.push(Function { name, library: &self.name, sha, rank, flags, description });
        }
        catalog.insert(draft, (&self.name, self.code), &functions)
    }
}

/// A function's name, description and flags.
type Registration<'a> = (&'a [u8], Option<&'a [u8]>, ScriptFlags);

/// See [`Purpose::Register`]. The interpreter has checked all but the flags.
fn parts_of(registration: &Reply) -> Option<Registration<'_>> {
    fn text(reply: &Reply) -> Option<&[u8]> {
        if let Reply::Bulk(text) = reply { Some(text) } else { None }
    }
    let Reply::Array(parts) = registration else { return None };
    let [name, description, Reply::Array(flags)] = &parts[..] else { return None };
    let add = |flags: ScriptFlags, flag| flags.with(&text(flag)?.to_ascii_lowercase());
    Some((text(name)?, text(description), flags.iter().try_fold(ScriptFlags::default(), add)?))
}

/// A word may end with a part in quotes. `None` if they are not closed.
fn unquoted(word: &[u8]) -> Option<Vec<u8>> {
    match word.iter().position(|byte| b"\"'".contains(byte)) {
        Some(at) => Some([&word[..at], word[at + 1..].strip_suffix(&word[at..=at])?].concat()),
        None => Some(word.to_vec()),
    }
}

fn check_name(kind: &str, name: &[u8]) -> Result<(), Reply> {
    if !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR {kind} names can only contain letters, numbers, or underscores(_) and must be at least \
         one character long"
    )))
}
