//! Commands that load and run scripts. The [`Interpreter`] implements the language, and this module
//! decides which commands a script may call.
//!
//! A loaded script is stored as a string in [`SCRIPTS_DB`] under its SHA-1. It is therefore
//! replicated, and `EVALSHA` still finds it after a failover. A script stored only by `EVAL` has
//! the flags [`CACHED_SCRIPT`], and the leader evicts it to make space for newer ones. Scripts do
//! not count toward the memory limit.
//!
//! The memory limit is checked after a script has run, against its effects. If the limit rejects
//! them, the leader runs the script again with `Draft::was_out_of_memory` set. In that run, a
//! script that declares flags without `allow-oom` fails at once. In a script without flags, a call
//! that needs memory fails with `OOM`, which the script may catch. A script is *admitted*, and
//! exempt from these failures, if it has declared `allow-oom` or has already written.

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::commands::arguments::{is_flush_mode, number};
use crate::commands::category;
use crate::commands::draft::{
    Aborted, BYTES_PER_ITEM, CommandResult, Draft, Interpreter, Item, OUT_OF_MEMORY, Purpose,
    Reply, Scope, Script, SlotPolicy,
};
use crate::commands::errors::{NO_PERMISSION, error_quoting};
use crate::commands::spec::{
    ANY_KEY, Access, CommandFn, FULL_PERMISSIONS, KeySpec, NO_KEY, NO_SCRIPT, PUBLISHES, READ_ONLY,
    Spec, Verb, WRITES_IN_REDIS,
};
use crate::item::{CACHED_SCRIPT, ItemType, SCRIPTS_DB};
use crate::limits::MAX_SCRIPTS_BYTES;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::script("eval", -3, &[KeySpec::Counted(2)], eval).acl(category::SCRIPTING),
    Spec::script("evalsha", -3, &[KeySpec::Counted(2)], evalsha).acl(category::SCRIPTING),
    Spec::script("eval_ro", -3, &[KeySpec::Counted(2)], eval_ro)
        .with(READ_ONLY)
        .acl(category::SCRIPTING),
    Spec::script("evalsha_ro", -3, &[KeySpec::Counted(2)], evalsha_ro)
        .with(READ_ONLY)
        .acl(category::SCRIPTING),
    Spec::family("script", SCRIPT),
];

const SCRIPT: &[Spec] = &[
    Spec::script("script|load", 3, NO_KEY, load).acl(category::SCRIPTING),
    Spec::read("script|exists", -3, NO_KEY, exists)
        .with(NO_SCRIPT | ANY_KEY)
        .acl(category::SCRIPTING),
    Spec::write("script|flush", -2, NO_KEY, flush)
        .with(NO_SCRIPT | FULL_PERMISSIONS)
        .acl(category::SCRIPTING),
    Spec::connection("script|help", 2, NO_KEY, Verb::Node).acl(category::SCRIPTING),
    Spec::read("script|kill", 2, NO_KEY, kill)
        .with(NO_SCRIPT | FULL_PERMISSIONS)
        .acl(category::SCRIPTING),
    Spec::read("script|show", 3, NO_KEY, show)
        .with(NO_SCRIPT | ANY_KEY | FULL_PERMISSIONS)
        .acl(category::SCRIPTING),
];

/// The pseudo-command that the sandbox calls with the arguments of `redis.acl_check_cmd`.
const ACL_CHECK_COMMAND: &[u8] = b"acl.check";

const SHA_DIGITS: usize = 40;

const NOT_LOADED: Reply = Reply::static_error("NOSCRIPT No matching script. Please use EVAL.");

const NOT_FOR_SCRIPTS: Reply =
    Reply::static_error("ERR This Redis command is not allowed from script");

/// The result of a command that uses the interpreter.
pub(super) type ScriptResult = Result<Reply, Aborted>;

/// How a command identifies its script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScriptRef {
    ByText,
    BySha,
}

/// Implements `SCRIPT KILL` and `FUNCTION KILL`. A script has no effect until it finishes, so it
/// can be killed even after it has written.
pub(super) fn kill(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if draft.scope().is_read_only {
        return Err(NO_PERMISSION);
    }
    let script = draft.facts().running_script;
    let script = script.ok_or(Reply::static_error("NOTBUSY No scripts in execution right now."))?;
    let family = args[0].to_ascii_uppercase();
    script.trigger(error_quoting("ERR Script killed by user with ", &family, " KILL..."));
    Ok(Reply::OK)
}

