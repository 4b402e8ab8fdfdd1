//! Records how the nodes of a data directory were started, so that messages suggest starting them
//! the same way again.
//!
//! The wrong advice would do harm: `store up` after `store redis-server` would add two servers, and
//! a node that is started by hand runs outside its systemd unit.
//!
//! A foreground process writes a note to the data directory if it runs the entire host, or else to
//! its node's directory. The note contains no arguments, because they may include passwords.

use std::fmt;
use std::fs;
use std::path::Path;

use base::os::files::{Disk, FileSystem as _};
use base::os::{container, systemd};
use config::values::DEFAULT_DIR;
use serde::{Deserialize, Serialize};

use super::DataDir;
use crate::output::suggestions;
use crate::process::lifeline;

/// The file name of the note.
pub const FILE: &str = "launcher.json";

/// The name and the file of the package's systemd unit for a host.
const UNIT: &str = "store";
const UNIT_FILE: &str = "/usr/lib/systemd/system/store.service";
/// The `dir` of the package's systemd unit.
pub const UNIT_DIR: &str = "/var/lib/store";

/// A way of starting nodes. Its `Display` form is a noun phrase, to be used as the subject or
/// object of a sentence.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Launcher {
    /// A systemd unit.
    Unit {
        /// The unit's name.
        name: String,
        /// Whether the unit needs `systemctl --user`.
        is_of_user: bool,
    },
    /// The project's container image.
    Container,
    /// `store redis-server`.
    RedisServer,
    /// `store up --foreground`.
    UpInForeground,
}

impl fmt::Display for Launcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Launcher::Unit { name, is_of_user } => {
                let scope = if *is_of_user { " --user" } else { "" };
                write!(f, "`systemctl{scope} start {}`", suggestions::quoted(name))
            }
            Launcher::Container => f.write_str("a start of the container"),
            Launcher::RedisServer => f.write_str("`store redis-server` with its usual arguments"),
            Launcher::UpInForeground => {
                f.write_str("`store up --foreground` with its usual arguments")
            }
        }
    }
}

impl Launcher {
    /// Returns the container or systemd unit that runs this process, if any.
    pub(crate) fn detect() -> Option<Launcher> {
        if container::runs_in_image() {
            return Some(Launcher::Container);
        }
        // A shell or a CI job may also be inside a unit, so check that this is the unit's main
        // process. Only newer versions of systemd set `SYSTEMD_EXEC_PID`.
        let is_main = std::env::var("SYSTEMD_EXEC_PID")
            .map_or(systemd::is_supervised(), |pid| pid.parse() == Ok(std::process::id()));
        Self::of_cgroups(&fs::read_to_string("/proc/self/cgroup").ok().filter(|_| is_main)?)
    }

    /// Extracts the name of a systemd service from the contents of `/proc/self/cgroup`. Understands
    /// both cgroup v2 (`0::`) and v1 (`name=systemd`).
    fn of_cgroups(lines: &str) -> Option<Launcher> {
        let mut own =
            lines.lines().filter(|it| it.starts_with("0::") || it.contains(":name=systemd:"));
        let (above, name) = own.find_map(|it| it.strip_suffix(".service")?.rsplit_once('/'))?;
        Some(Launcher::Unit { name: name.to_owned(), is_of_user: above.contains("/user@") })
    }

    /// Predicts how a data directory that has never run will be started: by the container image if
    /// this process runs in it, or by the package's systemd unit if the directory is that unit's.
    /// Returns `None` otherwise.
    pub fn expected(data_dir: &DataDir) -> Option<Launcher> {
        if container::runs_in_image() {
            return Some(Launcher::Container);
        }
        let within = data_dir.dir().strip_prefix(UNIT_DIR).ok()?;
        let is_served = within.is_empty() || within == Path::new(DEFAULT_DIR);
        (is_served && Path::new(UNIT_FILE).exists())
            .then(|| Launcher::Unit { name: UNIT.to_owned(), is_of_user: false })
    }

    /// Reads the note in `dir`, which is a data directory or a node's directory.
    pub fn read(dir: &Path) -> Option<Launcher> {
        serde_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
    }

    /// Writes the note in `dir`, or removes it if `launcher` is `None`. Errors such as a full disk
    /// are ignored, because only advice depends on the note.
    pub fn record(dir: &Path, launcher: Option<&Launcher>) {
        match launcher.map(serde_json::to_vec) {
            _ if Launcher::read(dir).as_ref() == launcher => {}
            Some(Ok(text)) => drop(Disk::replace(&dir.join(FILE), &text)),
            _ => drop(fs::remove_file(dir.join(FILE))),
        }
    }
}

/// Makes all later messages suggest the launcher with which this data directory was started.
pub fn customize_suggestions(data_dir: &DataDir) {
    let data_dir = data_dir.clone();
    suggestions::set_replacement_hook(Box::new(move |command| replacement_for(&data_dir, command)));
}

/// Returns the advice to give instead of `command`, or `None` if the command suits this data
/// directory.
fn replacement_for(data_dir: &DataDir, command: &str) -> Option<String> {
    let host = Launcher::read(data_dir.dir());
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["store", "up"] => describe_all_launchers(data_dir),
        ["store", "addsrv", ..] if !command.contains("--name") => host.map(|_| {
            "an additional host, once all hosts are listed in --join on each of them (see \
                 high-availability.md in the manual)"
                .to_owned()
        }),
        ["store", "start", name] => {
            let dir = data_dir.node(name).dir;
            if !dir.exists() {
                // The node is on another host, which is probably started the same way as this one.
                return Some(format!(
                    "{}, or `{command}` if the host's other nodes are running",
                    host?
                ));
            }

            // If the host's foreground process is still running, its launcher cannot run again.
            let host = host.filter(|_| lifeline::listener_pid(data_dir.dir()).is_none());
            Launcher::read(&dir).or(host).map(|it| it.to_string())
        }
        _ => None,
    }
}

/// Describes the launchers that together start all nodes of the data directory.
fn describe_all_launchers(data_dir: &DataDir) -> Option<String> {
    let nodes = data_dir.nodes().ok()?;
    let mut each = Vec::from_iter(nodes.iter().filter_map(|it| Launcher::read(&it.dir)));
    each.dedup();
    if each.is_empty() {
        each.extend(Launcher::read(data_dir.dir()).or_else(|| Launcher::expected(data_dir)));
    }
    each.iter().map(Launcher::to_string).reduce(|all, next| format!("{all} with {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_is_detected_with_cgroup_v1_and_v2() {
        for (lines, advice) in [
            ("0::/system.slice/store.service\n", Some("`systemctl start store`")),
            ("2:cpu:/b.service\n1:name=systemd:/a.service\n0::/\n", Some("`systemctl start a`")),
            (
                "0::/user.slice/user@7.service/app.slice/a.service\n",
                Some("`systemctl --user start a`"),
            ),
            ("0::/user.slice/user@7.service/terminal.scope\n", None),
        ] {
            assert_eq!(Launcher::of_cgroups(lines).map(|it| it.to_string()).as_deref(), advice);
        }
    }
}
