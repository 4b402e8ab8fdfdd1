//! Builds a keystore from Redis's files. A load either succeeds completely or fails.
//!
//! The commands of an AOF originally ran before their keys expired, so expiry is suspended until
//! the last command has been replayed.

use std::io::{self, BufRead as _, BufReader, Seek as _};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base::os::time::unix_ms;
use bytes::BytesMut;
use model::commands::RELEASE_EXPIRIES;
use model::commands::acl::{Renames, User};
use model::commands::replication::{OwnedArgs, Skipped, Translator};
use model::item::{DATABASES, ItemType, Stamp};
use model::limits::MAX_STRING_BYTES;
use model::rdb::{Omissions, Section, Snapshot};
use model::transaction::{
    Budget, Effects, Reply, ReplyEncoding, ServerInfo, SnapshotPart, Transaction, put_single,
};
use model::version::NEWEST;
use script::Scripts;
use script::limits::Limits;
use state::command::{Action, Command};
use state::keystore::View;
use storage::files::File;
use storage::replay::ReplayedState;

use super::{Layout, Source, aof};

const BUFFER_BYTES: usize = 256 * 1024;

/// The target size of the parts in which an AOF is read. A part ends with the first complete
/// command or transaction after this many bytes.
const PART_BYTES: usize = 64 * 1024;

/// The maximum number of parts queued between the reading thread and the storing thread.
const MAX_QUEUED_PARTS: usize = 16;

/// Garbage is freed each time this many entries have been applied.
const SWEEP_INTERVAL_ENTRIES: u64 = 1024;

/// The prefixes of the errors that Redis would also return for the same command and data. Commands
/// that fail with these errors are skipped.
const SKIPPED_ERRORS: &[&str] = &[
    "WRONGTYPE",
    "NOGROUP",
    "BUSYGROUP",
    "ERR no such key",
    "ERR index out",
    "ERR value is not",
    "ERR hash value is not",
    "ERR increment",
    "ERR The ID specified",
    "ERR The XGROUP subcommand",
];

/// The result of loading Redis's files.
#[derive(Debug)]
pub struct Loaded {
    /// The loaded items and functions.
    pub state: ReplayedState,
    /// One line for each kind of content that was skipped.
    pub warnings: Vec<String>,
    /// Whether the AOF ended within a command or a transaction, which was dropped.
    pub is_truncated: bool,
}

/// Loads the files as Redis would with the directives in `layout`. `progress` receives the number
/// of bytes read so far, and the total size.
///
/// # Errors
/// Fails if a file is missing or damaged, or if it contains data that this store cannot hold and
/// `layout` does not permit skipping them.
pub fn load(
    source: &Source,
    layout: &Layout,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<Loaded> {
    ensure!(
        !source.is_guard(),
        "{} has no data: a store was running there, and kept the data in its own directory",
        source.path().display()
    );
    let paths = source.parts()?;
    let sizes =
        paths.iter().map(|path| size_of_file(path)).collect::<anyhow::Result<Vec<u64>>>()?;
    let total = sizes.iter().sum();
    let mut loader = Loader::new(!matches!(source, Source::Snapshot(_)), layout);
    let mut before = 0;
    for (path, size) in paths.iter().zip(sizes) {
        ensure!(!loader.loaded.is_truncated, "the file before {} ends too early", path.display());
        let read = loader.read_file(path, &mut |bytes| progress(before + bytes, total));
        read.with_context(|| format!("cannot load {}", path.display()))?;
        before += size;
    }
    if loader.is_aof || loader.has_inline_commands {
        loader.release_expiries()?;
    }
    let name = source.path().display();
    let unsupported = [loader.skipped.lines(), std::mem::take(&mut loader.unsupported)].concat();
    ensure!(
        unsupported.is_empty() || layout.skips_unsupported,
        "cannot load {name}, because it has data that the store cannot hold:\n  {}\nRemove them in \
         Redis, or add --skip-unsupported to load everything else",
        unsupported.join("\n  ")
    );
    let describe = |line| format!("left out of {name}: {line}");
    loader.loaded.warnings.extend(unsupported.into_iter().map(describe));
    if let Some((first, count)) = loader.skipped_commands.take() {
        loader.loaded.warnings.push(match count {
            1 => first,
            _ => format!("{first}. In all, {count} such commands are skipped, as Redis skips them"),
        });
    }
    // Apply a clock entry, so that even an empty state gets a time and a format version.
    loader.apply(Action::Clock);
    loader.loaded.state.keystore.settle();
    Ok(loader.loaded)
}

fn size_of_file(path: &Path) -> anyhow::Result<u64> {
    let found = path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(found.is_file(), "{} is not a regular file", path.display());
    Ok(found.len())
}

/// Calls `read` on a second thread until it returns the last part. The calling thread passes each
/// part to `take`.
fn read_ahead<P: Send>(
    mut read: impl FnMut() -> anyhow::Result<Part<P>> + Send,
    progress: &mut dyn FnMut(u64),
    mut take: impl FnMut(P) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (sender, parts) = mpsc::sync_channel(MAX_QUEUED_PARTS);
    let read_all = move || loop {
        let part = read();
        let has_more = part.as_ref().is_ok_and(|part| !part.is_last);
        if sender.send(part).is_err() || !has_more {
            return;
        }
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, read_all)
            .context("cannot start a thread")?;
        for part in parts {
            let part = part?;
            take(part.content)?;
            progress(part.end);
        }
        Ok(())
    })
}

