//! `CONFIG`, which exposes the cluster's settings under Redis's parameter names.
//!
//! The server knows only the cluster-wide parameters. The client's node adds the rest to the reply
//! of `CONFIG GET`. Any parameter may be set to its current value.

use bytes::Bytes;

use super::info::reset_stats;
use super::server::NO_AOF;
use super::users;
use crate::commands::acl::{Password, User};
use crate::commands::arguments::is_keyword;
use crate::commands::draft::{CommandResult, Draft, DumpStatus, Reply};
use crate::commands::errors::{SYNTAX_ERROR, error_quoting};
use crate::commands::glob;
use crate::commands::spec::{ADMIN, ANY_KEY, FULL_PERMISSIONS, NO_KEY, NO_SCRIPT, Spec, Verb};
use crate::item::DATABASES;
use crate::limits::MAX_SLOW_REQUESTS;
use crate::settings::directives::{self, Directive, REDACTED};
use crate::settings::{
    BY_CLIENT, DEFAULT_USER, EVICT, EVICT_DATABASES, MEMORY_LIMIT, NOTIFY_KEYSPACE_EVENTS, Source,
    default_of, setting_for,
};

pub(crate) const COMMANDS: &[Spec] = &[Spec::family("config", CONFIG)];

const CONFIG: &[Spec] = &[
    Spec::read("config|get", -3, NO_KEY, config_get)
        .with(NO_SCRIPT | ADMIN)
        .handled_by(Verb::ConfigGet),
    Spec::write("config|set", -4, NO_KEY, config_set)
        .with(NO_SCRIPT | FULL_PERMISSIONS | ADMIN)
        .handled_by(Verb::Configure),
    Spec::connection("config|help", 2, NO_KEY, Verb::Node),
    // The client's node writes the files, so the rule has nothing to do.
    Spec::read("config|rewrite", 2, NO_KEY, |_, _| Ok(Reply::OK))
        .with(NO_SCRIPT | ADMIN)
        .handled_by(Verb::Node),
    Spec::read("config|resetstat", 2, NO_KEY, reset_stats)
        .with(ANY_KEY | NO_SCRIPT | FULL_PERMISSIONS | ADMIN)
        .handled_by(Verb::ResetStats),
];

/// Collecting the values takes about as long as copying this many bytes.
const WORK_BYTES: usize = 256 * 1024;

/// An upper bound on the length of any valid value.
const MAX_VALUE_BYTES: usize = 1000;

/// Returns the names and values of the parameters that this server knows.
fn known_parameters(draft: &Draft<'_>) -> Vec<(&'static str, String)> {
    // Prefer the settings to the facts, which reflect a change only after its entry is applied.
    let facts = draft.facts();
    let setting = |name| draft.setting(name).map(|entry| entry.value.clone());
    let policy = setting(EVICT).and_then(|it| it.parse().ok()).unwrap_or(facts.policy);
    let mut values = vec![
        ("appendfsync", "always".to_owned()),
        ("appendonly", if facts.saves.is_memory_only() { "no" } else { "yes" }.to_owned()),
        ("cluster-enabled", if draft.is_cluster_enabled() { "yes" } else { "no" }.to_owned()),
        ("databases", if draft.checked_db(1).is_ok() { DATABASES } else { 1 }.to_string()),
        (EVICT_DATABASES, setting(EVICT_DATABASES).unwrap_or(facts.evict_databases.to_string())),
        ("maxmemory", setting(MEMORY_LIMIT).unwrap_or(facts.memory_limit_bytes.to_string())),
        ("maxmemory-policy", policy.redis_name().to_owned()),
        (NOTIFY_KEYSPACE_EVENTS, setting(NOTIFY_KEYSPACE_EVENTS).unwrap_or_default()),
        ("proto-max-bulk-len", draft.max_string_bytes().to_string()),
        ("save", String::new()),
        ("slowlog-max-len", MAX_SLOW_REQUESTS.to_string()),
    ];
    if let Some(dump) = &*facts.saves.dump() {
        values.extend([("dbfilename", dump.name.clone()), ("dir", dump.dir.clone())]);
    }
    for directive in directives::parameters().filter(|it| it.is_mutable()) {
        if let Some(value) = draft.settings().parameter(directive.name) {
            values.retain(|(other, _)| *other != directive.name);
            values.extend(directive.names().map(|name| (name, value.to_owned())));
        }
    }
    values
}

fn config_get(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.charge(WORK_BYTES);
    let mut unmatched = known_parameters(draft);
    let mut found = Vec::new();
    for arg in &args[2..] {
        glob::check(arg)?;
        let pattern = arg.to_ascii_lowercase();
        let mut work_bytes = arg.len();
        let is_wanted = |(name, _): &mut (&str, String)| {
            glob::matches_counting(&pattern, name.as_bytes(), &mut work_bytes)
        };
        for (name, value) in unmatched.extract_if(.., is_wanted) {
            // If the argument is a plain name, echo it as the client spelled it.
            let name =
                if is_keyword(arg, name) { Reply::Bulk(arg.clone()) } else { Reply::bulk(name) };
            found.push((name, Reply::Bulk(value.into())));
        }
        draft.charge(work_bytes);
        draft.spend(0)?;
    }
    Ok(Reply::Map(found))
}

