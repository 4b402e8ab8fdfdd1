//! Interprets the settings that releases before format 8 have recorded, so that their nodes start
//! as they did before the upgrade.

use config::options::{DIRECTIVES_FILE, KEEP_TLS_ONLY, PLAIN_PORT, TLS_CLIENT_CA, UNIX_PLAIN};
use config::{Config, Origin};
use serde_json::{Map, Value, json};

use super::DataDir;
use crate::output::{CommandResult, complain};

/// For each option of format 0: its field, its current name, its unit, and its default in that
/// format.
const FORMAT0_OPTIONS: [(&str, &str, &str, &str); 9] = [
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

/// Converts the contents of a `settings.json` of any release to the current form.
pub(super) fn convert_settings(settings: &mut Value) {
    convert_format0(settings);
    migrate_memory_limit(settings);
}

/// Converts settings of format 0, and leaves others unchanged. That format has a field for every
/// option, so an option is treated as given unless it has its default value.
fn convert_format0(settings: &mut Value) {
    let Some(fields) = settings.as_object_mut() else { return };
    if fields.contains_key("options") || !fields.contains_key("max_item_bytes") {
        return;
    }
    let mut options = Map::new();
    for (field, name, unit, default) in FORMAT0_OPTIONS {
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

/// Appends the unit `m` to a recorded memory limit that this release would reject. Earlier releases
/// read every plain number as MiB. This release rejects a large plain number, because the user
/// probably meant bytes. With the unit, the node can still start with the limit that it had.
fn migrate_memory_limit(settings: &mut Value) {
    if let Some(Value::String(limit)) = settings.pointer_mut("/options/memory_limit")
        && limit.parse::<u32>().is_ok()
        && base::input::memory_limit(limit).is_err()
    {
        limit.push('m');
    }
}

/// Keeps the plaintext port and Unix socket closed after an upgrade from release 0.5, which served
/// only `tls-port`. Where clients need certificates, an upgrade must not open a way around them.
/// Returns whether they stay closed.
pub(crate) fn close_plain_listeners(
    options: &mut Config,
    data_dir: &DataDir,
) -> CommandResult<bool> {
    let was_closed = data_dir.load_balancers()?.first().is_some_and(|(_, lb)| {
        let had_certificates = lb.options.given(TLS_CLIENT_CA).flatten().is_some();
        // Detect release 0.5 by its options: later releases give a directives file to every node
        // that replaces a Redis.
        let is_old = lb.options.given(DIRECTIVES_FILE).is_none()
            && lb.options.given(PLAIN_PORT).is_none()
            && lb.options.given(UNIX_PLAIN).is_none();
        lb.options.given(KEEP_TLS_ONLY).unwrap_or(had_certificates && is_old)
    });

    // The listeners stay closed until the user gives `--plain-port` or turns off client
    // certificates. Record the decision for later starts.
    let is_asked = options.origin(PLAIN_PORT).is_some_and(|it| it != Origin::Redis);
    let stays_closed = was_closed && !is_asked && options.given(TLS_CLIENT_CA) != Some(None);
    if was_closed {
        options.set(KEEP_TLS_ONLY, stays_closed);
    }
    if stays_closed && options.origin(UNIX_PLAIN) == Some(Origin::Redis) {
        options.unset(UNIX_PLAIN);
        complain!(
            "store: the Unix socket still needs TLS, as before the upgrade: use \
             --unix-plain to serve it without TLS"
        );
    }
    if let Some(port) = options.get(PLAIN_PORT).filter(|_| stays_closed).map(|it| it.value) {
        options.unset(PLAIN_PORT);
        complain!(
            "store: port {port} stays closed, because clients have needed certificates so far: \
             --plain-port {port} opens it"
        );
    }
    Ok(stays_closed)
}
