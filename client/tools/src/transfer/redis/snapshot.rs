//! Loads the items of an RDB file into a cluster. One thread reads the file while several
//! transactions are in flight.

use std::fs::File;
use std::io::{BufReader, Seek};

use client_core::api::cluster::Cluster;
use client_core::error::Error;
use model::commands::replication::{Skipped, lacks_type};
use model::item::ItemType;
use model::limits::{MAX_LONG_KEY_BYTES, MAX_SCRIPTS_BYTES};
use model::rdb::{self, Element, Key, Omissions, Section, Snapshot, ValueType};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::cluster::SlotFilter;
use super::extra_keys::ExtraKeys;
use super::extras::Extras;
use super::libraries::Libraries;
use super::report::{CopyError, Left, Report, SkipReason};
use super::target::{Target, TargetLimits};
use crate::transfer::assemble::{
    CompleteItem, ItemBuilder, ItemSender, Purpose, STRING_PART_BYTES,
};
use crate::transfer::element::DumpedElement;
use crate::transfer::record::{Contents, ExtendedItem};
use crate::transfer::rule::WriteRule;

const BUFFER_BYTES: usize = 256 * 1024;

pub(super) const UNSUPPORTED_ADVICE: &str = "the source has data that the store cannot hold: remove \
     them there, or add --skip-unsupported to copy everything else";

/// A Redis or Valkey RDB file that has been verified as undamaged.
#[derive(Debug)]
pub struct RdbFile {
    file: File,
    keys: u64,
    has_commands: bool,
    pub(super) skips_unsupported: bool,
    pub(super) name: String,
    pub(super) extra_keys: ExtraKeys,
}

impl RdbFile {
    /// Reads the entire file once to verify it, so that no part of a damaged file is ever stored.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is damaged, contains data that this release does not
    /// support, or is only the base of an append-only file.
    pub fn verify(file: File) -> Result<Self, CopyError> {
        let mut sections = Sections::open(&file)?;
        let mut keys = 0;
        let mut has_commands = false;
        while let Some(section) = sections.next()? {
            if section == Section::Auxiliary(b"aof-base".into(), b"1".into()) {
                let why = "it is the base of an append-only file, and lacks the later writes: have \
                     the Redis write a snapshot with BGSAVE";
                return Err(CopyError::Unfit(why.to_owned()));
            }
            keys += u64::from(matches!(section, Section::Key(_)));
            has_commands |= matches!(section, Section::Command(..));
        }
        Ok(RdbFile {
            file,
            keys,
            has_commands,
            skips_unsupported: false,
            name: String::new(),
            extra_keys: ExtraKeys::default(),
        })
    }

    /// Returns the number of keys in the file.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns whether the file has commands among its keys, as that of a Valkey replica may. Such
    /// a file cannot be copied until it has been replayed like an append-only file.
    pub fn has_commands(&self) -> bool {
        self.has_commands
    }

    /// Like [`Source::with_extra_keys`](super::Source::with_extra_keys). Files with the same `name`
    /// count as the same source.
    #[must_use]
    pub fn with_extra_keys(self, extra_keys: ExtraKeys, name: &str) -> Self {
        RdbFile { extra_keys, name: name.to_owned(), ..self }
    }

    /// Sends the items that belong in `to` to `out`.
    pub(super) async fn read(&self, to: &Target, out: ItemSender) -> Result<Extras, CopyError> {
        let SnapshotExtras { mut left, libraries, omissions, skipped, .. } =
            self.loader(to).read(self.handle()?, out).await?;
        omissions.unsupported().into_iter().for_each(|line| left.record_unsupported(line));
        Ok(Extras { left, libraries, omitted: [skipped.lines(), omissions.notes()].concat() })
    }

    /// Stores everything that belongs in `to`, like [`Loader::load`].
    pub(super) async fn store(
        &self,
        to: &Target,
        rule: &WriteRule,
        note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        Ok(self.loader(to).load(self.handle()?, &to.cluster, rule, note, progress).await?.0)
    }

    /// Returns another handle for the file. All handles share one position.
    fn handle(&self) -> Result<File, CopyError> {
        self.file.try_clone().map_err(|error| CopyError::Unfit(error.to_string()))
    }

