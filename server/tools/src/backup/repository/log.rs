//! Stores the log alongside the backups, in files called *excerpts*. This lets a restore reach any
//! point in time since the oldest backup.
//!
//! The leader adds new entries, and so does every server when it stops, and a follower whose
//! repository is unshared. The servers need not coordinate, because committed entries are identical
//! on all of them and excerpts may overlap.
//!
//! A [`Generation`] is the set of files that one cluster wrote between its start and being wiped.

use std::io::{Read as _, Write as _};
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::ensure;
use cluster::control::Shipped;
use cluster::ids::ClusterId;
use raft::{Entry, Index};
use state::command::Payload;
use storage::files::File;
use storage::keystore_file::KeystoreFileError;
use storage::log_file::{LogReader, read_excerpt, write_excerpt};

use super::{FileListing, Generation, Repository, format_file_name, is_damage, parse_file_name};

pub(super) const SUFFIX: &str = ".entries";

/// The approximate maximum size of an excerpt. An excerpt is read and written in one piece.
const MAX_EXCERPT_BYTES: usize = 16 * 1024 * 1024;

/// The error that [`read_excerpt`] returns for a newer format.
const NEWER_FORMAT_ERROR: &str = "a newer program wrote it";

type Entries = Vec<Entry<Payload>>;

/// A file that holds a contiguous range of a cluster's log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Excerpt {
    pub(super) first: Index,
    pub(super) last: Index,
    /// The time at which the excerpt was written, in Unix milliseconds. See also
    /// [`Repository::ship_as_follower`].
    pub(super) written_ms: u64,
    pub(super) cluster: ClusterId,
}

impl Excerpt {
    fn parse_name(name: &str) -> Option<Excerpt> {
        let (written_ms, cluster, rest) = parse_file_name(name)?;
        let (first, last) = rest.strip_circumfix('-', SUFFIX)?.split_once('-')?;
        let first = first.parse().ok()?;
        let last = last.parse().ok()?;
        let excerpt = Excerpt { first, last, written_ms, cluster };
        (0 < first && first <= last && last < Index::MAX && excerpt.name() == name)
            .then_some(excerpt)
    }

    pub(super) fn name(&self) -> String {
        let Excerpt { first, last, written_ms, cluster } = *self;
        format_file_name(written_ms, cluster, &format!("-{first}-{last}{SUFFIX}"))
    }
}

/// Returns the excerpts among `names`, sorted by their first entry.
pub(super) fn excerpts_in(names: &FileListing) -> Vec<Excerpt> {
    let mut excerpts: Vec<_> =
        names.iter().filter_map(|(name, _)| Excerpt::parse_name(name)).collect();
    excerpts.sort_unstable();
    excerpts
}

impl Repository {
    /// Adds the entries of `log` up to `commit` that the repository lacks. `shipped` is the last
    /// entry already in the repository, if known. `scratch` is this server's directory.
    ///
    /// # Errors
    /// Fails if the repository cannot be written, or the log cannot be read.
    pub fn ship(
        &self,
        scratch: &Path,
        cluster: ClusterId,
        log: &LogReader,
        shipped: Option<Index>,
        commit: Index,
        now_ms: u64,
    ) -> anyhow::Result<Shipped> {
        // If the caller does not know where the stored log ends, look it up in the current
        // generation.
        let shipped = match shipped {
            Some(last) => Some(last),
            None => {
                let generations = self.generations_of(cluster, &self.names()?)?;
                let own = generations.iter().rfind(|generation| generation.had_begun(now_ms));
                own.and_then(|own| own.excerpts.iter().map(|excerpt| excerpt.last).max())
            }
        };
        let (begin, end) = log.range();
        ensure!(
            shipped.is_none_or(|last| last <= end),
            "the log at the backup location is longer than this cluster's, so it belongs \
                 to an earlier cluster: choose another location with --backup-to"
        );

        // If this server has already discarded the next entries, continue with its oldest one and
        // report the gap.
        let mut next = shipped.map_or(1, |last| last + 1);
        let has_gap = next < begin;
        next = next.max(begin);
        while next <= commit.min(end) {
            next = self.add_excerpt(scratch, cluster, log, next..=commit.min(end), now_ms)? + 1;
        }
        Ok(Shipped { last: next - 1, has_gap })
    }

    /// Like [`Repository::ship`], but for a follower or a server that is stopping. Calls `progress`
    /// after each excerpt.
    ///
    /// A restore takes an excerpt's date to mean that the cluster had no further entries at that
    /// time. This server cannot know that, because it may be lagging while the others keep running.
    /// Its excerpts are therefore dated `clock_ms`, the time of its last entry, instead of the
    /// current time.
    ///
    /// # Errors
    /// Fails like `ship`. Also fails if the new excerpts would leave a gap in the stored log,
    /// because the next leader would continue after them without noticing the gap.
    pub fn ship_as_follower(
        &self,
        scratch: &Path,
        cluster: ClusterId,
        log: &LogReader,
        (commit, clock_ms): (Index, u64),
        progress: impl Fn(),
    ) -> anyhow::Result<()> {
        let generations = self.generations_of(cluster, &self.names()?)?;
        // A clock of 0 means that the cluster has had no write.
        let Some(own) = generations.last().filter(|_| clock_ms > 0) else { return Ok(()) };

        // The date must not precede the generation's start, or the excerpts would be assigned to
        // the previous generation.
        let date_ms = clock_ms.max(own.start_marker().map_or(0, |first| first.taken_ms));
        let (begin, end) = log.range();
        ensure!(
            begin <= own.last_index() + 1,
            "the entries before {begin} are neither at the backup location nor on this server"
        );
        let mut next = own.excerpts.iter().map(|excerpt| excerpt.last + 1).fold(begin, Index::max);
        while next <= commit.min(end) {
            next = self.add_excerpt(scratch, cluster, log, next..=commit.min(end), date_ms)? + 1;
            progress();
        }
        Ok(())
    }

