//! The audit log, which has one line for each administrative action. Lines with the target `audit`
//! are logged regardless of the log level.
//!
//! ```text
//! INFO audit: removesrv srv-3 who=alice@host-1 from=10.0.0.7:51034
//! ```

use std::fmt::Display;

/// The tracing target of audit lines.
pub const TARGET: &str = "audit";

/// Logs an administrative request to this process. `who` is the identity that the command claims,
/// and `from` is the address that the request came from.
pub fn record(who: &str, from: impl Display, act: &str) {
    let act = act.replace(char::is_control, " ");
    tracing::info!(target: TARGET, who = who.escape_debug().to_string(), %from, "{act}");
}

/// Returns this process's user and host, such as `alice@host-1`. Under `sudo`, this is the invoking
/// user.
#[must_use]
pub fn current_user_and_host() -> String {
    let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
    let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(variable);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| "unknown".to_owned());
    format!("{}@{}", or_unknown(user), or_unknown(host).trim())
}
