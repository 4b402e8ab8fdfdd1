//! Rewrites command lines from release b67f1a9, which `store` still accepts but no longer
//! documents, into their current form.
//!
//! | old form | current form |
//! | --- | --- |
//! | `--heartbeat 50`, and likewise `--dead-after` and `--wait` | `--heartbeat 50ms` |
//! | `--election-timeout 200..400` | `--election-timeout 200ms..400ms` |
//! | `addsrv --lb` | `addsrv --join` |
//! | `run --dir` | `run --folder` |
//! | `backup --server`, `backup --dir SERVERFOLDER` | `backup --from` |
//! | `--dir` with a missing directory, where the command needs none | without `--dir` |
//!
//! None of the old forms has a different meaning now. Two more cannot be recognized from the
//! arguments alone and are handled elsewhere: `--lb HOST:5001` for operator orders in
//! `Cluster::peers`, and a long heartbeat in the host's `node/configs.rs`.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use base::input::command_line::CommandLine;
use host::data_dir::DataDir;

use super::server_files::ServerFiles;

/// The options that take a value and that this module needs to recognize.
const OPTIONS_WITH_VALUES: [&str; 11] = [
    "dead-after",
    "dir",
    "election-timeout",
    "from",
    "heartbeat",
    "key",
    "lbip",
    "lbport",
    "name",
    "server",
    "wait",
];

/// The longest duration that the current options accept: one year, in milliseconds.
const MAX_DURATION_MS: u64 = 366 * 24 * 3600 * 1000;

/// Returns the command line with old forms replaced by current ones.
pub(crate) fn rewrite_legacy_args(args: &[OsString]) -> Vec<OsString> {
    let mut line = CommandLine::new(args, |name| OPTIONS_WITH_VALUES.contains(&name));
    match line.command() {
        Some("addsrv") => {
            line.rename("lb", "join");
            rewrite_durations(&mut line);
        }
        Some("run") => {
            line.rename("dir", "folder");
            rewrite_durations(&mut line);
        }
        Some("backup") => {
            let dir = line.value("dir").map(Path::new);
            let names_server = line.value("server").is_some() || line.value("from").is_some();
            if !names_server && dir.is_some_and(is_only_server_dir) {
                line.rename("dir", "from");
                line.remove("name");
            } else if line.value("key").is_some() {
                remove_missing_dir_option(&mut line);
            }
            line.rename("server", "from");
        }
        Some("status") => remove_missing_dir_option(&mut line),
        _ => {}
    }
    line.into_args()
}

/// Rewrites the values of all options that take a duration or a range of durations.
fn rewrite_durations(line: &mut CommandLine) {
    for option in ["heartbeat", "dead-after", "wait"] {
        line.rewrite_values(option, rewrite_duration);
    }
    line.rewrite_values("election-timeout", |range| {
        let (low, high) = range.split_once("..")?;
        let [low, high] =
            [low, high].map(|end| rewrite_duration(end).unwrap_or_else(|| end.to_owned()));
        Some(format!("{low}..{high}"))
    });
}

/// Rewrites a duration that only b67f1a9 accepted: milliseconds without a unit, or more than a
/// year. Returns `None` for any other text.
fn rewrite_duration(text: &str) -> Option<String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit_ms = match &text[digits.len()..] {
        "ms" | "" => 1,
        "s" => 1000,
        "m" => 60_000,
        _ => return None,
    };
    let ms = digits.parse::<u64>().ok()?.checked_mul(unit_ms)?;
    client_tools::values::duration(text).is_err().then(|| format!("{}ms", ms.min(MAX_DURATION_MS)))
}

/// Returns whether `dir` is a server's directory and not also a data directory.
fn is_only_server_dir(dir: &Path) -> bool {
    let has_nodes = || {
        let nodes =
            DataDir::at(dir).ok().and_then(|data_dir| data_dir.nodes().ok()).unwrap_or_default();
        nodes.iter().any(|node| node.settings_or_warn().is_some())
    };
    matches!(ServerFiles::in_dir(dir), Ok(Some(_))) && !has_nodes()
}

/// Removes a `--dir` that does not exist if `--lbip` or `--lbport` names the cluster, because
/// b67f1a9 ignored `--dir` in that case.
fn remove_missing_dir_option(line: &mut CommandLine) {
    let is_missing = |dir: &OsStr| matches!(Path::new(dir).try_exists(), Ok(false));
    let names_lb = line.value("lbip").or(line.value("lbport")).is_some();
    if names_lb && line.value("dir").is_some_and(is_missing) {
        line.remove("dir");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reworded(line: &str) -> String {
        let words: Vec<_> = ["store"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        rewrite_legacy_args(&words)[1..].join(OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn old_command_lines_are_rewritten() {
        for (old, new) in [
            ("addsrv --heartbeat 50 --wait=500", "addsrv --heartbeat 50ms --wait=500ms"),
            ("addsrv --dead-after 30000", "addsrv --dead-after 30000ms"),
            ("addsrv --dead-after 999999m", "addsrv --dead-after 31622400000ms"),
            ("addsrv --election-timeout 200..1s", "addsrv --election-timeout 200ms..1s"),
            ("addsrv --lb a:1,b:2 --lb=c:3", "addsrv --join a:1,b:2 --join=c:3"),
            ("run 1 c l k --dir d --heartbeat 9", "run 1 c l k --folder d --heartbeat 9ms"),
            ("backup b --server a:1 --key k", "backup b --from a:1 --key k"),
            ("status --dir /no/where --lbport 1", "status --lbport 1"),
        ] {
            assert_eq!(reworded(old), new);
        }
    }

    #[test]
    fn current_command_lines_are_unchanged() {
        for line in [
            "addsrv --dir d --heartbeat 20ms --dead-after 0 --wait 1m --backup-every 5",
            "addsrv --heartbeat soon --election-timeout 5",
            "run --folder d -- 1 --dir l k",
            "backup b --dir /no/where --lbip a",
            "status --dir /no/where --lb a",
            "transfer --lb a:1",
        ] {
            assert_eq!(reworded(line), line);
        }
    }

    #[test]
    fn backup_dir_becomes_from_only_for_a_server_directory() {
        let data_dir = tempfile::tempdir().unwrap();
        let server = data_dir.path().join("srv-1");
        std::fs::create_dir_all(server.join("log-file")).unwrap();
        let data_dir = data_dir.path().display();
        let server = server.display();
        assert_eq!(
            reworded(&format!("backup b --dir {server}")),
            format!("backup b --from {server}")
        );
        for line in
            [format!("backup b --dir {data_dir}"), format!("backup b --dir {server} --from a:1")]
        {
            assert_eq!(reworded(&line), line);
        }
    }
}
