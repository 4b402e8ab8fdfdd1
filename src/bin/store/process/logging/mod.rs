//! Structured logging to standard error, which is `server.log` for a background process.
//!
//! `STORE_LOG` chooses what is logged: a level, or a level for each crate. An administrator can change
//! it at the HTTP port, a client by `verbosity`. The audit log is always written.

#[cfg(feature = "otlp")]
mod collector;
#[cfg(feature = "otlp")]
mod spans;
pub(crate) mod writer;

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use common::telemetry::{audit, log_levels};
use jiff::Timestamp;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

#[cfg(feature = "otlp")]
use spans::start as spans;
use writer::{LINES, LogFormat, LogLines, append_to, complain};

/// Chooses what is logged.
const VARIABLE: &str = "STORE_LOG";

/// Starts logging for the node `name`. `file` is where standard error goes, if this process is to look
/// after it.
///
/// # Errors
/// `STORE_LOG` says something that cannot be understood.
pub(crate) fn start(name: &str, format: LogFormat, file: Option<PathBuf>) -> Result<(), String> {
    let asked = std::env::var(VARIABLE).ok().filter(|asked| !asked.is_empty());
    let levels = asked.unwrap_or_else(|| "info".to_owned());
    let filter = filter(&levels).map_err(|why| format!("{VARIABLE}={why}"))?;
    let filter = filter.add_directive(audited());
    let (spans, warnings) = spans(name);
    let lines = LINES.get_or_init(|| LogLines::start(file, format));
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || lines.clone())
        // A line that cannot be written would be complained of where it could
        // not be written, which ends the process.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => {
            let is_terminal = std::io::stderr().is_terminal();
            let subscriber = subscriber.with_ansi(is_terminal).with_filter_reloading();
            let handle = subscriber.reload_handle();
            log_levels::on_change(&levels, move |asked| {
                change(asked, |filter| handle.reload(filter))
            });
            subscriber.finish().with(spans).init();
        }
        LogFormat::Json => {
            let subscriber = subscriber.json().with_filter_reloading();
            let handle = subscriber.reload_handle();
            log_levels::on_change(&levels, move |asked| {
                change(asked, |filter| handle.reload(filter))
            });
            subscriber.finish().with(spans).init();
        }
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// The variables may be meant for other programs, so they are no error.
#[cfg(not(feature = "otlp"))]
fn spans(_: &str) -> (Option<tracing_subscriber::layer::Identity>, Vec<String>) {
    let names = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"].into_iter();
    let set = names.filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    (None, set.map(|name| format!("{name} has no effect: build with `--features otlp`")).collect())
}

/// Notes in the log file of a stopped node what an administrator has done to it.
pub(crate) fn note_act(log: &Path, act: &str) {
    let (now, target, who) = (Timestamp::now(), audit::TARGET, audit::who());
    let line = format!("{now}  INFO {target}: {act} who={who:?}\n");
    let written = append_to(log).and_then(|mut file| file.write_all(line.as_bytes()));
    if let Err(error) = written {
        complain(&format!("store: the audit log in {} lacks this act: {error}", log.display()));
    }
}

/// Logs what is asked for from now on.
fn change(
    asked: &str,
    reload: impl Fn(EnvFilter) -> Result<(), tracing_subscriber::reload::Error>,
) -> Result<(), String> {
    reload(filter(asked)?.add_directive(audited())).map_err(|error| error.to_string())
}

/// Lets the lines of the audit log through.
fn audited() -> Directive {
    format!("{}=info", audit::TARGET).parse().expect("it is a valid directive")
}

/// `info`, `store_server=trace,info`: levels, alone or for a crate. The library takes any other
/// word for a crate and logs nothing.
fn filter(asked: &str) -> Result<EnvFilter, String> {
    let is_level = |directive: &str| {
        let level = directive.rsplit('=').next().unwrap_or_default().trim();
        !level.is_empty() && level.parse::<LevelFilter>().is_ok()
    };
    // With conditions for fields, the lines of the audit log could be left out.
    let is_plain = !asked.contains('[') && asked.split(',').all(is_level);
    let filter = EnvFilter::try_new(asked).ok().filter(|_| is_plain);
    filter.ok_or_else(|| {
        format!(
            "{asked} is not understood: choose a level (error, warn, info, debug, trace), or levels \
             for crates, e.g. store_server=trace,info"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonsense_is_refused() {
        for good in ["info", "DEBUG", "store_server=trace,info", "off", "store_lb=debug"] {
            assert!(filter(good).is_ok(), "{good}");
        }
        for bad in ["nonsense", "store_server=loud", "info,,", "=", "store_server=trace,hm"] {
            let why = filter(bad).unwrap_err();
            assert!(why.contains(bad), "{why}");
        }
    }
}
