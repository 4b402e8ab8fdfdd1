//! Removes old backups, and the log that only they need.
//!
//! Only files that are known to be old are removed. Entries decide which backups are the newest, as
//! dates may be wrong. A damaged backup does not count among those that are kept. Files of other
//! clusters and generations stay, and so does a backup that cannot be read.

use anyhow::Context as _;

use super::{Generation, Kept, Names, Repository, UNFINISHED, begin_of, is_damage};

impl Repository {
    /// Removes all but `keep` backups of the generation of the `newest` one, the part of its log that
    /// leads to no other, and unfinished files of servers that died.
    ///
    /// # Errors
    /// The first file that should perhaps be gone, but stays.
    pub(super) fn prune(&self, newest: &Kept, keep: usize) -> anyhow::Result<()> {
        let names = self.names()?;
        self.remove_all(unfinished(&names, newest))?;
        if super::backups_in(&names).iter().filter(|one| one.cluster == newest.cluster).count()
            <= keep
        {
            return Ok(());
        }
        let generations = self.generations_of(newest.cluster, &names)?;
        match generations.iter().rfind(|generation| generation.had_begun(newest.taken_ms)) {
            Some(generation) => self.prune_generation(generation, newest, keep),
            None => Ok(()),
        }
    }

    fn prune_generation(&self, own: &Generation, newest: &Kept, keep: usize) -> anyhow::Result<()> {
        let newest_second = newest.taken_ms / 1000;
        let mut old = own.by_index();
        // At the same entry, a later date than the newest one's is that of a wrong clock.
        old.sort_by_key(|(kept, about)| (about.index, kept.taken_ms / 1000 <= newest_second));
        let rest = old.split_off(old.len().saturating_sub(keep));
        let mut old: Vec<_> = old.into_iter().map(|(kept, _)| kept).collect();
        let mut unread = None;
        for listed in &own.backups {
            let is_older = rest.iter().all(|(kept, _)| listed.kept.taken_ms < kept.taken_ms);
            match &listed.about {
                Ok(_) => {}
                Err(error) if !is_damage(error) => unread = unread.or(Some(error)),
                Err(_) if is_older && rest.len() >= keep => old.push(&listed.kept),
                Err(_) => {}
            }
        }
        old.retain(|kept| Some(*kept) != own.proof() && kept.taken_ms / 1000 != newest_second);
        self.remove_all(old.iter().map(|kept| kept.name()))?;
        if let Some(error) = unread {
            anyhow::bail!("{error}; it stays, and so does the log, until you remove it");
        }
        // Without an old backup, there is no log that only it needs.
        let Some((_, oldest)) = rest.first().filter(|_| !old.is_empty()) else { return Ok(()) };
        let needless = own.excerpts.iter().filter(|excerpt| excerpt.last <= oldest.index);
        self.remove_all(needless.map(|excerpt| excerpt.name()))
    }

    /// One file that cannot be removed does not protect the others.
    fn remove_all(&self, names: impl Iterator<Item = String>) -> anyhow::Result<()> {
        let mut result = Ok(());
        for name in names {
            let removed = self.files.remove(&name);
            let is_away = removed.as_ref().is_err_and(super::location::is_away);
            result = result.and(removed.context(name));
            if is_away {
                break;
            }
        }
        result
    }
}

/// The files of its cluster that were begun before the `newest` backup, and never finished.
fn unfinished(names: &Names, newest: &Kept) -> impl Iterator<Item = String> {
    names.iter().filter_map(|(name, _)| {
        let (begun_ms, cluster, rest) = begin_of(name)?;
        let is_older = cluster == newest.cluster && begun_ms / 1000 < newest.taken_ms / 1000;
        (is_older && rest.ends_with(UNFINISHED)).then(|| name.clone())
    })
}