fn transaction_of(db: u8, args: &[impl AsRef<[u8]>]) -> anyhow::Result<Transaction> {
    let mut body = BytesMut::with_capacity(args.iter().map(|arg| arg.as_ref().len() + 8).sum());
    put_single(db, args.iter().map(AsRef::as_ref), &mut body);
    Ok(Transaction::new(body.freeze(), ReplyEncoding::Resp2, MAX_STRING_BYTES)?)
}

/// A piece of a file that the reading thread has parsed, and passes to the storing thread.
struct Part<P> {
    content: P,
    /// The file offset at which the part ends.
    end: u64,
    is_last: bool,
}

/// Builds the keystore by applying the contents of the files as if they were log entries.
struct Loader {
    loaded: Loaded,
    now: Stamp,
    is_aof: bool,
    /// Whether a snapshot has contained commands.
    has_inline_commands: bool,
    skipped: Skipped,
    /// One line for each kind of data outside of keys that the store cannot hold.
    unsupported: Vec<String>,
    skips_checksum: bool,
    renames: Renames,
    scripts: Scripts,
    /// The error of the first skipped command (see `SKIPPED_ERRORS`), and the number of skipped
    /// commands.
    skipped_commands: Option<(String, u64)>,
}

impl Loader {
    fn new(is_aof: bool, layout: &Layout) -> Self {
        let mut state = ReplayedState::empty();
        state.keystore.set_default_history_limit(0);
        state.meta.term = 1;
        Loader {
            loaded: Loaded { state, warnings: Vec::new(), is_truncated: false },
            now: Stamp { clock_ms: unix_ms(), offset_ms: 0, version: NEWEST },
            is_aof,
            has_inline_commands: false,
            skipped: Skipped::default(),
            unsupported: Vec::new(),
            skips_checksum: layout.skips_checksum,
            renames: layout.renames(),
            scripts: Scripts::new(Limits::full(Duration::from_secs(60))),
            skipped_commands: None,
        }
    }

    fn read_file(&mut self, path: &Path, progress: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);

