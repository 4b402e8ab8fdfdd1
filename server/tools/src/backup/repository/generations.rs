//! Tells apart the clusters that have written to one place.
//!
//! Their ids do that, with one exception. The id of a fixed cluster follows from its list of servers,
//! so it is the same after a wipe. Each such start is a *generation*:
//!
//! ```text
//! 12:00  entry 5000, clock 11:59   generation 1
//! 13:00  entry 7000, clock 12:59
//! 13:20  entry    3, clock 13:19   generation 2: an earlier entry cannot have a later clock
//! 14:20  entry 9000, clock 14:19
//! ```
//!
//! A date alone proves nothing, as the clock of the server that wrote a backup may have been wrong.
//! The first backup of a generation is the proof, so a new cluster writes one at once, and keeps it.

use std::collections::BTreeSet;

use cluster::ids::ClusterId;
use raft::Index;
use storage::backup_file::BackupMeta;
use storage::keystore_file::KeystoreFileError;

use super::log::{Excerpt, excerpts_in};
use super::{Kept, Names, Repository, backups_in, is_away};

/// A backup with its head.
#[derive(Debug)]
pub struct Listed {
    /// What its name says.
    pub kept: Kept,
    /// What its head says.
    pub about: Result<BackupMeta, KeystoreFileError>,
}

/// The files of one cluster, from its start until it was wiped.
#[derive(Debug)]
pub struct Generation {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// Counts from 1. `None`: the place has no other generation of this cluster.
    pub number: Option<usize>,
    /// The backups, by their dates.
    pub backups: Vec<Listed>,
    /// The log, by first entries.
    pub(super) excerpts: Vec<Excerpt>,
}

impl Generation {
    /// The cluster's id, with `.2` for the second of several generations.
    pub fn name(&self) -> String {
        match self.number {
            None => self.cluster.to_string(),
            Some(number) => format!("{}.{number}", self.cluster),
        }
    }

    /// The backups whose heads were read, by their last entries.
    pub fn by_index(&self) -> Vec<(&Kept, &BackupMeta)> {
        let known =
            self.backups.iter().filter_map(|one| Some((&one.kept, one.about.as_ref().ok()?)));
        let mut known: Vec<_> = known.collect();
        known.sort_by_key(|(_, about)| about.index);
        known
    }

    /// The last entry that a backup or the log has.
    pub fn last(&self) -> Index {
        let backups = self.by_index().into_iter().map(|(_, about)| about.index);
        backups.chain(self.excerpts.iter().map(|excerpt| excerpt.last)).max().unwrap_or(0)
    }

    /// The latest time at which the cluster is known to have had no entry behind `index`, in unix
    /// milliseconds. It is the date of a backup, or that of the end of the log.
    pub fn unchanged_until_ms(&self, index: Index) -> u64 {
        let backups = self.by_index().into_iter().map(|(_, about)| (about.index, about.taken_ms));
        let excerpts = self.excerpts.iter().map(|excerpt| (excerpt.last, excerpt.written_ms));
        let (later, earlier): (Vec<_>, Vec<_>) =
            backups.chain(excerpts).partition(|(last, _)| *last > index);
        // A date from then on is that of a wrong clock, or of one of several excerpts written together.
        let changed_ms = later.into_iter().map(|(_, date)| date).min().unwrap_or(u64::MAX);
        earlier
            .into_iter()
            .map(|(_, date)| date)
            .filter(|date| *date < changed_ms)
            .max()
            .unwrap_or(0)
    }

    /// The backup that tells this generation from the one before it.
    pub(super) fn proof(&self) -> Option<&Kept> {
        self.backups.first().filter(|_| self.number > Some(1)).map(|first| &first.kept)
    }

    /// Whether the generation had begun at that time. The first one always had.
    pub(super) fn had_begun(&self, unix_ms: u64) -> bool {
        self.proof().is_none_or(|first| first.taken_ms <= unix_ms)
    }
}

/// Whether a backup and one with an `earlier` date cannot be states of the same log.
fn contradicts(later: &BackupMeta, earlier: &BackupMeta) -> bool {
    match later.index.cmp(&earlier.index) {
        // A cluster without any write has no clock yet.
        std::cmp::Ordering::Less => {
            later.clock_ms > earlier.clock_ms || later.clock_ms == 0 || later.term > earlier.term
        }
        std::cmp::Ordering::Equal => {
            (later.term, later.clock_ms) != (earlier.term, earlier.clock_ms)
        }
        std::cmp::Ordering::Greater => later.term < earlier.term,
    }
}

/// Sorts the files of a cluster into generations, oldest first. There is at least one.
fn split(cluster: ClusterId, backups: Vec<Listed>, excerpts: Vec<Excerpt>) -> Vec<Generation> {
    let empty = || Generation { cluster, number: None, backups: Vec::new(), excerpts: Vec::new() };
    let (mut all, mut current) = (Vec::new(), empty());
    for listed in backups {
        let mut earlier = current.backups.iter().filter_map(|one| one.about.as_ref().ok());
        if listed.about.as_ref().is_ok_and(|later| earlier.any(|one| contradicts(later, one))) {
            all.push(std::mem::replace(&mut current, empty()));
        }
        current.backups.push(listed);
    }
    all.push(current);
    if all.len() > 1 {
        (1..).zip(&mut all).for_each(|(number, generation)| generation.number = Some(number));
    }
    for excerpt in excerpts {
        if let Some(generation) = all.iter_mut().rfind(|one| one.had_begun(excerpt.written_ms)) {
            generation.excerpts.push(excerpt);
        }
    }
    all
}

/// The clusters that have files among `names`.
pub(super) fn clusters_in(names: &Names) -> BTreeSet<ClusterId> {
    let backups = backups_in(names).into_iter().map(|kept| kept.cluster);
    backups.chain(excerpts_in(names).into_iter().map(|excerpt| excerpt.cluster)).collect()
}

impl Repository {
    /// The generations of all clusters that are `wanted`. This reads the heads of their backups.
    ///
    /// # Errors
    /// When the place cannot be listed, or does not answer.
    pub fn generations(
        &self,
        wanted: impl Fn(ClusterId) -> bool,
    ) -> anyhow::Result<Vec<Generation>> {
        let names = self.names()?;
        let mut all = Vec::new();
        for cluster in clusters_in(&names).into_iter().filter(|cluster| wanted(*cluster)) {
            all.extend(self.generations_of(cluster, &names)?);
        }
        Ok(all)
    }

    pub(super) fn generations_of(
        &self,
        cluster: ClusterId,
        names: &Names,
    ) -> Result<Vec<Generation>, KeystoreFileError> {
        let mut backups = Vec::new();
        for kept in backups_in(names).into_iter().filter(|kept| kept.cluster == cluster) {
            match self.about(&kept) {
                Err(error) if is_away(&error) => return Err(error),
                about => backups.push(Listed { kept, about }),
            }
        }
        let mut excerpts = excerpts_in(names);
        excerpts.retain(|excerpt| excerpt.cluster == cluster);
        Ok(split(cluster, backups, excerpts))
    }
}
