//! Structured logging to standard error, which is `server.log` for a background process.
//!
//! `STORE_LOG` sets the log level, either globally or per crate. An administrator can change it at
//! the HTTP port, and a client with the `verbosity` command. The audit log is always written.

pub mod hosted;
pub mod logfile;
#[cfg(any(test, feature = "otlp"))]
mod spans;
pub mod writer;

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use base::telemetry::{audit, log_levels};
use config::values::LogFormat;
use jiff::Timestamp;
#[cfg(any(test, feature = "otlp"))]
use spans::start as spans;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, reload};
use writer::{LINES, LogLines, append_to, complain};

/// The environment variable that sets the log filter.
const VARIABLE: &str = "STORE_LOG";

/// The name under which `store up --foreground` logs.
pub const FOREGROUND: &str = "up";

/// Log targets, each with an alternative name that a filter may use for it.
const ALIASES: [(&str, &str); 6] = [
    ("store_host", "store"),
    ("store_storage", "store_server"),
    ("store_replica::control", "store_server::control"),
    ("store_replica::requests", "store_server::requests"),
    ("store_tools::backup", "store_server::backup"),
    ("store_tools::inspect", "store_server::inspect"),
];

/// Starts logging for the node `name`. `file` is the file behind standard error, if this process
/// should rotate it.
///
/// # Errors
/// Fails if `STORE_LOG` is invalid.
pub fn start(name: &str, format: LogFormat, file: Option<PathBuf>) -> Result<(), String> {
    let asked = std::env::var(VARIABLE).ok().filter(|asked| !asked.is_empty());
    let levels = asked.unwrap_or_else(|| "info".to_owned());
    let targets = parse_filter(&levels).map_err(|why| format!("{VARIABLE}={why}"))?;
    let (targets, handle) = reload::Layer::new(targets);
    log_levels::on_change(&levels, move |asked| {
        handle.reload(parse_filter(asked)?).map_err(|error| error.to_string())
    });
    let (spans, warnings) = spans(name);
    let lines = LINES.get_or_init(|| LogLines::start(file, format));
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(lines.clone())
        // Otherwise a failed write would be reported to the same broken standard error, which
        // terminates the process.
        .log_internal_errors(false);
    let lines = match format {
        // The foreground process uses no colors, because the lines of hosted nodes also go to
        // files.
        LogFormat::Text => {
            lines.with_ansi(std::io::stderr().is_terminal() && name != FOREGROUND).boxed()
        }
        LogFormat::Json => lines.json().boxed(),
    };
    tracing_subscriber::registry().with(lines).with(targets).with(spans).init();
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Validates `STORE_LOG`, which a node started by this process would inherit.
pub(crate) fn check_levels() -> Result<(), String> {
    let asked = std::env::var(VARIABLE).ok().filter(|asked| !asked.is_empty());
    asked
        .map_or(Ok(()), |it| parse_filter(&it).map(drop).map_err(|why| format!("{VARIABLE}={why}")))
}

/// Without the `otlp` feature, only warns about OpenTelemetry variables. They are not an error,
/// because they may be meant for other programs.
#[cfg(not(any(test, feature = "otlp")))]
fn spans(_: &str) -> (Option<tracing_subscriber::layer::Identity>, Vec<String>) {
    let names = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"].into_iter();
    let set = names.filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    (None, set.map(|name| format!("{name} has no effect: build with `--features otlp`")).collect())
}

/// Appends an audit line to the log file of a stopped node, recording what an administrator did to
/// it.
pub fn audit_admin_action(log: &Path, act: &str) {
    let now = Timestamp::now();
    let target = audit::TARGET;
    let who = audit::current_user_and_host();
    let line = format!("{now}  INFO {target}: {act} who={who:?}\n");
    let written = append_to(log).and_then(|mut file| file.write_all(line.as_bytes()));
    if let Err(error) = written {
        complain(&format!(
            "store: cannot record this action in the audit log in {}: {error}",
            log.display()
        ));
    }
}

/// Parses a log filter such as `info` or `store_server=trace,info`. The audit log is always
/// enabled. The parser of `tracing_subscriber` is not used, because it would take a misspelled
/// level for a crate name and log nothing.
fn parse_filter(asked: &str) -> Result<Targets, String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_alphanumeric() || "_-:".contains(c))
            && !name.contains(['[', '='])
    };
    let add = |targets: Targets, directive: &str| {
        let level = directive.rsplit('=').next().map(str::trim).filter(|it| !it.is_empty());
        let level: LevelFilter = level?.parse().ok()?;
        match directive.rsplit_once('=').map(|(name, _)| name.trim()) {
            None => Some(targets.with_default(level)),
            Some(name) => is_name(name).then(|| targets.with_target(name, level)),
        }
    };
    let targets = asked.split(',').try_fold(Targets::new(), add).ok_or_else(|| {
        format!(
            "{asked} is not understood: choose a level (error, warn, info, debug, trace), or levels \
             for crates, e.g. store_server=trace,info"
        )
    })?;
    let by_alias = Vec::from_iter(
        ALIASES.iter().flat_map(|(target, alias)| levels_by_alias(&targets, target, alias)),
    );
    Ok(targets.with_targets(by_alias).with_target(audit::TARGET, LevelFilter::INFO))
}

