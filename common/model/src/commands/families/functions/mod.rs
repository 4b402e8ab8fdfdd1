//! `FUNCTION` and `FCALL`. A library is a script that registers functions under names.
//!
//! All users share the libraries, and a function runs with the rights of its caller. So only a user
//! with full rights may change them: anybody else could get at the keys of those who call.

pub(crate) mod catalog;
mod library;

use bytes::Bytes;
use rdb::{Payload, payload_of_libraries};

use super::scripts::{Run, key_count, kill, run_with_flags};
use crate::commands::arguments::{integer, is, is_flush_mode};
use crate::commands::draft::{Answer, Draft, Interpreter, Purpose, Reply, Scope, Script};
use crate::commands::errors::quoting;
use crate::commands::glob;
use crate::commands::keys::{Keys, NO_KEY};
use crate::commands::spec::{
    ANY_KEY, Access, DENY_OOM, FULL_RIGHTS, NO_SCRIPT, READ_ONLY, Spec, since,
};
use crate::limits::MAX_LIBRARIES_BYTES;
use crate::version::FUNCTIONS;
use catalog::{Catalog, Function, too_large};
use library::{Library, source_of};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::script("fcall", -3, &[Keys::Counted(2)], fcall).with(FLAGS),
    Spec::script("fcall_ro", -3, &[Keys::Counted(2)], fcall_ro).with(FLAGS | READ_ONLY),
    Spec::family("function", FUNCTION).with(FLAGS),
];

/// `STATS` and `KILL` lack [`ANY_KEY`], so they do not wait for keys that expire behind a function.
const FUNCTION: &[Spec] = &[
    Spec::script("function|load", -3, NO_KEY, load).with(FLAGS | DENY_OOM),
    Spec::read("function|list", -2, NO_KEY, list).with(FLAGS | ANY_KEY),
    Spec::write("function|delete", 3, NO_KEY, delete).with(FLAGS | ANY_KEY | FULL_RIGHTS),
    Spec::write("function|flush", -2, NO_KEY, flush).with(FLAGS | ANY_KEY | FULL_RIGHTS),
    Spec::read("function|dump", 2, NO_KEY, dump).with(FLAGS | ANY_KEY),
    Spec::script("function|restore", -3, NO_KEY, restore).with(FLAGS | DENY_OOM | FULL_RIGHTS),
    Spec::read("function|stats", 2, NO_KEY, stats).with(FLAGS),
    Spec::read("function|kill", 2, NO_KEY, kill).with(FLAGS | FULL_RIGHTS),
    Spec::read("function|help", 2, NO_KEY, help).with(since(FUNCTIONS)),
];

const FLAGS: u64 = NO_SCRIPT | since(FUNCTIONS);

const ENGINE: &str = "LUA";