fn eval(draft: &mut Draft<'_>, interpreter: &mut dyn Interpreter, args: &[Bytes]) -> ScriptResult {
    run(draft, interpreter, args, ScriptRef::ByText, Access::Write)
}

fn eval_ro(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> ScriptResult {
    run(draft, interpreter, args, ScriptRef::ByText, Access::Read)
}

fn evalsha(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> ScriptResult {
    run(draft, interpreter, args, ScriptRef::BySha, Access::Write)
}

fn evalsha_ro(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
) -> ScriptResult {
    run(draft, interpreter, args, ScriptRef::BySha, Access::Read)
}

fn run(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
    named: ScriptRef,
    access: Access,
) -> ScriptResult {
    let (loaded, key_count) = match prepare(draft, interpreter, args, named) {
        Ok(prepared) => prepared,
        Err(error) => return Ok(error),
    };
    let (keys, arguments) = args[3..].split_at(key_count);
    let purpose = Purpose::Eval;
    let script = Script { sha: loaded.sha(), source: &loaded.source, purpose, keys, arguments };
    run_with_flags(draft, interpreter, script, loaded.flags, access)
}

/// Runs a script or function. `access` is `Access::Read` for the `_RO` variants of the commands.
pub(super) fn run_with_flags(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    script: Script<'_>,
    flags: Option<ScriptFlags>,
    access: Access,
) -> ScriptResult {
    let declared_access = flags.map(ScriptFlags::access);
    if (access, declared_access) == (Access::Read, Some(Access::Write)) {
        let text = "ERR Can not execute a script with write flag using *_ro command.";
        return Ok(Reply::static_error(text));
    }
    if flags.is_some_and(ScriptFlags::forbids_shards) && draft.is_spread() {
        let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
        return Ok(Reply::static_error(text));
    }
    let slot_policy = match flags.is_none_or(ScriptFlags::allows_cross_slot_keys) {
        true => SlotPolicy::AnyOwned,
        false => SlotPolicy::Declared,
    };
    let may_write = access == Access::Write && declared_access != Some(Access::Read);
    let selected = draft.db();
    let is_resp3 = draft.is_resp3;

    // A script that declares flags without `allow-oom` is subject to the memory limit from the
    // start. For a script without flags, the first write decides (see `call`).
    let mut is_admitted = flags.is_some_and(ScriptFlags::allows_oom);
    draft.needs_memory |= flags.is_some() && !is_admitted;
    if draft.was_out_of_memory && draft.needs_memory {
        return Ok(OUT_OF_MEMORY);
    }
    draft.begin_script()?;
    draft.is_in_script = true;
    let result = interpreter.run(script, &mut |args, is_resp3| {
        draft.is_resp3 = is_resp3;
        if draft.is_shard() {
            check_routing(draft, args, slot_policy)?;
        }
        let reply = call(draft, args, may_write, &mut is_admitted).unwrap_or_else(|error| error);
        // Charge for the interpreter copying the arguments and the reply.
        let copied = args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>();
        draft.charge(BYTES_PER_ITEM + copied + reply.bytes());
        draft.check_limits()?;
        if reply.is_limit_error() { Err(Aborted(reply)) } else { Ok(reply) }
    });

    // A script's `SELECT` and protocol version do not outlive the script.
    draft.select(selected);
    draft.is_resp3 = is_resp3;
    draft.is_in_script = false;

    // If the script did not catch the `OOM` error, have `Transaction::run_after_oom` reject the
    // entire transaction.
    draft.needs_memory |= draft.was_out_of_memory
        && matches!(&result, Ok(Reply::Error(text)) if text.starts_with(b"OOM "));
    result
}

/// Checks that this shard holds the keys of a command that a script calls. A failure cancels the
/// whole transaction, and the script cannot catch it.
#[inline(never)]
fn check_routing(draft: &mut Draft<'_>, args: &[Bytes], policy: SlotPolicy) -> Result<(), Aborted> {
    let spec = resolve_command(draft.scope(), args).filter(|it| it.accepts_arg_count(args.len()));
    spec.map_or(Ok(()), |spec| draft.claim_call(spec, args, policy))
}

/// Returns the script of an `EVAL` or `EVALSHA`, and its number of keys.
fn prepare(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
    named: ScriptRef,
) -> Result<(ParsedScript, usize), Reply> {
    if named == ScriptRef::BySha && args[1].len() != SHA_DIGITS {
        return Err(NOT_LOADED);
    }
    let key_count = key_count(number(&args[2])?, args)?;
    if named == ScriptRef::BySha {
        let (sha, script) = find_script(draft, &args[1]).ok_or(NOT_LOADED)?;
        return Ok((ParsedScript::new(sha, script.value)?, key_count));
    }
    // Avoid computing the SHA-1 of a script that was seen before. A hint may be wrong, so compare
    // the stored text.
    if let Some(sha) = interpreter.sha_hints().and_then(|hints| hints.get(&args[1]))
        && let Some(script) = stored_script(draft, sha)
        && script.value == args[1]
    {
        draft.charge(args[1].len());
        return Ok((ParsedScript::new(sha.clone(), script.value)?, key_count));
    }
    let loaded = ParsedScript::new(sha_of(draft, &args[1]), args[1].clone())?;
    if let Some(hints) = interpreter.sha_hints() {
        hints.insert(&args[1], loaded.sha.clone());
    }
    if stored_script(draft, &loaded.sha).is_none() {
        interpreter.compile(loaded.sha(), &loaded.source)?;
        // The leader evicts cached scripts to limit their size, so this bound is reached only while
        // eviction lags behind. The script runs even if it is not stored.
        if draft.size(SCRIPTS_DB).bytes <= 2 * MAX_SCRIPTS_BYTES {
            _ = store(draft, &loaded.sha, &args[1], CACHED_SCRIPT);
        }
    }
    Ok((loaded, key_count))
}

/// Validates `count`, the `numkeys` argument, against the number of arguments that follow it.
pub(super) fn key_count(count: i64, args: &[Bytes]) -> Result<usize, Reply> {
    Err(Reply::static_error(match count {
        ..0 => "ERR Number of keys can't be negative",
        // The first three arguments are the command's name, the script and `numkeys`.
        _ if count <= args.len() as i64 - 3 => return Ok(count as usize),
        _ => "ERR Number of keys can't be greater than number of args",
    }))
}

/// Runs one command on behalf of a script. The script's first write determines whether the memory
/// limit may reject the script: it may if that command needs memory, as `SET` does and `DEL` does
/// not. After that write, `is_admitted` is set and later writes are not checked.
fn call(
    draft: &mut Draft<'_>,
    args: &[Bytes],
    may_write: bool,
    is_admitted: &mut bool,
) -> CommandResult {
    const UNKNOWN: &str = "ERR Unknown Redis command called from script: this store lacks '";
    let slices = || args.iter().map(|arg| &arg[..]);
    let name = slices().next().unwrap_or_default();
    let scope = draft.scope();
    let Some(spec) = resolve_command(scope, args) else {
        return if name == ACL_CHECK_COMMAND {
            acl_check_cmd(scope, &args[1..])
        } else {
            Err(error_quoting(UNKNOWN, name, "'"))
        };
    };

    // If the command was called by a name from `rename-command`, restore its original name.
    let renamed: Vec<Bytes>;
    let args = if scope.rules.is_some() && !name.eq_ignore_ascii_case(spec.base_name().as_bytes()) {
        renamed = [&[spec.base_name().into()], &args[1..]].concat();
        &renamed
    } else {
        args
    };

    // Errors about the arity or about commands that scripts may not call take precedence over a
    // permission error.
    if let Err(denial) = scope.check(spec, slices())
        && spec.accepts_arg_count(args.len())
        && spec.is_allowed_in_scripts()
    {
        return Err(scope.refusal_in_script(&denial));
    }
    Err(Reply::static_error(match spec.rule {
        _ if !spec.accepts_arg_count(args.len()) => {
            "ERR Wrong number of args calling Redis command from script"
        }
        // Redis has many more `CLUSTER` subcommands than this store, and scripts could not call any
        // of them here, so report them as not allowed instead of unknown.
        CommandFn::Family(_) if args.len() > 1 && spec.base_name() != "cluster" => {
            return Err(error_quoting(UNKNOWN, &args[..2].join(&b' '), "'"));
        }
        CommandFn::Family(_) | CommandFn::Script(_) | CommandFn::Connection => {
            return Err(NOT_FOR_SCRIPTS);
        }
        CommandFn::Plain(_) if !spec.is_allowed_in_scripts() => return Err(NOT_FOR_SCRIPTS),
        CommandFn::Plain(_)
            if (spec.access == Access::Write || spec.has_flag(WRITES_IN_REDIS)) && !may_write =>
        {
            "ERR Write commands are not allowed from read-only scripts."
        }
        CommandFn::Plain(_) if draft.was_out_of_memory && spec.needs_memory() && !*is_admitted => {
            return Err(OUT_OF_MEMORY);
        }
        CommandFn::Plain(rule) => {
            draft.needs_memory |= spec.needs_memory() && !*is_admitted;
            *is_admitted |= spec.access == Access::Write && !spec.has_flag(PUBLISHES);
            let result = spec.run(rule, draft, args);
            draft.record_script_call(args);
            return result;
        }
    }))
}

/// Looks up the command that a script calls, resolving renames and excluding internal commands.
#[inline]
fn resolve_command(scope: &Scope, args: &[Bytes]) -> Option<&'static Spec> {
    let (name, rest) = args.split_first()?;
    let args = [scope.resolve(name)?].into_iter().chain(rest.iter().map(|arg| &arg[..]));
    Spec::of(args).filter(|spec| !spec.is_internal())
}

/// Implements `redis.acl_check_cmd`.
#[cold]
fn acl_check_cmd(scope: &Scope, args: &[Bytes]) -> CommandResult {
    let spec = resolve_command(scope, args)
        .ok_or(Reply::static_error("ERR Invalid command passed to redis.acl_check_cmd()"))?;
    Ok(Reply::count(scope.check(spec, args.iter().map(|arg| &arg[..])).is_ok()))
}

fn load(draft: &mut Draft<'_>, interpreter: &mut dyn Interpreter, args: &[Bytes]) -> ScriptResult {
    Ok(load_text(draft, interpreter, &args[2]).unwrap_or_else(|error| error))
}

/// Implements `SCRIPT LOAD`. A script that `EVAL` has only cached is stored again without
/// [`CACHED_SCRIPT`], so that it is no longer evicted.
fn load_text(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    text: &Bytes,
) -> CommandResult {
    let loaded = ParsedScript::new(sha_of(draft, text), text.clone())?;
    if stored_script(draft, &loaded.sha).is_none_or(|script| script.flags == CACHED_SCRIPT) {
        interpreter.compile(loaded.sha(), &loaded.source)?;
        if !has_capacity(draft, text) {
            return Err(Reply::error(format!(
                "STORELIMIT the loaded scripts would take more than {} MiB: remove them with SCRIPT FLUSH",
                script_capacity_bytes(draft) >> 20
            )));
        }
        store(draft, &loaded.sha, text, 0)?;
    }
    Ok(Reply::Bulk(loaded.sha))
}

fn exists(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let found = args[2..].iter().map(|sha| Reply::count(find_script(draft, sha).is_some()));
    Ok(Reply::Array(found.collect()))
}

fn show(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (_, script) = find_script(draft, &args[2]).ok_or(NOT_LOADED)?;
    draft.bulk(&script.value)
}

fn flush(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if !is_flush_mode(&args[2..]) {
        return Err(Reply::static_error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    draft.flush(SCRIPTS_DB);
    Ok(Reply::OK)
}

/// The flags that a script or function declares, with one bit per entry of `NAMES`. These bits are
/// stored with each function.
#[derive(Clone, Copy, Default)]
pub(super) struct ScriptFlags(pub(super) u8);

impl ScriptFlags {
    /// The names of the flags, starting with the lowest bit. `allow-stale` has no effect, because
    /// this store never runs a script on stale data.
    const NAMES: [&str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Adds the flag `name`. Returns `None` if there is no such flag.
    pub(super) fn with(self, name: &[u8]) -> Option<Self> {
        let bit = Self::NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(ScriptFlags(self.0 | 1 << bit))
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'static str> {
        (0..Self::NAMES.len()).filter(move |bit| self.0 & 1 << bit != 0).map(|bit| Self::NAMES[bit])
    }

    fn access(self) -> Access {
        if self.0 & 1 == 0 { Access::Write } else { Access::Read }
    }

    fn allows_oom(self) -> bool {
        self.0 & 2 != 0
    }

    fn forbids_shards(self) -> bool {
        self.0 & 8 != 0
    }

    fn allows_cross_slot_keys(self) -> bool {
        self.0 & 16 != 0
    }
}

/// A script whose shebang line, if any, has been parsed.
struct ParsedScript {
    /// The lowercase SHA-1 of the script's entire text.
    sha: Bytes,
    /// The text without the `#!` line. The line break is kept so that errors report the correct
    /// line numbers.
    source: Bytes,
    /// The declared flags, or `None` if the script has no `#!` line.
    flags: Option<ScriptFlags>,
}

impl ParsedScript {
    fn new(sha: Bytes, text: Bytes) -> Result<ParsedScript, Reply> {
        /// The maximum length of the `#!` line, which is parsed on every run.
        const MAX_LINE_BYTES: usize = 512;
        if !text.starts_with(b"#!") {
            return Ok(ParsedScript { sha, source: text, flags: None });
        }
        let end = text.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n');
        let end = end.ok_or(Reply::static_error("ERR Invalid script shebang"))?;
        let mut parts = text[..end].split(u8::is_ascii_whitespace).filter(|part| !part.is_empty());
        if let Some(engine) = parts.next().filter(|engine| *engine != b"#!lua") {
            return Err(error_quoting("ERR Unexpected engine in script shebang: ", engine, ""));
        }
        let mut declared = ScriptFlags::default();
        for part in parts {
            let unknown = || error_quoting("ERR Unknown lua shebang option: ", part, "");
            let flags = part.strip_prefix(b"flags=").ok_or_else(unknown)?;
            for flag in flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty()) {
                let unexpected =
                    || error_quoting("ERR Unexpected flag in script shebang: ", flag, "");
                declared = declared.with(flag).ok_or_else(unexpected)?;
            }
        }
        Ok(ParsedScript { sha, source: text.slice(end..), flags: Some(declared) })
    }

    fn sha(&self) -> &str {
        str::from_utf8(&self.sha).expect("a hexadecimal digest is valid UTF-8")
    }
}

/// Returns the SHA-1 of `text` in lowercase hexadecimal, and charges for computing it.
pub(super) fn sha_of(draft: &mut Draft<'_>, text: &[u8]) -> Bytes {
    // The budget counts bytes copied, and hashing is estimated to be eight times slower.
    draft.charge(8 * text.len());
    script_sha(text)
}

/// Returns the SHA-1 of `text` in lowercase hexadecimal.
pub fn script_sha(text: &[u8]) -> Bytes {
    let sha = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    let nibbles = sha.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles.map(|nibble| b"0123456789abcdef"[usize::from(nibble)]).collect()
}

/// Looks up a script by its SHA-1, ignoring case. Returns the lowercase SHA-1 and the stored item.
fn find_script(draft: &mut Draft<'_>, sha: &Bytes) -> Option<(Bytes, Item)> {
    if sha.len() != SHA_DIGITS || !sha.is_ascii() {
        return None;
    }
    // Unlike `any`, this loop has no early exit, so the compiler vectorizes it.
    let has_upper_case = sha.iter().fold(false, |found, byte| found | byte.is_ascii_uppercase());
    let sha = if has_upper_case { sha.to_ascii_lowercase().into() } else { sha.clone() };
    stored_script(draft, &sha).map(|script| (sha, script))
}

/// Looks up a script by its lowercase SHA-1.
fn stored_script(draft: &mut Draft<'_>, sha: &Bytes) -> Option<Item> {
    let selected = draft.select(SCRIPTS_DB);
    let script = draft.get(sha);
    draft.select(selected);
    script
}

fn store(draft: &mut Draft<'_>, sha: &Bytes, text: &Bytes, flags: u32) -> Result<(), Reply> {
    let selected = draft.select(SCRIPTS_DB);
    let result = draft.put(sha, Item { flags, ..Item::new(ItemType::String, text.clone()) });
    draft.select(selected);
    result
}

/// Returns the limit on the total size of all loaded scripts that applies when this client loads
/// one. Users who are read-only or limited to a key prefix get a lower limit, so that they cannot
/// use up the space of more privileged users.
fn script_capacity_bytes(draft: &Draft<'_>) -> u64 {
    match draft.scope() {
        scope if scope.is_read_only => MAX_SCRIPTS_BYTES / 8,
        scope if !scope.prefix.is_empty() => MAX_SCRIPTS_BYTES / 4 * 3,
        _ => MAX_SCRIPTS_BYTES,
    }
}

/// Returns whether there is space to load `text`. Scripts loaded earlier in the same transaction
/// are not counted yet, but the transaction's own size limit bounds them.
fn has_capacity(draft: &mut Draft<'_>, text: &[u8]) -> bool {
    let loaded = draft.size(SCRIPTS_DB).bytes.saturating_sub(draft.facts().cached_script_bytes);
    loaded + text.len() as u64 <= script_capacity_bytes(draft)
}