fn config_set(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const UNKNOWN: &str = "ERR Unknown option or number of arguments for CONFIG SET - '";
    draft.charge(WORK_BYTES);
    let (pairs, []) = args[2..].as_chunks() else { return Err(SYNTAX_ERROR) };
    let known = known_parameters(draft);
    let mut changes = Vec::new();
    let mut seen = Vec::new();
    let mut password = None;

    // Validate all parameters before writing any setting.
    for [arg, value] in pairs {
        let directive =
            directives::parameter(arg).ok_or_else(|| error_quoting(UNKNOWN, arg, "'"))?;
        let name = directive.name;
        let old = known.iter().find(|it| it.0 == name).map(|it| &*it.1);
        if seen.contains(&name) {
            return Err(config_set_error(name, "duplicate parameter"));
        } else if value.len() > MAX_VALUE_BYTES {
            return Err(config_set_error(name, "the value is too long"));
        } else if name == "requirepass" {
            password = Some(value).filter(|it| *it != REDACTED);
        } else {
            let change = setting_change(draft, directive, old, &String::from_utf8_lossy(value));
            changes.extend(change.map_err(|reason| config_set_error(name, &reason))?);
        }
        seen.push(name);
    }
    // If the `default` user does not exist, an empty password has nothing to disable.
    if let Some(password) = password
        && let Some(mut user) = users::find_user(draft, DEFAULT_USER)
            .or_else(|| (!password.is_empty()).then(User::open))
    {
        user.is_nopass = password.is_empty();
        user.passwords = Vec::from_iter((!user.is_nopass).then(|| Password::of(password)));
        users::store_users(draft, vec![(DEFAULT_USER.to_owned(), Some(user))])?;
    }
    changes.iter().for_each(|(setting, value)| draft.configure(setting, value));
    Ok(Reply::OK)
}

/// Returns the error for a `CONFIG SET` that failed because of the parameter `name`.
pub fn config_set_error(name: &str, reason: &str) -> Reply {
    Reply::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}

/// Returns the setting and value that must be written to change a parameter from `old` to `new`, or
/// `None` if nothing needs to be written.
fn setting_change(
    draft: &Draft<'_>,
    directive: &Directive,
    old: Option<&str>,
    new: &str,
) -> Result<Option<(String, String)>, String> {
    let name = directive.name;

    // Redis's recipe for backups turns automatic rewrites off, and then copies the AOF.
    if (name, new) == ("auto-aof-rewrite-percentage", "0")
        && draft.facts().saves.dump_matches(DumpStatus::needs_aof_guard)
    {
        return Err(NO_AOF.to_owned());
    }

    // A leader of the previous release would evict from all databases.
    if name == EVICT_DATABASES && draft.version() < 9 && old != Some(new) {
        return Err("upgrade all servers first".to_owned());
    }

    // A parameter without an equivalent store setting is saved under its Redis name, prefixed with
    // `BY_CLIENT`.
    let Some((setting, value)) = setting_for(name, new) else {
        let is_fixed = !directive.is_mutable();
        // Skip an unchanged value only if the setting cannot be written anyway. Otherwise write it,
        // because a stored value overrides each node's configuration file, and those files may
        // differ from it.
        if is_fixed && old.is_some_and(|old| old.eq_ignore_ascii_case(new)) {
            return Ok(None);
        }
        if is_fixed {
            return Err(
                "can't set immutable config: change it in redis.conf, and restart".to_owned()
            );
        }
        let asks_for_file = name == "appendonly" && is_keyword(new.as_bytes(), "yes")
            || name == "save" && !new.is_empty();
        if asks_for_file && draft.facts().saves.is_memory_only() {
            return Err("this store writes no file: start it with --appendonly yes, and without \
                        --memory-only"
                .to_owned());
        }
        if asks_for_file && name == "appendonly" {
            draft.facts().saves.turn_aof_on();
        }
        let value =
            directive.updated(draft.settings().parameter(name), &directive.syntax.check(&[new])?);
        let is_new = draft.settings().parameter(name) != Some(&value);
        return Ok(is_new.then(|| (format!("{BY_CLIENT}{name}"), value)));
    };

    // The parameter maps to one of the store's own settings. A client may not override a value that
    // an operator has chosen.
    let value = value?;
    let old = old.unwrap_or_default();
    let old_value_is =
        |value: &str| matches!(setting_for(name, old), Some((_, Ok(old))) if old == value);
    let client_may_change = match draft.setting(setting) {
        // Without an entry, any non-default value must come from this server's options.
        None => old_value_is(default_of(setting)),
        Some(it) if it.source == Source::Options => {
            draft.settings().is_from_file(setting, &it.value)
        }
        Some(it) => it.source.is_client(),
    };
    match client_may_change {
        _ if old_value_is(&value) => Ok(None),
        true => Ok(Some((setting.to_owned(), value))),
        false => {
            Err(format!("an operator has chosen '{old}': change {setting} with `store config`"))
        }
    }
}
