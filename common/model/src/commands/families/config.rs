//! `CONFIG`: the settings of the cluster under Redis's names.

use bytes::Bytes;

use crate::commands::arguments::is;
use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::glob;
use crate::commands::keys::NO_KEY;
use crate::commands::spec::{FORMAT_3, NO_SCRIPT, Spec};
use crate::operation::DATABASES;

pub(crate) const COMMANDS: &[Spec] = &[Spec::family("config", CONFIG).with(FORMAT_3)];

const CONFIG: &[Spec] =
    &[Spec::read("config|get", -3, NO_KEY, config_get).with(NO_SCRIPT | FORMAT_3)];

/// Collecting the values takes about as long as copying this many bytes.
const WORK_BYTES: usize = 32 * 1024;

fn config_get(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    draft.charge(WORK_BYTES);
    let facts = draft.facts();
    let mut left = vec![
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("cluster-enabled", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxmemory", facts.memory_limit_bytes.to_string()),
        ("maxmemory-policy", facts.policy.redis_name().to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", draft.max_value_bytes().to_string()),
        ("save", String::new()),
    ];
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