    fn loader(&self, to: &Target) -> Loader {
        Loader {
            filter: to.filter.clone(),
            limit: to.limit,
            only_db: None,
            map_expiry: |at_ms| at_ms,
            skips_unsupported: self.skips_unsupported,
            skipped: Skipped::default(),
        }
    }
}

/// A snapshot reader whose errors include the byte offset.
struct Sections<'a>(Snapshot<BufReader<&'a File>>);

impl<'a> Sections<'a> {
    fn open(mut file: &'a File) -> Result<Self, CopyError> {
        let rewound = file.rewind().map_err(rdb::Error::Io);
        let opened =
            rewound.and_then(|()| Snapshot::open(BufReader::with_capacity(BUFFER_BYTES, file)));
        opened.map(Sections).map_err(|error| CopyError::Unfit(error.to_string()))
    }

    fn next(&mut self) -> Result<Option<Section>, CopyError> {
        self.0.section().map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &rdb::Error) -> CopyError {
        CopyError::Unfit(format!("{error} (at byte {} of the snapshot)", self.0.position()))
    }
}

/// The options for loading a snapshot.
#[derive(Clone)]
pub(super) struct Loader {
    pub(super) filter: SlotFilter,
    pub(super) limit: TargetLimits,
    /// If set, only this database is loaded.
    pub(super) only_db: Option<u8>,
    /// Maps an expiry time in the snapshot to the value that the cluster should store.
    pub(super) map_expiry: fn(u64) -> u64,
    /// Whether a copy is complete without the data that the store cannot hold, such as keys of
    /// module types and search indexes. The report names them in either case.
    pub(super) skips_unsupported: bool,
    /// The keys that were skipped when other slots of the same snapshot were loaded.
    pub(super) skipped: Skipped,
}

/// Everything in a snapshot other than the items that are sent.
#[derive(Default)]
struct SnapshotExtras {
    /// The keys whose absence makes the copy incomplete.
    left: Left,
    /// The keys that the user has agreed to skip.
    skipped: Skipped,
    scripts: Vec<Vec<u8>>,
    libraries: Libraries,
    omissions: Omissions,
}

