//! A lock that lets only one command at a time change a data directory, and that reveals a killed
//! command to the next one.
//!
//! A command holds a lock on `commands.lock` while it works, and writes a note with its command
//! line into that file. It empties the file when it exits cleanly, so a command that finds a note
//! knows that an earlier one was killed:
//!
//! - In most cases, the next command only reports this. The nodes that were started are running, or
//!   can be started.
//! - After an unfinished `restore` or `recover`, no node starts until that command has been run
//!   again. A start would otherwise form an empty cluster, or a second one.
//!
//! A newly started node inherits the locked file as its standard input, and holds it until it has
//! locked its own directory. A node that is still starting therefore never goes unnoticed, even if
//! the command that started it is gone.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::time::Duration;

use anyhow::Context;
use base::os::files::{Disk, FILE_MODE, FileSystem as _};
use cluster::ids::{ClusterId, FolderId};
use serde::{Deserialize, Serialize};

use super::{DataDir, owner};
use crate::output::{CommandResult, Failure, complain, suggestions};
use crate::process::state;

/// How long a command waits for the lock before it reports what it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_millis(500);

/// The interval between attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The kind of change that the lock holder makes to the data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "work")]
pub enum LockPurpose {
    /// The command starts nodes.
    Starts,
    /// The command creates a server's directory, which gets its final name only once it is
    /// complete.
    Restores {
        /// The final name of the server's directory.
        node: String,
    },
    /// The command makes a server the only voter of a new cluster, which takes several steps.
    Recovers {
        /// The id of the server's directory, and its cluster before the first step. `None` in notes
        /// written by earlier releases.
        #[serde(default)]
        lost: Option<(FolderId, ClusterId)>,
    },
}

/// The contents of `commands.lock`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct LockInfo {
    pid: u32,
    /// The command line, as it was typed.
    command: String,
    #[serde(flatten)]
    work: LockPurpose,
}

/// A guard that grants exclusive permission to change a data directory until it is dropped.
#[derive(Debug)]
pub struct CommandLock {
    file: File,
    data_dir: DataDir,
    /// Whether dropping the guard clears the note. Otherwise the note stays for the next command to
    /// find.
    clears_note: bool,
}

impl CommandLock {
    /// Waits for the lock on behalf of a command that starts nodes.
    ///
    /// # Errors
    /// Fails if the directory cannot be used, if an unfinished command must be run again first, or
    /// if nodes are still running whose directories were deleted.
    pub fn acquire_for_start(data_dir: &DataDir) -> CommandResult<CommandLock> {
        let mut lock = Self::acquire(data_dir)?;
        super::refuse_orphans(data_dir)?;
        if let Some(note) = LockInfo::read(data_dir) {
            note.refuse_if_unfinished(data_dir)?;
            note.report_killed(data_dir)?;
        }
        lock.record_work(LockPurpose::Starts)?;
        Ok(lock)
    }

    /// Takes over the lock that this node inherited as its standard input, and redirects standard
    /// input to `/dev/null`.
    pub fn inherit(data_dir: &DataDir) -> Option<CommandLock> {
        let file = io::stdin().as_fd().try_clone_to_owned().ok()?.into();
        nix::unistd::dup2_stdin(File::open("/dev/null").ok()?).ok()?;
        Some(CommandLock { file, data_dir: data_dir.clone(), clears_note: false })
    }

    /// Closes this process's inherited descriptor of the lock file, if its standard input is that
    /// file. The lock is released once all processes have closed their descriptors.
    pub(crate) fn release_inherited(data_dir: &DataDir) {
        let input =
            io::stdin().as_fd().try_clone_to_owned().and_then(|it| File::from(it).metadata());
        let [input, lock] = [input, data_dir.lock_file().metadata()]
            .map(|file| file.ok().map(|it| (it.dev(), it.ino())));
        if input.is_some() && input == lock {
            drop(Self::inherit(data_dir));
        }
    }

    /// Duplicates the locked file, to be passed as standard input to a node that is being started.
    pub fn share(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Waits until no other command holds the lock, and takes it. Reports what it is waiting for if
    /// that takes long.
    pub fn acquire(data_dir: &DataDir) -> CommandResult<CommandLock> {
        let mut waited = Duration::ZERO;
        loop {
            if let Some(lock) = Self::try_acquire(data_dir)? {
                return Ok(lock);
            }
            std::thread::sleep(POLL_INTERVAL);
            waited += POLL_INTERVAL;
            if waited == NOTICE_AFTER {
                complain!("store: {}", Self::waiting_message(data_dir));
            }
        }
    }

    /// Takes the lock, or returns `None` if another process holds it.
    pub fn try_acquire(data_dir: &DataDir) -> CommandResult<Option<CommandLock>> {
        let path = data_dir.lock_file();
        let failed = |error: io::Error| {
            let advice = owner::advice(&path, &error);
            Failure::refused(format!("cannot lock {}: {error}{advice}", path.display()))
        };
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = options.open(&path).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            Err(fs::TryLockError::Error(error)) => return Err(failed(error)),
        }
        // Check that the locked file is still the one at `path`, because a failed `restore` removes
        // its directory, including this file.
        let is_there = fs::metadata(&path).is_ok_and(|there| {
            file.metadata().is_ok_and(|held| (held.dev(), held.ino()) == (there.dev(), there.ino()))
        });
        Ok(is_there.then(|| CommandLock { file, data_dir: data_dir.clone(), clears_note: false }))
    }

