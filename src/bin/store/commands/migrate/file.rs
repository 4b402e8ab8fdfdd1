//! `store migrate` from an RDB file or an AOF.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use base::os::files::{Disk, FileSystem as _};
use client_tools::transfer::redis::{Origin, RdbFile};
use host::operator::query::block_on;
use host::output::{CommandResult, Failure};
use model::rdb::Format;
use tools::backup::rdb::Items;
use tools::backup::redis_files::{Layout, Ledger, Source};

use super::{copy, destination};
use crate::command_line::MigrateArgs;

/// Copies the keys in the file at `path` into the cluster, or with `--check` only predicts the
/// result. A file with commands, such as an AOF, is first converted to a plain RDB snapshot.
pub(super) fn run(args: &MigrateArgs, path: &Path) -> CommandResult {
    let name = path.display();
    let unreadable = |error| Failure::usage(format!("cannot read {name}: {error}"));
    let source = Source::detect(path).map_err(|error| Failure::usage(format!("{error:#}")))?;
    let destinations = destination::all(args)?;
    let verify = |file| {
        RdbFile::verify(file)
            .map_err(|error| Failure::refused(format!("{name}: {error}; nothing was copied")))
    };
    let replay = || verify(aof_to_snapshot(&source, &aof_layout(args))?);
    let file = match source {
        Source::Snapshot(_) => match verify(File::open(path).map_err(unreadable)?)? {
            file if file.has_commands() => replay()?,
            file => file,
        },
        Source::Aof(_) | Source::Manifest(_) => replay()?,
    };
    let source = std::path::absolute(path).map_err(unreadable)?;
    let file = file.with_extra_keys(args.extra_keys.unwrap_or_default(), &source.to_string_lossy());
    let keys = Some(file.keys());
    block_on(copy::run(args, Origin::File(file), &name.to_string(), keys, &destinations))?
}

/// Returns the directives for reading an AOF. If `--rename-command` is not given, the command
/// renames are taken from the `store redis-server` that uses the data directory.
fn aof_layout(args: &MigrateArgs) -> Layout {
    let mut rename_command = Vec::from_iter(
        args.renames().map(|[old, new]| format!("{old} {new}").to_ascii_lowercase()),
    );
    let dir = args.cluster.data_dir.dir();
    // Ignore errors: the directory may belong to another user, and the target may be another
    // cluster.
    if rename_command.is_empty()
        && let Ok(Some(ledger)) = Ledger::read(dir)
    {
        rename_command = ledger.layout.rename_command;
    }
    let skips_unsupported = args.skip_unsupported;
    Layout { rename_command, aof_load_truncated: true, skips_unsupported, ..Layout::default() }
}

/// Replays an AOF in memory, and writes the result as an RDB snapshot to an unlinked temporary
/// file.
fn aof_to_snapshot(source: &Source, layout: &Layout) -> CommandResult<File> {
    let state = host::launch::redis_files::read(source, layout)?.keystore.freeze();
    let path = std::env::temp_dir().join(format!("store-{:016x}.rdb", rand::random::<u64>()));
    let write = || -> io::Result<File> {
        let mut out = BufWriter::new(Disk::create(&path)?);
        let file = File::open(&path)?;
        fs::remove_file(&path)?;
        let items = Items::Frozen(&state);
        items.write(&items.outline(Format::default())?, &mut out)?;
        out.flush().map(|()| file)
    };
    write().map_err(|error| {
        Failure::refused(format!(
            "cannot write {}: {error}; set TMPDIR to use another directory",
            path.display()
        ))
    })
}
