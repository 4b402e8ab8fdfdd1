//! Resolves command-line arguments to the files of a server or a backup.

use std::path::{Path, PathBuf};

use anyhow::Context;
use config::values;
use config::values::{DEFAULT_DIR, resolve_data_dir};
use host::data_dir::{DataDir, Node, Settings, is_dir};
use host::operator::query;
use host::output::{CommandResult, Failure, complain, suggestions};
use storage::identity::ServerDir;
use storage::{log_file, superseded};
use tools::backup::repository::Location;
use tools::inspect::tail::LogTail;

use crate::command_line::DataDirArgs;

/// Parses an argument as a local path or a bucket URL.
pub(super) fn parse_location(path: &Path) -> CommandResult<Location> {
    match path.to_str() {
        Some(text) => text.parse().map_err(Failure::usage),
        None => Ok(Location::Dir(path.to_owned())),
    }
}

/// Parses an argument as a local path. For a bucket URL, fails with the advice `instead`.
pub(super) fn parse_local_path(path: &Path, instead: &str) -> CommandResult<PathBuf> {
    match parse_location(path)? {
        Location::Dir(path) => Ok(path),
        bucket @ Location::Bucket { .. } => Err(Failure::usage(format!(
            "{bucket} is in a bucket, but this takes a file: {instead}"
        ))),
    }
}

/// Resolves a node name, as in `store log srv-2`, to the node's directory. Any other argument is
/// returned unchanged, as a path. If the name also exists in the current directory, it is treated
/// as a path unless `--dir` is given.
pub(super) fn resolve_node_name(argument: &Path, data_dir: &DataDirArgs) -> PathBuf {
    let node = data_dir.dir().join(argument);
    let is_name = argument.to_str().is_some_and(|name| values::node_name(name).is_ok());
    match is_name && node.is_dir() && (data_dir.is_given() || !argument.exists()) {
        true => node,
        false => argument.to_owned(),
    }
}

/// The locations of a server's files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerFiles {
    /// The server's name and directory.
    pub(crate) node: Node,
    /// The directory that holds the log segments.
    pub(crate) log: PathBuf,
    /// The checkpoint file.
    pub(crate) keystore: PathBuf,
}

impl ServerFiles {
    /// Finds the files of the server in `dir`. Returns `None` if `dir` is not a server's directory.
    pub(crate) fn in_dir(dir: &Path) -> CommandResult<Option<ServerFiles>> {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let node = Node { name, dir: dir.to_owned() };
        if let Some(Settings::Fixed(server)) = node.settings_or_warn() {
            let log = server.log_file;
            let keystore = server.keystore_file;
            return Ok(Some(ServerFiles { node, log, keystore }));
        }
        let is_server_dir = ["log-file", "identity"].iter().any(|name| dir.join(name).exists());
        let log = dir.join("log-file");
        let keystore = dir.join("keystore-file");
        Ok(is_server_dir.then_some(ServerFiles { node, log, keystore }))
    }

    /// Finds the server of a fixed cluster whose log-file or keystore-file is `path`. Users know
    /// these paths rather than the server's directory, because `store run` takes them as arguments.
    fn find_fixed_server(path: &Path) -> CommandResult<Option<ServerFiles>> {
        let path = std::path::absolute(path).context("cannot find the current directory")?;
        let Some(beside) = path.parent() else { return Ok(None) };
        let found = DataDir::at(beside)?.nodes()?.into_iter().find_map(|node| {
            let files = ServerFiles::in_dir(&node.dir).ok()??;
            (files.log == path || files.keystore == path).then_some(files)
        });
        Ok(found)
    }

    /// Returns the index of the last log entry that a command should read: the last committed
    /// entry, or the very last one if `uncommitted` is true. This may be later than the commit
    /// index recorded in the log. Prints a warning if acknowledged writes may be left out.
    ///
    /// Returns 0 if the log cannot be read. The command reports that error when it reads the log
    /// itself.
    pub(crate) fn last_index_to_read(&self, uncommitted: bool) -> u64 {
        if uncommitted {
            return log_file::open_read_only(&self.log).map_or(0, |(reader, _)| reader.range().1);
        }
        if self.node.running_pid().is_some() {
            return self.reported_commit();
        }

        // The server is stopped, so determine from its files which entries are committed.
        let identity = ServerDir::read_identity(&self.node.dir).ok().flatten();
        let own = identity.and_then(|it| it.server);
        let Ok(tail) = LogTail::of(&self.keystore, &self.log, own) else { return 0 };
        if !tail.has_uncommitted_writes {
            return tail.committed;
        }
        let name = &self.node.name;
        let first = tail.committed + 1;
        // This server stopped in favor of a rival cluster after a `store recover`. It never starts
        // again, so it will never learn whether these entries were committed. Include them, because
        // the operator is looking for the writes that the surviving cluster lacks.
        if superseded::check(&self.node.dir).is_err() {
            complain!(
                "store: {name} stopped before it recorded whether the entries from {first} on are \
                 committed. They are included, and may contain writes that were never acknowledged"
            );
            return tail.last;
        }
        complain!(
            "store: warning: {name} stopped before it recorded whether the entries from {first} on \
             are committed. They are left out, but may contain acknowledged writes. Add --uncommitted \
             to include them"
        );
        tail.committed
    }

    /// Returns the commit index that the running server reports, or 0 if it is not running or does
    /// not reply.
    ///
    /// Reading up to this index includes every write that was acknowledged before the call.
    pub(crate) fn reported_commit(&self) -> u64 {
        let Some(settings) = self.node.running_pid().and_then(|_| self.node.settings_or_warn())
        else {
            return 0;
        };
        match query::current_report(settings.client()) {
            Ok(report) => report.commit_index,
            Err(why) => {
                complain!(
                    "store: the newest entries may be missing: {} is running, but did not \
                         report which entries are committed ({why})",
                    self.node.name
                );
                0
            }
        }
    }

    /// Finds the files of the server in `dir`. If `dir` is a data directory, the error lists its
    /// servers.
    pub(crate) fn find(dir: &Path, command: &str) -> CommandResult<ServerFiles> {
        if let Some(files) = ServerFiles::find_fixed_server(dir)? {
            return Ok(files);
        }
        if !is_dir(dir)? {
            let meant = Some(Path::new(DEFAULT_DIR).join(dir)).filter(|meant| meant.is_dir());
            return Err(Failure::usage(format!(
                "{} is not a directory: give a server's directory, as in `store {command} \
                     {}`",
                dir.display(),
                meant.map_or_else(
                    || "store-data/srv-1".to_owned(),
                    |meant| suggestions::quoted_path(&meant)
                )
            )));
        }
        if let Some(files) = ServerFiles::in_dir(dir)? {
            return Ok(files);
        }
        let dir = &resolve_data_dir(dir.to_owned());
        let servers = DataDir::at(dir)?.servers()?;
        if servers.is_empty() {
            return Err(Failure::usage(format!(
                "{} is not a server's directory: it holds neither `identity` nor `log-file`",
                dir.display()
            )));
        }
        let lines: Vec<_> = servers
            .iter()
            .map(|(node, _)| {
                format!("  store {command} {}", suggestions::quoted_path(&dir.join(&node.name)))
            })
            .collect();
        Err(Failure::usage(format!(
            "{} holds several nodes; choose a server:\n{}",
            dir.display(),
            lines.join("\n")
        )))
    }
}