fn fcall(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Run {
    call(draft, with, words, Access::Write).unwrap_or_else(Ok)
}

fn fcall_ro(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Run {
    call(draft, with, words, Access::Read).unwrap_or_else(Ok)
}

/// Fails if the function does not even begin.
fn call(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    words: &[Bytes],
    access: Access,
) -> Result<Run, Reply> {
    const NOT_FOUND: Reply = Reply::fixed_error("ERR Function not found");
    let catalog = Catalog::open(draft)?;
    let function = catalog.function(&words[1]).ok_or(NOT_FOUND)?;
    let source = source_of(catalog.code(function.library).ok_or(NOT_FOUND)?);
    let count = integer(&words[2]).ok_or(Reply::fixed_error("ERR Bad number of keys provided"))?;
    let (keys, arguments) = words[3..].split_at(key_count(count, words)?);
    let purpose = Purpose::Call { rank: function.rank, command: words, began_ms: draft.now_ms() };
    let script = Script { sha: function.sha, source, purpose, keys, arguments };
    Ok(run_with_flags(draft, interpreter, script, Some(function.flags), access))
}

fn load(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Run {
    load_library(draft, with, words).or_else(Ok)
}

/// `FUNCTION LOAD [REPLACE] code`
fn load_library(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Answer {
    let options = &words[2..words.len() - 1];
    if let Some(unknown) = options.iter().find(|option| !is(option, "replace")) {
        return Err(quoting("ERR Unknown option given: ", unknown, ""));
    }
    let library = Library::parse(&words[words.len() - 1])?;
    let mut catalog = Catalog::open(draft)?;
    match catalog.code(&library.name) {
        Some(_) if options.is_empty() => {
            return Err(quoting("ERR Library '", &library.name, "' already exists"));
        }
        // Programs load their library at each start. That takes no rights if it changes nothing.
        Some(code) if code == library.code => {}
        _ => {
            check_rights(draft)?;
            catalog.remove(draft, &library.name)?;
            library.add_to(&mut catalog, draft, with)?;
            catalog.save(draft)?;
        }
    }
    Ok(Reply::bulk(library.name))
}

fn restore(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Run {
    restore_libraries(draft, with, words).or_else(Ok)
}

/// `FUNCTION RESTORE payload [APPEND | REPLACE | FLUSH]`
fn restore_libraries(draft: &mut Draft<'_>, with: &mut dyn Interpreter, words: &[Bytes]) -> Answer {
    const WRONG_POLICY: Reply = Reply::fixed_error(
        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
    );
    check_rights(draft)?;
    check_length(words, 4)?;
    let is_chosen = |policy: &&str| words.get(3).is_none_or(|word| is(word, policy));
    let policy = ["append", "replace", "flush"].into_iter().find(is_chosen).ok_or(WRONG_POLICY)?;
    let codes = unpack(draft, &words[2])?;
    let libraries: Vec<_> = codes.iter().map(|it| Library::parse(it)).collect::<Result<_, _>>()?;
    let mut catalog = Catalog::open(draft)?;
    // All go before any comes, as a function may have moved to another library.
    let outdated = match policy {
        "flush" => catalog.names(draft)?,
        "replace" => libraries.iter().map(|library| library.name.clone()).collect(),
        _ => Vec::new(),
    };
    for name in outdated {
        catalog.remove(draft, &name)?;
    }
    if let Some(library) = libraries.iter().find(|it| catalog.code(&it.name).is_some()) {
        return Err(library.exists());
    }
    for library in libraries {
        library.add_to(&mut catalog, draft, with)?;
    }
    catalog.save(draft).map(|()| Reply::OK)
}

fn unpack(draft: &mut Draft<'_>, payload: &[u8]) -> Result<Vec<Vec<u8>>, Reply> {
    /// No compressed string grows by a larger factor.
    const MOST_EXPANSION: usize = 100;
    const WRONG: Reply = Reply::fixed_error("ERR DUMP payload version or checksum are wrong");
    draft.spend(payload.len().saturating_mul(MOST_EXPANSION))?;
    match Payload::open(payload).ok_or(WRONG)?.libraries(MAX_LIBRARIES_BYTES) {
        Ok(codes) => codes.ok_or_else(too_large),
        Err(rdb::Error::Damaged(why)) => Err(Reply::error(format!("ERR {why}"))),
        Err(other) => Err(Reply::error(format!("ERR {other}"))),
    }
}

fn dump(draft: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    let catalog = Catalog::open(draft)?;
    draft.spend(4 * catalog.bytes())?;
    let names = catalog.names(draft)?;
    draft.bulk(&payload_of_libraries(names.iter().filter_map(|name| catalog.code(name))))
}

fn delete(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let mut catalog = Catalog::open(draft)?;
    if !catalog.remove(draft, &words[2])? {
        return Err(Reply::fixed_error("ERR Library not found"));
    }
    catalog.save(draft).map(|()| Reply::OK)
}

fn flush(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    check_length(words, 3)?;
    if !is_flush_mode(&words[2..]) {
        return Err(Reply::fixed_error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Catalog::clear(draft);
    Ok(Reply::OK)
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const NO_NAME: Reply = Reply::fixed_error("ERR library name argument was not given");
    let mut options = words[2..].iter();
    let mut with_code = false;
    let mut pattern = None;
    while let Some(option) = options.next() {
        if is(option, "withcode") && !with_code {
            with_code = true;
        } else if is(option, "libraryname") && pattern.is_none() {
            pattern = Some(options.next().ok_or(NO_NAME)?.to_ascii_lowercase());
        } else {
            return Err(quoting("ERR Unknown argument ", option, ""));
        }
    }
    let pattern = pattern.as_deref().unwrap_or(b"*");
    glob::check(pattern)?;
    let catalog = Catalog::open(draft)?;
    let mut libraries = Vec::new();
    for name in catalog.names(draft)? {
        draft.spend(pattern.len() * name.len())?;
        if !glob::matches(pattern, &name.to_ascii_lowercase()) {
            continue;
        }
        let functions = catalog.functions_of(&name).map(|function| describe(draft, &function));
        let functions = Reply::Array(functions.collect::<Result<_, _>>()?);
        let mut fields = vec![
            ("library_name", draft.bulk(&name)?),
            ("engine", Reply::bulk(ENGINE)),
            ("functions", functions),
        ];
        if let Some(code) = catalog.code(&name).filter(|_| with_code) {
            fields.push(("library_code", draft.bulk(code)?));
        }
        libraries.push(map(fields));
    }
    Ok(Reply::Array(libraries))
}

fn describe(draft: &mut Draft<'_>, function: &Function<'_>) -> Answer {
    draft.step()?;
    Ok(map([
        ("name", draft.bulk(function.name)?),
        ("description", function.description.map_or(Ok(Reply::Nil), |text| draft.bulk(text))?),
        ("flags", Reply::Set(function.flags.names().map(Reply::status).collect())),
    ]))
}

fn stats(draft: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    let mut running = Reply::Nil;
    if let Some(call) = draft.facts().running_script.and_then(|script| script.function()) {
        // The keys and arguments may be those of another prefix.
        let shown = if draft.scope().prefix.is_empty() { call.command.len() } else { 2 };
        let command = call.command[..shown].iter().map(|word| draft.bulk(word));
        running = map([
            ("name", Reply::Bulk(call.command[1].clone())),
            ("command", Reply::Array(command.collect::<Result<_, _>>()?)),
            ("duration_ms", Reply::Integer((draft.now_ms() - call.began_ms).max(0))),
        ]);
    }
    let [libraries, functions] = Catalog::open(draft)?.counts().map(Reply::count);
    let counts = map([("libraries_count", libraries), ("functions_count", functions)]);
    Ok(map([("running_script", running), ("engines", map([(ENGINE, counts)]))]))
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    let lines = [
        "FUNCTION <subcommand> [<arg> ...]. Subcommands are:",
        "LOAD [REPLACE] <code>",
        "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
        "DELETE <library>",
        "FLUSH [ASYNC|SYNC]",
        "DUMP",
        "RESTORE <payload> [APPEND|REPLACE|FLUSH]",
        "STATS",
        "KILL",
        "HELP",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

fn check_rights(draft: &Draft<'_>) -> Result<(), Reply> {
    const SHARED: Reply = Reply::fixed_error(
        "NOPERM all users share the functions: let a user who may write all keys load this library",
    );
    if *draft.scope() == Scope::default() { Ok(()) } else { Err(SHARED) }
}

fn check_length(words: &[Bytes], most: usize) -> Result<(), Reply> {
    const WRONG: &str = "ERR unknown subcommand or wrong number of arguments for '";
    if words.len() > most {
        Err(quoting(WRONG, &words[1], "'. Try FUNCTION HELP."))
    } else {
        Ok(())
    }
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}