    /// Adds as many of the `wanted` entries as fit into one excerpt, and returns the index of the
    /// last one added.
    fn add_excerpt(
        &self,
        scratch: &Path,
        cluster: ClusterId,
        log: &LogReader,
        wanted: RangeInclusive<Index>,
        written_ms: u64,
    ) -> anyhow::Result<Index> {
        let first = *wanted.start();
        let entries = log.read(first, *wanted.end(), MAX_EXCERPT_BYTES)?;
        let last = first + entries.len() as u64 - 1;
        let name = Excerpt { first, last, written_ms, cluster }.name();
        // Use a unique temporary name, because servers that stop together write the same excerpt.
        let unique_name = name.replace(SUFFIX, &format!("-{:08x}{SUFFIX}", rand::random::<u32>()));
        self.put(&name, &self.backend.temp_path(&unique_name, scratch), |temp_path| {
            let mut file = File::create(temp_path)?;
            file.write_all(&write_excerpt(&entries))?;
            Ok(file.sync_all()?)
        })?;
        Ok(last)
    }

    /// Reads an excerpt, and checks that it holds exactly the entries that its name promises.
    pub(super) fn read_excerpt(&self, excerpt: &Excerpt) -> Result<Entries, KeystoreFileError> {
        let name = excerpt.name();
        let file = self.location.path(&name);
        let mut bytes = Vec::new();
        if let Err(source) =
            self.backend.open(&name).and_then(|(mut it, _)| it.read_to_end(&mut bytes))
        {
            return Err(KeystoreFileError::Io { file, source });
        }
        let matches_name = |entries: &Entries| {
            let index = |entry: Option<&Entry<Payload>>| entry.map(|entry| entry.index);
            (index(entries.first()), index(entries.last()))
                == (Some(excerpt.first), Some(excerpt.last))
        };
        let what = match read_excerpt(&bytes.into()) {
            Ok(entries) if matches_name(&entries) => return Ok(entries),
            Ok(_) => "it has been renamed",
            Err(NEWER_FORMAT_ERROR) => {
                let source =
                    std::io::Error::other(format!("{NEWER_FORMAT_ERROR}: use that program"));
                return Err(KeystoreFileError::Io { file, source });
            }
            Err(what) => what,
        };
        Err(KeystoreFileError::Damaged { file, offset: 0, what, advice: "use another copy of it" })
    }

    /// Returns the log of `generation` after the entry `index`, up to its first gap.
    pub fn log_after<'a>(&'a self, generation: &'a Generation, index: Index) -> StoredLog<'a> {
        let mut log = StoredLog {
            repository: self,
            excerpts: Vec::new(),
            after_index: index,
            last: index,
            first_after_gap: None,
        };
        for excerpt in generation.excerpts.iter().filter(|excerpt| excerpt.last > index) {
            if excerpt.first > log.last + 1 {
                log.first_after_gap = Some(excerpt.first);
                break;
            }
            log.last = log.last.max(excerpt.last);
            log.excerpts.push(excerpt);
        }
        log
    }
}

/// A contiguous range of log entries stored in a repository.
pub struct StoredLog<'a> {
    repository: &'a Repository,
    excerpts: Vec<&'a Excerpt>,
    /// The index of the entry that precedes this range.
    after_index: Index,
    last: Index,
    first_after_gap: Option<Index>,
}

impl StoredLog<'_> {
    /// Returns the index of the last entry.
    pub fn last(&self) -> Index {
        self.last
    }

    /// Returns the index of the first entry after the gap, if this range ends at a gap.
    pub fn first_after_gap(&self) -> Option<Index> {
        self.first_after_gap
    }

    /// Returns the entries up to `to`, in order, keeping one excerpt in memory at a time. A damaged
    /// excerpt is skipped if others contain its entries. An error is a [`KeystoreFileError`], and
    /// ends the iteration.
    pub fn entries(&self, to: Index) -> impl Iterator<Item = anyhow::Result<Entry<Payload>>> + '_ {
        let mut next = self.after_index + 1;
        let to = to.min(self.last);
        let mut excerpts = self.excerpts.iter();
        let mut buffered = Entries::new().into_iter();
        std::iter::from_fn(move || {
            let mut failed = None;
            while next <= to {
                if let Some(entry) = buffered.find(|entry| entry.index == next) {
                    next += 1;
                    return Some(Ok(entry));
                }

                // The current excerpt is used up or damaged, so read the next one that has the
                // entry.
                let has_next = |excerpt: &&&Excerpt| (excerpt.first..=excerpt.last).contains(&next);
                let Some(excerpt) = excerpts.find(has_next) else { break };
                match self.repository.read_excerpt(excerpt) {
                    Ok(entries) => buffered = entries.into_iter(),
                    Err(error) if is_damage(&error) => failed = Some(error),
                    Err(error) => {
                        failed = Some(error);
                        break;
                    }
                }
            }
            next = to + 1;
            failed.map(|error| Err(error.into()))
        })
    }
}
