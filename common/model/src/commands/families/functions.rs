//! `FUNCTION` and `FCALL`. A library is a script that registers named functions.
//!
//! All users share the libraries, and a function runs with its caller's permissions. A restricted
//! user who could replace a function could therefore reach the keys of everyone who calls it. For
//! that reason, only a user with full permissions may change libraries.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number};
use collections::types::{CollectionType, Hash};
use rdb::{Payload, payload_of_libraries};
use smallvec::SmallVec;

use super::scripts::{ScriptFlags, ScriptResult, key_count, kill, run_with_flags, sha_of};
use crate::commands::arguments::{integer, is_flush_mode, is_keyword};
use crate::commands::category;
use crate::commands::draft::{
    Aborted, BYTES_PER_ITEM, CommandResult, Draft, Interpreter, OpenCollection, Purpose, Reply,
    Script,
};
use crate::commands::errors::error_quoting;
use crate::commands::glob;
use crate::commands::spec::{
    ANY_KEY, Access, DENY_OOM, FULL_PERMISSIONS, KeySpec, NO_KEY, NO_SCRIPT, READ_ONLY, Spec,
};
use crate::item::{CHANNELS_DB, ItemView};
use crate::limits::MAX_LIBRARIES_BYTES;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::script("fcall", -3, &[KeySpec::Counted(2)], fcall).with(FLAGS).acl(category::SCRIPTING),
    Spec::script("fcall_ro", -3, &[KeySpec::Counted(2)], fcall_ro)
        .with(FLAGS | READ_ONLY)
        .acl(category::SCRIPTING),
    Spec::family("function", FUNCTION).with(FLAGS),
];

/// The subcommands of `FUNCTION`.
///
/// A command with [`ANY_KEY`] waits until expired keys have been removed, and a running function
/// delays that removal. `STATS` and `KILL` must work while a function is running, so they omit the
/// flag.
const FUNCTION: &[Spec] = &[
    Spec::script("function|load", -3, NO_KEY, load)
        .with(FLAGS | DENY_OOM)
        .acl(category::SCRIPTING | category::WRITE),
    Spec::read("function|list", -2, NO_KEY, list).with(FLAGS | ANY_KEY).acl(category::SCRIPTING),
    Spec::write("function|delete", 3, NO_KEY, delete)
        .with(FLAGS | ANY_KEY | FULL_PERMISSIONS)
        .acl(category::SCRIPTING | category::WRITE),
    Spec::write("function|flush", -2, NO_KEY, flush)
        .with(FLAGS | ANY_KEY | FULL_PERMISSIONS)
        .acl(category::SCRIPTING | category::WRITE),
    Spec::read("function|dump", 2, NO_KEY, dump).with(FLAGS | ANY_KEY).acl(category::SCRIPTING),
    Spec::script("function|restore", -3, NO_KEY, restore)
        .with(FLAGS | DENY_OOM | FULL_PERMISSIONS)
        .acl(category::SCRIPTING | category::WRITE),
    Spec::read("function|stats", 2, NO_KEY, stats).with(FLAGS).acl(category::SCRIPTING),
    Spec::read("function|kill", 2, NO_KEY, kill)
        .with(FLAGS | FULL_PERMISSIONS)
        .acl(category::SCRIPTING),
    Spec::read("function|help", 2, NO_KEY, help).acl(category::SCRIPTING),
];

const FLAGS: u64 = NO_SCRIPT;

const ENGINE: &str = "LUA";

fn fcall(draft: &mut Draft<'_>, interpreter: &mut dyn Interpreter, args: &[Bytes]) -> ScriptResult {
    call(draft, interpreter, args, Access::Write).unwrap_or_else(Ok)
}