    /// Returns a message for the user that says which command holds the lock.
    pub fn waiting_message(data_dir: &DataDir) -> String {
        let dir = data_dir.dir().display();
        match LockInfo::read(data_dir) {
            Some(LockInfo { pid, command, .. }) if state::exists(pid) => {
                format!("waiting for `{command}` (pid {pid}), which is changing {dir}")
            }
            Some(LockInfo { command, .. }) => {
                format!("waiting for nodes that `{command}` had started before it was killed")
            }
            None => format!("waiting for another command, which is changing {dir}"),
        }
    }

    /// Fails if a killed command must be run again first.
    pub(crate) fn refuse_unfinished(&self) -> CommandResult {
        LockInfo::read(&self.data_dir)
            .map_or(Ok(()), |note| note.refuse_if_unfinished(&self.data_dir))
    }

    /// Returns the cluster that the server with this `folder` id belonged to before an interrupted
    /// recovery, if there was one.
    pub fn interrupted_recovery(&self, folder: FolderId) -> Option<ClusterId> {
        let LockPurpose::Recovers { lost } = LockInfo::read(&self.data_dir)?.work else {
            return None;
        };
        lost.filter(|(noted, _)| *noted == folder).map(|(_, cluster)| cluster)
    }

    /// Records the work that is about to begin, so that the next command finds the note if this one
    /// is killed. Except for `LockPurpose::Starts`, the note is synced to disk.
    pub fn record_work(&mut self, work: LockPurpose) -> CommandResult {
        let file = &self.file;
        let dir = self.data_dir.dir();
        let note =
            LockInfo { pid: std::process::id(), command: suggestions::own_command_line(), work };
        let text = serde_json::to_string(&note).context("cannot encode a command")? + "\n";
        let written = file.set_len(0).and_then(|()| file.write_all_at(text.as_bytes(), 0));
        self.clears_note = note.work == LockPurpose::Starts;
        // Ignore write errors for a start, because a full disk must not prevent nodes from
        // starting.
        if note.work != LockPurpose::Starts {
            written
                .and_then(|()| file.sync_all())
                .and_then(|()| Disk::sync_dir(dir))
                .with_context(|| format!("cannot write in {}", dir.display()))?;
        }
        Ok(())
    }

    /// Clears the note and releases the lock. Call this once the work is complete or has changed
    /// nothing.
    pub fn done(mut self) {
        self.clears_note = true;
    }
}

impl Drop for CommandLock {
    fn drop(&mut self) {
        if self.clears_note {
            // If this fails, the next command wrongly reports that this one was killed, which is
            // harmless.
            let _ = self.file.set_len(0);
        }
    }
}

impl LockInfo {
    /// Reads the note of the command that holds the lock, or of one that was killed.
    fn read(data_dir: &DataDir) -> Option<LockInfo> {
        serde_json::from_slice(&fs::read(data_dir.lock_file()).ok()?).ok()
    }

    /// Fails if the note describes a `restore` or `recover` that did not finish.
    fn refuse_if_unfinished(&self, data_dir: &DataDir) -> CommandResult {
        let command = &self.command;
        let dir = data_dir.dir().display();
        Err(Failure::refused(match &self.work {
            LockPurpose::Starts => return Ok(()),
            LockPurpose::Restores { node } if data_dir.node(node).dir.exists() => return Ok(()),
            LockPurpose::Restores { .. } => format!(
                "`{command}` did not finish, so {dir} does not hold the data: run it \
                     again. For an empty cluster, choose another directory with --dir, or \
                     remove this one"
            ),
            LockPurpose::Recovers { .. } => format!(
                "`{command}` did not finish: run it again before you start anything on \
                     {dir}"
            ),
        }))
    }

    /// Warns that the command in this note was killed, and lists the nodes that are still running.
    fn report_killed(&self, data_dir: &DataDir) -> CommandResult {
        let nodes = data_dir.nodes()?;
        let running = nodes.iter().filter_map(|node| Some((&node.name, node.running_pid()?)));
        let each: Vec<_> = running.map(|(name, pid)| format!("{name} (pid {pid})")).collect();
        let running = if each.is_empty() { "nothing".to_owned() } else { each.join(", ") };
        complain!(
            "store: `{}` was killed before it was done; still running: {running}",
            self.command
        );
        Ok(())
    }
}
