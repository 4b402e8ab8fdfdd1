//! Describes the *predecessor*, the Redis that this store replaced. The store must write files that
//! the predecessor can read.

use model::commands::draft::Features;
use model::rdb::{Format, REDIS_5, REDIS_7_0, REDIS_7_4, REDIS_8_6, REDIS_8_8, VALKEY_9};
use serde::{Deserialize, Serialize};
use storage::files::Ownership;

use super::{Layout, Source};

/// The auxiliary RDB field in which the store's files record the predecessor's RDB version.
pub(super) const VERSION_FIELD: &str = "store-predecessor";

/// The file format that the predecessor reads, and the owner and permissions of its files. It is
/// stored in the ledger, the store's record of Redis's files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Predecessor {
    format: String,
    /// The newest RDB version that the predecessor reads, if any file has revealed it.
    #[serde(default)]
    pub(super) version: Option<u16>,
    /// Whether the predecessor expects a single-file AOF instead of a manifest.
    pub(super) has_single_aof: bool,
    mode: u32,
    uid: u32,
    gid: u32,
}

impl Predecessor {
    /// Identifies the server that wrote `source`. An AOF of plain commands has no version. The
    /// version then comes from a snapshot beside it, or from `before`, the predecessor known so
    /// far.
    pub(super) fn of(
        source: &Source,
        layout: &Layout,
        before: Option<&Predecessor>,
    ) -> std::io::Result<Self> {
        let Ownership { mode, uid, gid } = Ownership::of(source.path())?;
        let version =
            version_of(source).or_else(|| version_of(&Source::Snapshot(layout.snapshot())));
        // Loading an old backup must not lower the predecessor's known version.
        let version = match before.and_then(|it| it.version) {
            Some(known) if version.is_none_or(|it| it < known.min(REDIS_7_4)) => Some(known),
            _ => version,
        };

        // Choose the format to write. Without a version, a single-file AOF indicates Redis 6, and a
        // manifest without a snapshot indicates Redis 7.
        let format = match (version, source) {
            (Some(VALKEY_9..), _) => Format::Valkey,
            (Some(REDIS_8_8..), _) => Format::Redis88,
            (Some(REDIS_7_0), _) => Format::Redis70,
            (Some(..REDIS_7_0), _) | (None, Source::Aof(_)) => Format::Redis6,
            (Some(_), _) => Format::Redis,
            (None, _) if source.header().is_none() => Format::Redis70,
            (None, _) => before.and_then(|it| it.format.parse().ok()).unwrap_or_default(),
        };
        let has_single_aof = matches!(source, Source::Aof(_)) || format == Format::Redis6;
        let mode = mode | base::os::files::FILE_MODE;
        Ok(Predecessor { format: format.to_string(), version, has_single_aof, mode, uid, gid })
    }

    pub(super) fn format(&self) -> Format {
        match self.format.parse().unwrap_or_default() {
            // The ledger never names the next two formats, which earlier releases do not know.
            Format::Redis if self.version.is_some_and(|it| it < REDIS_8_6) => Format::Redis74,
            Format::Redis if self.version == Some(REDIS_8_6) => Format::Redis86,
            format => format,
        }
    }

    pub(super) fn ownership(&self) -> Ownership {
        Ownership { mode: self.mode, uid: self.uid, gid: self.gid }
    }

    /// Returns why the predecessor could not load data with these features, or `None` if it could.
    pub(super) fn incompatibility(&self, features: Features, layout: &Layout) -> Option<String> {
        let lacks = |version: u16| self.version.is_some_and(|it| it < version);
        let db = features.last_database;
        Some(match () {
            () if u32::from(db) >= layout.databases => {
                format!("database {db} has keys, but `databases` is {}", layout.databases)
            }
            () if features.has_field_expiry && lacks(REDIS_7_4) => {
                "some hash fields have an expiry time".to_owned()
            }
            () if features.has_functions && lacks(REDIS_7_0) => "there are functions".to_owned(),
            () if lacks(REDIS_5) => "the store's files need at least Redis 5".to_owned(),
            () => return None,
        })
    }
}

/// Returns the newest RDB version that the predecessor can read, according to `source`.
///
/// If Redis or Valkey wrote the file, this is the file's own version, because they write the newest
/// version that they can read. A store writes the oldest version possible, so its files record the
/// predecessor's version separately, in `VERSION_FIELD`.
fn version_of(source: &Source) -> Option<u16> {
    let (version, fields) = source.header()?;
    fields.iter().find_map(|[name, value]| match &**name {
        "redis-ver" | "valkey-ver" => Some(version),
        VERSION_FIELD => value.parse().ok(),
        _ => None,
    })
}