fn fcall_ro(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> ScriptResult {
    call(draft, interpreter, args, Access::Read).unwrap_or_else(Ok)
}

/// Runs `FCALL` or `FCALL_RO`. The outer error means that the function could not be started.
fn call(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
    access: Access,
) -> Result<ScriptResult, Reply> {
    const NOT_FOUND: Reply = Reply::static_error("ERR Function not found");
    let catalog = Catalog::open(draft)?;
    let function = catalog.function(&args[1]).ok_or(NOT_FOUND)?;
    let source = source_of(catalog.code(function.library).ok_or(NOT_FOUND)?);
    let count = integer(&args[2]).ok_or(Reply::static_error("ERR Bad number of keys provided"))?;
    let (keys, arguments) = args[3..].split_at(key_count(count, args)?);
    let purpose = Purpose::Call { rank: function.index, command: args, began_ms: draft.now_ms() };
    let script = Script { sha: function.sha, source, purpose, keys, arguments };
    Ok(run_with_flags(draft, interpreter, script, Some(function.flags), access))
}

fn load(draft: &mut Draft<'_>, interpreter: &mut dyn Interpreter, args: &[Bytes]) -> ScriptResult {
    load_library(draft, interpreter, args).or_else(Ok)
}

/// `FUNCTION LOAD [REPLACE] code`
fn load_library(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> CommandResult {
    let options = &args[2..args.len() - 1];
    if let Some(unknown) = options.iter().find(|option| !is_keyword(option, "replace")) {
        return Err(error_quoting("ERR Unknown option given: ", unknown, ""));
    }
    let library = Library::parse(&args[args.len() - 1])?;
    let mut catalog = Catalog::open(draft)?;
    match catalog.code(&library.name) {
        Some(_) if options.is_empty() => {
            return Err(error_quoting("ERR Library '", &library.name, "' already exists"));
        }
        // Applications load their library on every start. This needs no permission if the code is
        // unchanged.
        Some(code) if code == library.code => {}
        _ => {
            check_permissions(draft)?;
            catalog.remove(draft, &library.name)?;
            library.add_to(&mut catalog, draft, interpreter)?;
            catalog.save(draft)?;
        }
    }
    Ok(Reply::bulk(library.name))
}

fn restore(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> ScriptResult {
    restore_libraries(draft, interpreter, args).or_else(Ok)
}

/// `FUNCTION RESTORE payload [APPEND | REPLACE | FLUSH]`
fn restore_libraries(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> CommandResult {
    const WRONG_POLICY: Reply = Reply::static_error(
        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
    );
    check_permissions(draft)?;
    check_max_args(args, 4)?;
    let is_chosen = |policy: &&str| args.get(3).is_none_or(|arg| is_keyword(arg, policy));
    let policy = ["append", "replace", "flush"].into_iter().find(is_chosen).ok_or(WRONG_POLICY)?;
    let codes = decode_payload(draft, &args[2])?;
    let libraries: Vec<_> = codes.iter().map(|it| Library::parse(it)).collect::<Result<_, _>>()?;
    let mut catalog = Catalog::open(draft)?;
    // Remove all outdated libraries before adding any, because a function may have moved to another
    // library.
    let outdated = match policy {
        "flush" => catalog.names(draft)?,
        "replace" => libraries.iter().map(|library| library.name.clone()).collect(),
        _ => Vec::new(),
    };
    for name in outdated {
        catalog.remove(draft, &name)?;
    }
    if let Some(library) = libraries.iter().find(|it| catalog.code(&it.name).is_some()) {
        return Err(library.already_exists_error());
    }
    for library in libraries {
        library.add_to(&mut catalog, draft, interpreter)?;
    }
    catalog.save(draft).map(|()| Reply::OK)
}

/// Returns the code of each library in a `FUNCTION DUMP` payload.
fn decode_payload(draft: &mut Draft<'_>, payload: &[u8]) -> Result<Vec<Vec<u8>>, Reply> {
    /// The maximum factor by which a compressed string can expand.
    const MAX_EXPANSION: usize = 100;
    const WRONG: Reply = Reply::static_error("ERR DUMP payload version or checksum are wrong");
    draft.spend(payload.len().saturating_mul(MAX_EXPANSION))?;
    match Payload::open(payload).ok_or(WRONG)?.libraries(MAX_LIBRARIES_BYTES) {
        Ok(codes) => codes.ok_or_else(too_large_error),
        Err(rdb::Error::Damaged(reason)) => Err(Reply::error(format!("ERR {reason}"))),
        Err(other) => Err(Reply::error(format!("ERR {other}"))),
    }
}

fn dump(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let catalog = Catalog::open(draft)?;
    draft.spend(4 * catalog.bytes())?;
    let names = catalog.names(draft)?;
    draft.bulk(&payload_of_libraries(names.iter().filter_map(|name| catalog.code(name))))
}

fn delete(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut catalog = Catalog::open(draft)?;
    if !catalog.remove(draft, &args[2])? {
        return Err(Reply::static_error("ERR Library not found"));
    }
    catalog.save(draft).map(|()| Reply::OK)
}

fn flush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    check_max_args(args, 3)?;
    if !is_flush_mode(&args[2..]) {
        return Err(Reply::static_error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Catalog::clear(draft);
    Ok(Reply::OK)
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const NO_NAME: Reply = Reply::static_error("ERR library name argument was not given");
    let mut options = args[2..].iter();
    let mut with_code = false;
    let mut pattern = None;
    while let Some(option) = options.next() {
        if is_keyword(option, "withcode") && !with_code {
            with_code = true;
        } else if is_keyword(option, "libraryname") && pattern.is_none() {
            pattern = Some(options.next().ok_or(NO_NAME)?.to_ascii_lowercase());
        } else {
            return Err(error_quoting("ERR Unknown argument ", option, ""));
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
        libraries.push(map_reply(fields));
    }
    Ok(Reply::Array(libraries))
}

fn describe(draft: &mut Draft<'_>, function: &Function<'_>) -> CommandResult {
    draft.step()?;
    Ok(map_reply([
        ("name", draft.bulk(function.name)?),
        ("description", function.description.map_or(Ok(Reply::Nil), |text| draft.bulk(text))?),
        ("flags", Reply::Set(function.flags.names().map(Reply::status).collect())),
    ]))
}

fn stats(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let mut running = Reply::Nil;
    if let Some(call) = draft.facts().running_script.and_then(|script| script.function()) {
        // Hide the keys and arguments from users with a prefix, because they may belong to another
        // prefix.
        let shown = if draft.scope().prefix.is_empty() { call.command.len() } else { 2 };
        let command = call.command[..shown].iter().map(|arg| draft.bulk(arg));
        running = map_reply([
            ("name", Reply::Bulk(call.command[1].clone())),
            ("command", Reply::Array(command.collect::<Result<_, _>>()?)),
            ("duration_ms", Reply::Integer((draft.now_ms() - call.began_ms).max(0))),
        ]);
    }
    let [libraries, functions] = Catalog::open(draft)?.counts().map(Reply::count);
    let counts = map_reply([("libraries_count", libraries), ("functions_count", functions)]);
    Ok(map_reply([("running_script", running), ("engines", map_reply([(ENGINE, counts)]))]))
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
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

fn check_permissions(draft: &Draft<'_>) -> Result<(), Reply> {
    const SHARED: Reply = Reply::static_error(
        "NOPERM all users share the functions: let a user who may write all keys load this library",
    );
    if draft.scope().is_confined() { Err(SHARED) } else { Ok(()) }
}

fn check_max_args(args: &[Bytes], max: usize) -> Result<(), Reply> {
    const WRONG: &str = "ERR unknown subcommand or wrong number of arguments for '";
    if args.len() > max {
        Err(error_quoting(WRONG, &args[1], "'. Try FUNCTION HELP."))
    } else {
        Ok(())
    }
}

fn map_reply(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

// The loaded libraries are stored as two hashes in `CHANNELS_DB`. They are therefore replicated and
// backed up like any item, are exempt from flushes and eviction, and can be listed by any server
// without an interpreter.
//
// - `function-libraries` maps a library's name to a length-prefixed, space-separated list of its
//   function names, followed by its code.
// - `function-names` maps a function's lowercase name to the output of `Function::encode`.

/// The key of the hash that holds the libraries.
pub static LIBRARIES: Bytes = Bytes::from_static(b"function-libraries");
static FUNCTIONS_KEY: Bytes = Bytes::from_static(b"function-names");

/// Returns the code of every library if `item` is the hash of libraries, and an empty list
/// otherwise.
pub fn libraries_in(item: &ItemView<'_>) -> Vec<Vec<u8>> {
    if item.db != CHANNELS_DB || item.key != LIBRARIES {
        return Vec::new();
    }
    let libraries = Hash::of(item.collection());
    libraries.fields().map(|(_, library)| split_library(library).1.to_vec()).collect()
}

/// Splits a stored library into the names of its functions and its code.
fn split_library(mut library: &[u8]) -> (impl Iterator<Item = &[u8]>, &[u8]) {
    let names = take_bytes(&mut library).unwrap_or_default();
    (names.split(|byte| *byte == b' '), library)
}

fn too_large_error() -> Reply {
    Reply::error(format!(
        "STORELIMIT the libraries would take more than {} MiB: remove some with FUNCTION DELETE",
        MAX_LIBRARIES_BYTES >> 20
    ))
}

struct Function<'a> {
    name: &'a [u8],
    library: &'a [u8],
    /// The SHA-1 of the library's code.
    sha: &'a str,
    /// The function's index among those that the library registers.
    index: usize,
    flags: ScriptFlags,
    description: Option<&'a [u8]>,
}

impl<'a> Function<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for text in [self.name, self.library, self.sha.as_bytes()] {
            put_bytes(text, &mut out);
        }
        put_number(self.index as u64, &mut out);
        put_number(self.flags.0.into(), &mut out);
        if let Some(text) = self.description {
            put_bytes(text, &mut out);
        }
        out
    }

    fn decode(mut input: &'a [u8]) -> Option<Self> {
        Some(Function {
            name: take_bytes(&mut input)?,
            library: take_bytes(&mut input)?,
            sha: str::from_utf8(take_bytes(&mut input)?).ok()?,
            index: take_number(&mut input)?.try_into().ok()?,
            flags: ScriptFlags(take_number(&mut input)?.try_into().ok()?),
            description: take_bytes(&mut input),
        })
    }
}

/// A working copy of the library and function hashes. Changes take effect only when it is saved.
pub(crate) struct Catalog {
    libraries: OpenCollection<Hash>,
    functions: OpenCollection<Hash>,
}

impl Catalog {
    pub(crate) fn open(draft: &mut Draft<'_>) -> Result<Catalog, Reply> {
        draft.within(CHANNELS_DB, |draft| {
            Ok(Catalog {
                libraries: draft.open(&LIBRARIES)?,
                functions: draft.open(&FUNCTIONS_KEY)?,
            })
        })
    }

    fn save(self, draft: &mut Draft<'_>) -> Result<(), Reply> {
        draft.within(CHANNELS_DB, |draft| {
            draft.save(self.libraries)?;
            draft.save(self.functions)
        })
    }

    fn clear(draft: &mut Draft<'_>) {
        draft.within(CHANNELS_DB, |draft| {
            draft.remove(&LIBRARIES);
            draft.remove(&FUNCTIONS_KEY);
        });
    }

    /// Returns the number of libraries and the number of functions.
    pub(crate) fn counts(&self) -> [usize; 2] {
        [self.libraries.len(), self.functions.len()]
    }

    pub(super) fn bytes(&self) -> usize {
        self.libraries.packed_bytes() + self.functions.packed_bytes()
    }

    /// Returns the library names in sorted order.
    fn names(&self, draft: &mut Draft<'_>) -> Result<Vec<Vec<u8>>, Reply> {
        draft.spend(self.libraries.len() * BYTES_PER_ITEM)?;
        let mut names = Vec::from_iter(self.libraries.fields().map(|(name, _)| name.to_vec()));
        names.sort_unstable();
        Ok(names)
    }

    fn code(&self, library: &[u8]) -> Option<&[u8]> {
        Some(split_library(self.libraries.get(library)?).1)
    }

    /// Looks up a function by name, ignoring case.
    fn function(&self, name: &[u8]) -> Option<Function<'_>> {
        let mut name = SmallVec::<u8, 64>::from(name);
        name.make_ascii_lowercase();
        Function::decode(self.functions.get(&name)?)
    }

    fn functions_of(&self, library: &[u8]) -> impl Iterator<Item = Function<'_>> {
        let names = self.libraries.get(library).into_iter().flat_map(|it| split_library(it).0);
        names.filter_map(|name| self.function(name))
    }

    /// Removes a library and its functions, and returns whether the library existed.
    fn remove(&mut self, draft: &mut Draft<'_>, library: &[u8]) -> Result<bool, Reply> {
        for name in self.libraries.get(library).into_iter().flat_map(|it| split_library(it).0) {
            draft.spend(BYTES_PER_ITEM + self.functions.lookup_cost())?;
            self.functions.remove(&name.to_ascii_lowercase());
        }
        Ok(self.libraries.remove(library))
    }

    /// Adds a library whose name is not in use. If this fails, the catalog must not be saved.
    fn insert(
        &mut self,
        draft: &mut Draft<'_>,
        (library, code): (&[u8], &[u8]),
        functions: &[Function<'_>],
    ) -> Result<(), Reply> {
        let mut stored = Vec::new();
        put_bytes(&Vec::from_iter(functions.iter().map(|it| it.name)).join(&b' '), &mut stored);
        stored.extend_from_slice(code);
        self.check_capacity(&stored)?;
        self.libraries.insert(library, &stored);
        for function in functions {
            draft.spend(BYTES_PER_ITEM + self.functions.lookup_cost())?;
            if self.function(function.name).is_some() {
                return Err(error_quoting("ERR Function ", function.name, " already exists"));
            }
            let stored = function.encode();
            self.check_capacity(&stored)?;
            self.functions.insert(&function.name.to_ascii_lowercase(), &stored);
        }
        Ok(())
    }

    fn check_capacity(&self, value: &[u8]) -> Result<(), Reply> {
        if self.bytes() + value.len() > MAX_LIBRARIES_BYTES {
            Err(too_large_error())
        } else {
            Ok(())
        }
    }
}

// Validation of a library's code: its first line and the functions that it registers.

/// The maximum length of the first line, which has to be skipped on every call.
const MAX_LINE_BYTES: usize = 512;

const INVALID_LINE: Reply = Reply::static_error("ERR Invalid library metadata");

/// Returns the code without its first line. The line break is kept so that errors report the
/// correct line numbers.
fn source_of(code: &[u8]) -> &[u8] {
    let end = code.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n');
    &code[end.unwrap_or(code.len())..]
}

/// A library's code, which starts with a line such as `#!lua name=shop`.
struct Library<'a> {
    name: Vec<u8>,
    code: &'a [u8],
}

impl<'a> Library<'a> {
    fn parse(code: &'a [u8]) -> Result<Self, Reply> {
        const TWO_NAMES: Reply = Reply::static_error(
            "ERR Invalid metadata value, name argument was given multiple times",
        );
        let line = match source_of(code).len() {
            _ if !code.starts_with(b"#!") => {
                return Err(Reply::static_error("ERR Missing library metadata"));
            }
            0 => return Err(INVALID_LINE),
            rest => &code[2..code.len() - rest],
        };
        let mut args = line.split(u8::is_ascii_whitespace);
        let engine = args.next().unwrap_or_default();
        let mut name = None;
        for arg in args.filter(|arg| !arg.is_empty()) {
            let arg = unquoted(arg).ok_or(INVALID_LINE)?;
            match arg.split_at_checked("name=".len()).filter(|(key, _)| is_keyword(key, "name=")) {
                Some(_) if name.is_some() => return Err(TWO_NAMES),
                Some((_, value)) => name = Some(value.to_vec()),
                None => return Err(error_quoting("ERR Invalid metadata value given: ", &arg, "")),
            }
        }
        let name = name.ok_or(Reply::static_error("ERR Library name was not given"))?;
        check_name("Library", &name)?;
        if !is_keyword(engine, "lua") {
            return Err(error_quoting("ERR Engine '", engine, "' not found"));
        }
        Ok(Library { name, code })
    }

    fn already_exists_error(&self) -> Reply {
        error_quoting("ERR Library ", &self.name, " already exists")
    }

    /// Runs the library to discover its functions, and adds them to `catalog`. If this fails, the
    /// catalog must not be saved.
    fn add_to(
        &self,
        catalog: &mut Catalog,
        draft: &mut Draft<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<(), Reply> {
        if catalog.code(&self.name).is_some() {
            return Err(self.already_exists_error());
        }
        let sha = sha_of(draft, self.code);
        let sha = str::from_utf8(&sha).expect("a hexadecimal digest is valid UTF-8");
        let source = source_of(self.code);
        let script = Script { sha, source, purpose: Purpose::Register, keys: &[], arguments: &[] };
        let registered = match interpreter.run(script, &mut |_, _| Ok(Reply::Nil)) {
            Ok(Reply::Array(registered)) if !registered.is_empty() => registered,
            // An abort can be returned as a plain error, because the transaction separately asks
            // the interpreter whether a limit was exceeded.
            Ok(error @ Reply::Error(_)) | Err(Aborted(error)) => return Err(error),
            Ok(_) => return Err(Reply::static_error("ERR No functions registered")),
        };
        let mut functions = Vec::new();
        let mut names = BTreeSet::new();
        for (index, registration) in registered.iter().enumerate() {
            let (name, description, flags) = parse_registration(registration).ok_or(
                Reply::static_error("ERR Error registering functions: ERR unknown flag given"),
            )?;
            check_name("Function", name)?;
            if !names.insert(name.to_ascii_lowercase()) {
                return Err(Reply::static_error("ERR Function already exists in the library"));
            }
            functions.push(Function { name, library: &self.name, sha, index, flags, description });
        }
        catalog.insert(draft, (&self.name, self.code), &functions)
    }
}

/// A function's name, description and flags.
type Registration<'a> = (&'a [u8], Option<&'a [u8]>, ScriptFlags);

/// Parses one function's registration, as described in [`Purpose::Register`]. The interpreter has
/// validated everything except the flags.
fn parse_registration(registration: &Reply) -> Option<Registration<'_>> {
    fn text(reply: &Reply) -> Option<&[u8]> {
        if let Reply::Bulk(text) = reply { Some(text) } else { None }
    }
    let Reply::Array(parts) = registration else { return None };
    let [name, description, Reply::Array(flags)] = &parts[..] else { return None };
    let add = |flags: ScriptFlags, flag| flags.with(&text(flag)?.to_ascii_lowercase());
    Some((text(name)?, text(description), flags.iter().try_fold(ScriptFlags::default(), add)?))
}

/// Removes the quotes from an argument that ends in a quoted part. Returns `None` if the closing
/// quote is missing.
fn unquoted(arg: &[u8]) -> Option<Vec<u8>> {
    match arg.iter().position(|byte| b"\"'".contains(byte)) {
        Some(at) => Some([&arg[..at], arg[at + 1..].strip_suffix(&arg[at..=at])?].concat()),
        None => Some(arg.to_vec()),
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
