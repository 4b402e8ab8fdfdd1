//! The audit log: a line for each act of an administrator. The target `audit` stays in the log
//! whatever its level is.
//!
//! ```text
//! INFO audit: removesrv srv-3 who=alice@host-1 from=10.0.0.7:51034
//! ```

use std::fmt::Display;

/// The target of the lines.
pub const TARGET: &str = "audit";

/// Notes what somebody wants from this process. `who` is what a command says of itself, `from` is
/// the address that it was seen at.
pub fn note(who: &str, from: impl Display, act: &str) {
    let act = act.replace(char::is_control, " ");
    tracing::info!(target: TARGET, who = who.escape_debug().to_string(), %from, "{act}");
}

/// The user of this process and its host, `alice@host-1`. Behind `sudo`, that is who typed it.
#[must_use]
pub fn who() -> String {
    let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
    let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(variable);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| "unknown".to_owned());
    format!("{}@{}", or_unknown(user), or_unknown(host).trim())
}