impl Loader {
    /// Stores the snapshot's items, function libraries and scripts in the cluster. `rule` decides
    /// which existing items are replaced. `note` is called for each item that is sent. Also
    /// returns the keys that `skips_unsupported` has left out.
    pub(super) async fn load(
        self,
        file: File,
        to: &Cluster,
        rule: &WriteRule,
        note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<(Report, Skipped), CopyError> {
        let skips_unsupported = self.skips_unsupported;
        let (out, wholes) = ItemSender::new(Purpose::Copy);
        let mut scripts = Vec::new();
        let mut libraries = Libraries::default();
        let mut omissions = Omissions::default();
        let mut skipped = Skipped::default();
        let reading = async {
            let rest = self.read(file, out).await?;
            scripts = rest.scripts;
            libraries = rest.libraries;
            omissions = rest.omissions;
            skipped = rest.skipped;
            Ok(rest.left)
        };
        let mut report = Report::of_copy(reading, wholes, to, rule, note, progress).await?;
        libraries.store(to, rule.keep, &mut report).await?;
        for script in scripts {
            // Failing to load a script is not fatal. Loaded scripts are only a cache, and a client
            // that gets `NOSCRIPT` sends its script again.
            match to.command([&b"script"[..], b"load", &script]).await.map_err(Error::from) {
                Err(error) if !error.is_refusal() => return Err(error.into()),
                loaded => omissions.scripts += u64::from(loaded.is_err()),
            }
        }
        let unsupported = omissions.unsupported();
        if !unsupported.is_empty() && !skips_unsupported {
            report.flaw = Some(UNSUPPORTED_ADVICE.to_owned());
        }
        report.omitted = [skipped.lines(), unsupported, omissions.notes()].concat();
        Ok((report, skipped))
    }

    async fn read(self, file: File, out: ItemSender) -> Result<SnapshotExtras, CopyError> {
        let reading = spawn_blocking(move || self.read_blocking(&file, out));
        reading.await.map_err(|error| CopyError::Unfit(error.to_string()))?
    }

    fn read_blocking(self, file: &File, mut out: ItemSender) -> Result<SnapshotExtras, CopyError> {
        let mut sections = Sections::open(file)?;
        let mut rest =
            SnapshotExtras { skipped: self.skipped.clone(), ..SnapshotExtras::default() };
        let runtime = Handle::current();
        let mut script_bytes = 0;
        let mut dropped_scripts = 0;
        let needs_keys = !self.filter.selects_none();
        while let Some(section) = sections.next()?.filter(|_| out.is_open()) {
            match section {
                // The libraries precede the keys, so nothing else is needed from the snapshot.
                Section::Key(_) if !needs_keys => break,
                Section::Key(key) if self.only_db.is_some_and(|db| key.db != u64::from(db)) => {}
                Section::Key(key)
                    if key.name.as_ref().is_some_and(|it| !self.filter.selects(key.db, it)) => {}
                Section::Key(key) => {
                    if let Some(item) = self.item(key, &mut sections, &mut rest, out.purpose)? {
                        runtime.block_on(out.put(item));
                    }
                }
                Section::Auxiliary(name, script) if name == b"lua" => {
                    script_bytes += (size_of_val(&script) + script.len()) as u64;
                    // Leave the other half of the script cache for the applications.
                    if script_bytes <= MAX_SCRIPTS_BYTES / 2 {
                        rest.scripts.push(script);
                    } else {
                        dropped_scripts += 1;
                    }
                }
                Section::Auxiliary(..) => {}
                Section::Library(code) => rest.libraries.add(code),
                Section::Command(..) => {
                    let what = "commands among its keys".to_owned();
                    return Err(sections.failure(&rdb::Error::Unsupported(what)));
                }
            }
        }
        runtime.block_on(out.flush());
        rest.omissions = sections.0.omissions().clone();
        rest.omissions.scripts += dropped_scripts;
        Ok(rest)
    }

    /// Reads an item's value. Returns `None` if the item is skipped or is an empty collection,
    /// which old Redis versions sometimes saved.
    fn item(
        &self,
        key: Key,
        sections: &mut Sections<'_>,
        rest: &mut SnapshotExtras,
        purpose: Purpose,
    ) -> Result<Option<CompleteItem>, CopyError> {
        let Some((item_type, head)) = self.head(key, rest) else { return Ok(None) };
        let limit = self.limit.max_bytes(item_type);
        let mut gathered = ItemBuilder::new(item_type, purpose);

        let mut spooled = Ok(());
        let fits = sections.0.value(limit, &mut |element: Element<'_>| {
            spooled = match element {
                Element::Member(value) if item_type == ItemType::String => value
                    .chunks(STRING_PART_BYTES)
                    .try_for_each(|part| gathered.add(Contents::String(part.into()))),
                element => gathered.push(DumpedElement::of(element, self.map_expiry)),
            };
            if spooled.is_ok() { Ok(()) } else { Err(rdb::Error::Stopped) }
        });
        spooled?;
        if !fits.map_err(|error| sections.failure(&error))? {
            rest.left.record_key(
                SkipReason::TooLarge(limit),
                item_type.name().as_bytes(),
                head.db,
                &head.key,
            );
            return Ok(None);
        }
        Ok(gathered.finish(head)?)
    }

    /// Returns the item without its contents, or `None` if it is skipped.
    fn head(&self, key: Key, rest: &mut SnapshotExtras) -> Option<(ItemType, ExtendedItem)> {
        let SnapshotExtras { left, skipped, .. } = rest;
        let Some(db) = u8::try_from(key.db).ok().filter(|db| *db <= self.limit.last_db) else {
            left.in_other_databases += 1;
            return None;
        };
        let name = key.name.as_deref().unwrap_or(b"...");
        let item_type = match &key.value_type {
            ValueType::Known(item_type) => *item_type,
            ValueType::Other(other) if self.skips_unsupported => {
                skipped.insert(db, name, &lacks_type(other));
                return None;
            }
            ValueType::Other(other) => {
                left.record_key(SkipReason::OtherType, other.as_bytes(), db, name);
                return None;
            }
        };
        if key.name.is_none() || name.len() > MAX_LONG_KEY_BYTES {
            left.record_key(SkipReason::LongKey, item_type.name().as_bytes(), db, name);
            return None;
        }
        let expires_ms = key.expires_ms.map(self.map_expiry);
        Some((item_type, ExtendedItem { expires_ms, ..ExtendedItem::new(db, key.name?) }))
    }
}