        // An AOF may begin with a snapshot, whose magic string is `REDIS` or `VALKEY`.
        if !self.is_aof || matches!(input.fill_buf()?, [b'R' | b'V', ..]) {
            let omissions = self.read_snapshot(Snapshot::open_preamble(&mut input)?, progress)?;
            let describe = |line| format!("left out of {}: {line}", path.display());
            self.loaded.warnings.extend(omissions.notes().into_iter().map(describe));
            self.unsupported.extend(omissions.unsupported());
        }
        if self.is_aof {
            return self.read_commands(&mut input, progress);
        }
        if matches!(input.fill_buf()?, [b'*' | b'#', ..]) {
            self.loaded.warnings.push(format!(
                "left out of {}: the commands that follow the snapshot, as in an AOF",
                path.display()
            ));
        }
        Ok(())
    }

    /// Loads an RDB snapshot, and returns what it had to leave out.
    fn read_snapshot(
        &mut self,
        mut snapshot: Snapshot<&mut BufReader<File>>,
        progress: &mut dyn FnMut(u64),
    ) -> anyhow::Result<Omissions> {
        snapshot.skips_checksum = self.skips_checksum;
        let mut keys = self.key_count();
        let Loader { now, is_aof, .. } = *self;

        // The reading thread cannot see the real keystore, so it prepares each part against an
        // empty one. A repeated key is detected afterwards, by comparing the key counts.
        let keystore = ReplayedState::empty().keystore;
        let reading = &mut snapshot;
        let read = move || {
            let empty = View {
                keystore: &keystore,
                is_next_entry: false,
                now,
                facts: &ServerInfo::default,
            };
            let content =
                SnapshotPart::read(reading, &empty, is_aof).map_err(|why| anyhow!(why))?;
            Ok(Part { end: reading.position(), is_last: content.is_last, content })
        };
        let mut failed_scripts = 0;
        read_ahead(read, progress, |part| {
            keys += part.keys;
            self.apply_effects(part.effects());
            let has_command = matches!(part.others.last(), Some(Section::Command(..)));
            if has_command || part.is_last {
                ensure!(self.key_count() == keys, "it is damaged: a key appears twice");
            }
            for (db, key, reason) in &part.unsupported {
                self.skipped.insert(*db, key, reason);
            }
            for section in &part.others {
                self.load_section(section, &mut failed_scripts)?;
            }
            if has_command {
                keys = self.key_count();
            }
            Ok(())
        })?;
        let mut omissions = snapshot.omissions().clone();
        omissions.scripts += failed_scripts;
        Ok(omissions)
    }

    fn key_count(&self) -> u64 {
        (0..DATABASES).map(|db| self.loaded.state.keystore.size(db).items).sum()
    }

    /// Loads a function library, a Lua script or a command from a snapshot, and ignores other sections.
    fn load_section(&mut self, section: &Section, failed_scripts: &mut u64) -> anyhow::Result<()> {
        match section {
            Section::Library(None) => bail!("a library of functions is too large"),
            Section::Library(Some(code)) => {
                self.run(0, &[&b"function"[..], b"load", b"replace", code])?;
            }
            Section::Auxiliary(name, code) if name == b"lua" => {
                // Tolerate a failure: newer servers skip these scripts, as clients load them again.
                *failed_scripts +=
                    u64::from(self.run(0, &[&b"script"[..], b"load", code]).is_err());
            }
            Section::Command(db, args) => self.run_inline_command(*db, args.clone())?,
            Section::Auxiliary(..) | Section::Key(_) => {}
        }
        Ok(())
    }

    fn run_inline_command(&mut self, db: u64, mut args: OwnedArgs) -> anyhow::Result<()> {
        self.has_inline_commands = true;
        self.renames.restore(&mut args[0]);
        let mut translator = Translator::new(None);
        for args in [vec![b"select".to_vec(), db.to_string().into_bytes()], args] {
            let translated = translator.translate(args, self.now.clock_ms);
            for command in translated.map_err(|why| anyhow!(why))? {
                self.skipped.filter(command).map_or(Ok(()), |(db, args)| self.run(db, &args))?;
            }
        }
        Ok(())
    }

    /// Replays the commands of an AOF. An incomplete command or transaction at its end is dropped,
    /// and recorded in `is_truncated`.
    fn read_commands(
        &mut self,
        input: &mut BufReader<File>,
        progress: &mut dyn FnMut(u64),
    ) -> anyhow::Result<()> {
        let mut translator = Translator::new(None);
        translator.runs_scripts = true;
        let clock_ms = self.now.clock_ms;
        let renames = self.renames.clone();
        let script_scope = User::open().scope(b"default", &renames);
        let mut is_truncated = false;
        let mut skipped = std::mem::take(&mut self.skipped);
        let read = || {
            let mut content = Vec::new();
            let mut complete_len = 0;
            let mut bytes = 0;
            let mut is_last = false;

            // Fill one part, which must not end inside a `MULTI` block.
            while !is_last && (bytes < PART_BYTES || translator.is_in_multi) {
                match aof::next_command(input) {
                    Ok(Some(mut args)) => {
                        renames.restore(&mut args[0]);
                        // Scripts from clients call commands by the names that `rename-command` has
                        // given them, so they need a scope that knows those names. Scripts that the
                        // translator generates use the original names.
                        let is_script = [&b"eval"[..], b"evalsha"]
                            .iter()
                            .any(|name| args[0].eq_ignore_ascii_case(name));
                        let translated =
                            translator.translate(args, clock_ms).map_err(|why| anyhow!(why))?;
                        for (db, args) in translated.into_iter().filter_map(|it| skipped.filter(it))
                        {
                            let mut transaction = transaction_of(db, &args)?;
                            if is_script {
                                transaction.set_scope(&script_scope);
                            }
                            bytes += transaction.body().len();
                            content.push(transaction);
                        }
                    }
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                        return Err(error.into());
                    }

                    // The file has ended, either cleanly or within a command.
                    end => {
                        is_truncated = end.is_err() || translator.is_in_multi;
                        is_last = true;
                    }
                }
                if !translator.is_in_multi {
                    complete_len = content.len();
                }
            }

            // Drop the commands of a `MULTI` block that has no `EXEC`.
            content.truncate(complete_len);
            Ok(Part { content, end: input.stream_position()?, is_last })
        };
        read_ahead(read, progress, |part| part.iter().try_for_each(|it| self.execute(it)))?;
        self.loaded.is_truncated = is_truncated;
        self.skipped = skipped;
        Ok(())
    }

    /// Resumes expiry after the last command of an AOF, for each key that has an expiry time or is
    /// a hash whose fields may have one.
    fn release_expiries(&mut self) -> anyhow::Result<()> {
        let frozen = self.loaded.state.keystore.freeze();
        let items = frozen.items().filter(|it| it.db < DATABASES);
        let held = items.filter(|it| {
            it.deadline_ms != 0 || (it.item_type == ItemType::Hash && it.tree.is_some())
        });
        let keys = Vec::from_iter(held.map(|it| (it.db as u8, it.key.to_vec())));
        // While the frozen keystore exists, each change would keep a copy of the old item.
        drop(frozen);
        keys.into_iter()
            .try_for_each(|(db, key)| self.run(db, &[RELEASE_EXPIRIES.as_bytes(), &key]))
    }

    fn run(&mut self, db: u8, words: &[impl AsRef<[u8]>]) -> anyhow::Result<()> {
        self.execute(&transaction_of(db, words)?)
    }

    /// Runs one command from the files. Like Redis, this skips a command that does not apply to the
    /// existing data, such as one for the wrong type. Any other error fails the load, because the
    /// data would differ from Redis's.
    fn execute(&mut self, transaction: &Transaction) -> anyhow::Result<()> {
        let keystore = &self.loaded.state.keystore;
        let view =
            View { keystore, is_next_entry: false, now: self.now, facts: &ServerInfo::default };
        let done = transaction.run(&view, &mut self.scripts, Budget::UNLIMITED);
        self.scripts.take_cpu_time();
        if let Reply::Error(why) = &done.reply {
            let name = transaction.parts().commands().flatten().next().unwrap_or_default();
            let failure =
                format!("its command {} fails: {}", name.escape_ascii(), why.escape_ascii());
            ensure!(SKIPPED_ERRORS.iter().any(|it| why.starts_with(it.as_bytes())), failure);
            self.skipped_commands.get_or_insert((failure, 0)).1 += 1;
        }
        self.apply_effects(done.effects(None, Reply::ENCODED_OK));
        Ok(())
    }

    fn apply_effects(&mut self, effects: Effects<'_>) {
        self.apply(Action::Effects(effects));
    }

    fn apply(&mut self, action: Action<'_>) {
        let ReplayedState { keystore, meta } = &mut self.loaded.state;
        meta.index += 1;
        keystore.apply(meta.index, &Command::new(self.now, None, action));
        if meta.index.is_multiple_of(SWEEP_INTERVAL_ENTRIES) {
            keystore.sweep(64 * SWEEP_INTERVAL_ENTRIES as usize);
        }
    }
}
