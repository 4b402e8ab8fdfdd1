//! The `settings.json` of format 0. It has a field for each option, whether it was typed or not.

use serde_json::{Map, Value, json};

/// Each option: its field, its name today, its unit, and its default in format 0.
const OPTIONS: [(&str, &str, &str, &str); 9] = [
    ("dead_after_ms", "dead_after", "ms", "30000ms"),
    ("heartbeat_ms", "heartbeat", "ms", "50ms"),
    ("election_timeout", "election_timeout", "", "200ms..400ms"),
    ("max_item_bytes", "max_item_size", "", "1048576"),
    ("checkpoint_after_bytes", "checkpoint_after", "", "67108864"),
    ("keep_log", "keep_log", "", "false"),
    ("memory_limit_mib", "memory_limit", "", "0"),
    ("expect", "expect", "", "2"),
    ("policy", "policy", "", "leader"),
];

/// Gives settings of format 0 today's form: an option counts as typed unless it has its default.
/// Other settings stay as they are.
pub(super) fn convert(settings: &mut Value) {
    let Some(fields) = settings.as_object_mut() else { return };
    if fields.contains_key("options") || !fields.contains_key("max_item_bytes") {
        return;
    }
    let mut options = Map::new();
    for (field, name, unit, default) in OPTIONS {
        let typed = match fields.remove(field) {
            None => continue,
            Some(Value::String(word)) => word,
            Some(range @ Value::Object(_)) => {
                format!("{}ms..{}ms", range["low_ms"], range["high_ms"])
            }
            Some(value) => format!("{value}{unit}"),
        };
        if typed != default {
            options.insert(name.to_owned(), typed.into());
        }
    }
    fields.insert("options".to_owned(), options.into());
    fields.insert("removed".to_owned(), json!(false));
}