/// Translates the parts of `filter` that use the name `alias` into levels for `target` and its
/// modules. For example, `store_server=debug` also enables debug output for `store_storage`.
/// Returns an empty list if the filter names the target itself or its crate, because that entry
/// takes precedence.
fn levels_by_alias(filter: &Targets, target: &str, alias: &str) -> Vec<(String, LevelFilter)> {
    if filter.iter().any(|(name, _)| target.starts_with(name) && !alias.starts_with(name)) {
        return Vec::new();
    }
    let covering = filter.iter().filter(|(name, _)| alias.starts_with(name));
    let whole =
        covering.max_by_key(|(name, _)| name.len()).map(|(_, level)| (target.to_owned(), level));
    let modules = filter.iter().filter_map(|(name, level)| {
        Some((format!("{target}{}", name.strip_prefix(alias)?), level))
    });
    whole.into_iter().chain(modules).collect()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn most_specific_target_wins_and_audit_log_is_always_enabled() {
        let passes =
            |asked: &str, target, level| parse_filter(asked).unwrap().would_enable(target, &level);
        assert!(passes("store_server=trace,warn", "store_server::control", Level::TRACE));
        assert!(!passes("store_server=trace,warn", "store_lb", Level::INFO));
        assert!(!passes("store_lb=debug", "store_server", Level::ERROR));
        assert!(passes("store_server=debug", "store_storage::log_file", Level::DEBUG));
        assert!(!passes("store_storage=warn,store_server=debug", "store_storage", Level::INFO));
        assert!(passes("store_server=debug", "store_replica::control::disk", Level::DEBUG));
        assert!(!passes(
            "store_replica=warn,store_server=debug",
            "store_replica::control",
            Level::INFO
        ));
        for asked in ["off".to_owned(), format!("{}=off", audit::TARGET)] {
            assert!(passes(&asked, audit::TARGET, Level::INFO), "{asked}");
        }
        assert!(parse_filter(&format!("{}[{{who}}]=off", audit::TARGET)).is_err());
    }

    #[test]
    fn filter_rejects_invalid_levels() {
        for good in [
            "info",
            "DEBUG",
            "store_lb=debug",
            "store_server=trace,info",
            "off",
            "store_*=debug,info",
        ] {
            assert!(parse_filter(good).is_ok(), "{good}");
        }
        for bad in ["nonsense", "store_server=loud", "info,,", "=", "store_server=trace,hm"] {
            let why = parse_filter(bad).unwrap_err();
            assert!(why.contains(bad), "{why}");
        }
    }
}
