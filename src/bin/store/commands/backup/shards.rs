//! Backs up all shards of a deployment as one [set](super::set).
//!
//! The shards are backed up one after the other, so a slot that moves in between can end up in
//! neither backup. The backups are therefore *staged* under temporary names, and those that lack
//! slots are taken again until the set [covers](coverage) every slot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::os::files::{self, Disk, FileSystem as _};
use cluster::shards::ShardStatus;
use host::output::{CommandResult, Failure, complain};
use host::process::signals;
use model::shards::coverage::{self, Gap};
use model::shards::{Layout, ShardId, Slots};

use super::{
    BackupSummary, Source, cluster_status, report, running_source, set, shard_status, write_to_file,
};
use crate::command_line::BackupArgs;

/// The number of times that the backups which lack slots are taken again.
const MAX_RETAKES: u32 = 10;

/// The pause before each retake is this much longer than the previous one. It gives the target of a
/// move time to receive the slots that the source has already handed over.
const PAUSE_STEP: Duration = Duration::from_millis(200);

/// A backup under its temporary name. The file is removed when this is dropped.
struct Staged {
    file: PathBuf,
    layout: Layout,
    summary: (BackupSummary, u64),
    took: Duration,
}

impl Drop for Staged {
    fn drop(&mut self) {
        // The file is gone if it has been published.
        let _ = fs::remove_file(&self.file);
    }
}

/// Writes one backup for each of `shards` to the directory `dir`.
pub(super) fn back_up(
    args: &BackupArgs,
    mut shards: Vec<ShardStatus>,
    dir: &Path,
) -> CommandResult {
    let extension = if args.rdb.is_some() { "rdb" } else { set::EXTENSION };
    let earlier = prepare_dir(args, shards.len(), dir, extension)?;

    let mut staged = BTreeMap::new();
    let mut failures = BTreeMap::new();
    let mut wanted = BTreeSet::from_iter(shards.iter().map(|shard| shard.id));
    let mut retakes = 0;
    let (layouts, covered) = loop {
        // A shard that is down must not prevent the backups of the others.
        for shard in shards.iter().filter(|shard| wanted.contains(&shard.id)) {
            match stage(args, shard, &set::file(dir, shard.id, &format!("staged-{retakes}"))) {
                Ok(backup) => _ = staged.insert(shard.id, backup),
                Err(failure) => _ = failures.insert(shard.id, failure),
            }
        }
        let layouts = Vec::from_iter(staged.values().map(|it: &Staged| it.layout.clone()));
        let Err(gap) = coverage::check(&layouts) else { break (layouts, Ok(())) };
        wanted = BTreeSet::from_iter(
            (gap.behind.iter().copied())
                .filter(|id| !failures.contains_key(id) && !is_permanent(&gap, *id, &layouts)),
        );
        if wanted.is_empty() {
            break (layouts, Err(gap));
        }
        if retakes == MAX_RETAKES {
            return Err(Failure::unreachable(format!(
                "no backup was written, because keys keep moving and {gap}: repeat this command \
                 once `store status` shows no move"
            )));
        }
        complain!("store: keys have moved, so {gap}. Taking those backups again.");
        retakes += 1;
        std::thread::sleep(PAUSE_STEP * retakes);
        // The slots may have moved to a shard that was added in the meantime.
        shards = cluster_status(args)?.shards;
    };

    // A shard that has left the deployment in the meantime needs no backup.
    let known = coverage::overview(&layouts);
    let is_current = |id: &ShardId| {
        known.as_ref().is_none_or(|known| known.member(*id).is_some_and(|it| !it.is_removed))
    };
    failures.retain(|id, _| is_current(id));
    staged.retain(|id, _| is_current(id));
    for (id, backup) in &staged {
        if let Err(failure) = publish(args, backup, &set::file(dir, *id, extension)) {
            failures.insert(*id, failure);
        }
    }
    let failures = failures.into_iter().map(|(id, failure)| Failure {
        message: format!("shard {id} has no backup: {}", failure.message),
        ..failure
    });
    Failure::combine(failures.collect())?;
    covered.map_err(|gap| {
        Failure::refused(format!(
            "{gap}, because the deployment itself lacks their keys: see `store status`"
        ))
    })?;

    // Remove the files of an earlier set that had other shards.
    for (_, file) in earlier.iter().filter(|(id, _)| !staged.contains_key(id)) {
        fs::remove_file(file).map_err(|error| {
            Failure::usage(format!("cannot remove the outdated {}: {error}", file.display()))
        })?;
    }
    complain!("The backups in {} cover all slots and databases.", dir.display());
    Ok(())
}

/// Creates the directory `dir` for a set of `count` files, and returns the files of an earlier set
/// that `--force` replaces.
fn prepare_dir(
    args: &BackupArgs,
    count: usize,
    dir: &Path,
    extension: &str,
) -> CommandResult<BTreeMap<ShardId, PathBuf>> {
    if args.file == Path::new("-") || args.name.is_some() || dir.is_file() {
        return Err(Failure::usage(format!(
            "the deployment has {count} shards: name a directory for their backups, or back up a \
             single shard with --shard"
        )));
    }
    let earlier = set::files(dir, extension)?;
    if let Some(file) = earlier.values().next().filter(|_| !args.force) {
        return Err(Failure::refused(format!(
            "{} already exists: choose another directory, or overwrite its backups with --force",
            file.display()
        )));
    }
    files::create_dirs(dir).map_err(|error| {
        Failure::usage(format!("cannot create the directory {}: {error}", dir.display()))
    })?;
    Ok(earlier)
}

/// Returns whether the shard `id` lacks its part of `gap` because of an earlier restore, in which
/// case another backup would lack it too.
fn is_permanent(gap: &Gap, id: ShardId, layouts: &[Layout]) -> bool {
    let owned = coverage::overview(layouts).map_or_else(Slots::default, |it| it.slots.slots_of(id));
    let own = layouts.iter().find(|layout| layout.own == id);
    own.is_some_and(|layout| (&(&gap.slots & &owned) - &layout.moves.missing).is_empty())
}

/// Writes a backup of `shard` to `file`. An RDB file contains no layout, so this ignores `--rdb`.
fn stage(args: &BackupArgs, shard: &ShardStatus, file: &Path) -> CommandResult<Staged> {
    let began = Instant::now();
    let source = running_source(args, &shard_status(shard)?)?;
    signals::remove_on_signal(file.to_owned())?;
    let summary = write_to_file(&source, None, file)?;
    let layout = set::read_layout(file).and_then(|layout| {
        layout.filter(|layout| layout.own == shard.id).ok_or_else(|| {
            Failure::refused("its cluster has not joined the deployment: see `store status`")
        })
    });
    let layout = layout.inspect_err(|_| _ = fs::remove_file(file))?;
    Ok(Staged { file: file.to_owned(), layout, summary, took: began.elapsed() })
}

/// Gives a staged backup its final name `file`, or with `--rdb` converts it to that file.
fn publish(args: &BackupArgs, staged: &Staged, file: &Path) -> CommandResult {
    let began = Instant::now();
    let summary = match args.rdb {
        Some(format) => {
            write_to_file(&Source::Backup(staged.file.clone(), format), args.rdb, file)?
        }
        None => {
            Disk::rename_durably(&staged.file, file).map_err(|error| {
                Failure::usage(format!("cannot write the backup {}: {error}", file.display()))
            })?;
            staged.summary.clone()
        }
    };
    report(summary, Some(file), staged.took + began.elapsed());
    Ok(())
}
