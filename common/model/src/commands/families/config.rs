//! `CONFIG`: the settings of the cluster under Redis's names.
//!
//! Whoever may run `FLUSHALL` may change three of them, unless an operator has chosen their values.
//! Any parameter may be set to the value that it has.

use bytes::Bytes;

use super::info::reset_stats;
use crate::commands::arguments::is;
use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::errors::{SYNTAX_ERROR, quoting};
use crate::commands::glob;
use crate::commands::spec::{ANY_KEY, FORMAT_3, FULL_RIGHTS, NO_KEY, NO_SCRIPT, Spec, Verb, since};
use crate::limits::MAX_SLOW_REQUESTS;
use crate::operation::DATABASES;
use crate::settings::{
    EVICT, EvictionPolicy, KeyspaceEvents, MEMORY_LIMIT, NOTIFY_KEYSPACE_EVENTS, default_of,
};

pub(crate) const COMMANDS: &[Spec] = &[Spec::family("config", CONFIG).with(FORMAT_3)];

const CONFIG: &[Spec] = &[
    Spec::read("config|get", -3, NO_KEY, config_get).with(NO_SCRIPT | FORMAT_3),
    Spec::write("config|set", -4, NO_KEY, config_set).with(NO_SCRIPT | FULL_RIGHTS),
    // Each change is durable already.
    Spec::read("config|rewrite", 2, NO_KEY, |_, _| Ok(Reply::OK)).with(NO_SCRIPT),
    Spec::read("config|resetstat", 2, NO_KEY, reset_stats)
        .with(ANY_KEY | NO_SCRIPT | FULL_RIGHTS | since(5))
        .by(Verb::ResetStats),
];

/// Collecting the values takes about as long as copying this many bytes.
const WORK_BYTES: usize = 32 * 1024;

/// No valid value is longer.
const MAX_VALUE_BYTES: usize = 256;

/// The names and values of all parameters.
fn parameters(draft: &Draft<'_>) -> Vec<(&'static str, String)> {
    // The facts follow a setting only after its entry is applied.
    let facts = draft.facts();
    let setting = |name| draft.setting(name).map(|entry| entry.value.clone());
    let policy = setting(EVICT).and_then(|it| it.parse().ok()).unwrap_or(facts.policy);
    let mut all = vec![
        ("appendfsync", "always".to_owned()),
        ("appendonly", if facts.saves.is_memory_only() { "no" } else { "yes" }.to_owned()),
        ("cluster-enabled", if draft.is_cluster_enabled() { "yes" } else { "no" }.to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxmemory", setting(MEMORY_LIMIT).unwrap_or(facts.memory_limit_bytes.to_string())),
        ("maxmemory-policy", policy.redis_name().to_owned()),
        (NOTIFY_KEYSPACE_EVENTS, setting(NOTIFY_KEYSPACE_EVENTS).unwrap_or_default()),
        ("proto-max-bulk-len", draft.max_string_bytes().to_string()),
        ("save", String::new()),
        ("slowlog-max-len", MAX_SLOW_REQUESTS.to_string()),
    ];
    if let Some(dump) = &*facts.saves.dump() {
        all.extend([("dbfilename", dump.name.clone()), ("dir", dump.dir.clone())]);
    }
    all
}

fn config_get(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    draft.charge(WORK_BYTES);
    let mut left = parameters(draft);
    let mut found = Vec::new();
    for word in &words[2..] {
        glob::check(word)?;
        let (pattern, mut work_bytes) = (word.to_ascii_lowercase(), word.len());
        let is_wanted = |(name, _): &mut (&str, String)| {
            glob::matches_counting(&pattern, name.as_bytes(), &mut work_bytes)
        };
        for (name, value) in left.extract_if(.., is_wanted) {
            // A name that is no pattern returns as the client has written it.
            let name = if is(word, name) { Reply::Bulk(word.clone()) } else { Reply::bulk(name) };
            found.push((name, Reply::Bulk(value.into())));
        }
        draft.charge(work_bytes);
        draft.spend(0)?;
    }
    Ok(Reply::Map(found))
}

fn config_set(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const UNKNOWN: &str = "ERR Unknown option or number of arguments for CONFIG SET - '";
    draft.charge(WORK_BYTES);
    let (pairs, []) = words[2..].as_chunks() else { return Err(SYNTAX_ERROR) };
    let parameters = parameters(draft);
    let mut changes = Vec::new();
    for (place, [word, value]) in pairs.iter().enumerate() {
        let known = parameters.iter().find(|(name, _)| is(word, name));
        let (name, old) = known.ok_or_else(|| quoting(UNKNOWN, word, "'"))?;
        let change = if pairs[..place].iter().any(|[earlier, _]| is(earlier, name)) {
            Err("duplicate parameter".to_owned())
        } else if value.len() > MAX_VALUE_BYTES {
            Err("the value is too long".to_owned())
        } else {
            change(draft, name, old, &String::from_utf8_lossy(value))
        };
        changes.extend(change.map_err(|why| {
            Reply::error(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
            ))
        })?);
    }
    changes.iter().for_each(|(setting, value)| draft.configure(setting, value));
    Ok(Reply::OK)
}

/// The setting that must change, with its value, for a parameter to go from `old` to `new`.
fn change(
    draft: &Draft<'_>,
    name: &str,
    old: &str,
    new: &str,
) -> Result<Option<(&'static str, String)>, String> {
    type Read = fn(&str) -> Result<String, &'static str>;
    let (setting, read): (_, Read) = match name {
        "maxmemory" => (MEMORY_LIMIT, |text| Ok(memory_limit(text)?.to_string())),
        "maxmemory-policy" => (EVICT, |text| Ok(text.parse::<EvictionPolicy>()?.to_string())),
        NOTIFY_KEYSPACE_EVENTS => {
            (NOTIFY_KEYSPACE_EVENTS, |text| Ok(text.parse::<KeyspaceEvents>()?.to_string()))
        }
        _ if old.eq_ignore_ascii_case(new) => return Ok(None),
        _ => return Err(format!("can't set immutable config: it is '{old}' in this store")),
    };
    let new = read(new)?;
    let was = |value: &str| read(old).is_ok_and(|old| old == value);
    // Without an entry, any value but the default is an option of this server.
    let is_free =
        draft.setting(setting).map_or(was(default_of(setting)), |it| it.source.is_client());
    match is_free {
        _ if was(&new) => Ok(None),
        true => Ok(Some((setting, new))),
        false => {
            Err(format!("an operator has chosen '{old}': change {setting} with `store config`"))
        }
    }
}

/// Reads bytes in Redis's units: `1k` is 1000, and `1kb` is 1024.
fn memory_limit(text: &str) -> Result<u64, &'static str> {
    const INVALID: &str = "argument must be a memory value";
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_bytes = match &*unit.to_ascii_lowercase() {
        "" | "b" => 1,
        "k" => 1000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return Err(INVALID),
    };
    let bytes = digits.parse().ok().and_then(|count: i64| count.checked_mul(unit_bytes));
    match bytes.ok_or(INVALID)? {
        bytes if bytes == 0 || bytes >= 1 << 20 => Ok(bytes.unsigned_abs()),
        _ => Err("write at least 1mb, or 0 for no limit"),
    }
}
