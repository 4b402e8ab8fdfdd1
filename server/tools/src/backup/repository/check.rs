//! Verifies every byte in a repository, and checks that its log has no gaps.
//!
//! The log is stored in files called *excerpts*. A *generation* is the set of files that one
//! cluster wrote between its start and being wiped.

use raft::Index;
use storage::keystore_file::KeystoreFileError;

use super::generations::clusters_in;
use super::log::{Excerpt, SUFFIX};
use super::{Generation, Repository, backups_in, is_unavailable};
use crate::inspect::verify::{self, Finding, Health};

impl Repository {
    /// Verifies all backups and the log stored with them. If the repository becomes unreachable,
    /// the check stops and reports that as its last finding.
    ///
    /// # Errors
    /// Fails if the repository cannot be listed.
    pub fn verify(&self) -> anyhow::Result<Vec<Finding>> {
        let names = self.names()?;
        let mut findings = Vec::new();
        let checked = clusters_in(&names).into_iter().try_for_each(|cluster| {
            self.generations_of(cluster, &names)?.iter().try_for_each(|generation| {
                self.verify_backups(generation, &mut findings)?;
                self.verify_log(generation, &mut findings)
            })
        });
        let Err(error) = checked else { return Ok(self.without_removed(findings)) };
        let what = format!("{error}; the other files were not checked");
        findings.push(Finding::new(&self.location.path("*"), Health::Unreadable, what));
        Ok(findings)
    }

    /// Verifies the backups of `generation`. Fails only if the repository is unreachable.
    fn verify_backups(
        &self,
        generation: &Generation,
        findings: &mut Vec<Finding>,
    ) -> Result<(), KeystoreFileError> {
        for listed in &generation.backups {
            match self.open_backup(&listed.file) {
                Err(error) if is_unavailable(&error) => return Err(error),
                opened => {
                    findings.extend(verify::check_opened_backup(&self.path(&listed.file), opened));
                }
            }
        }
        Ok(())
    }

    /// Drops the findings for files that a server has removed since they were listed.
    fn without_removed(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let is_unreadable = |finding: &Finding| finding.health == Health::Unreadable;
        if findings.iter().any(is_unreadable)
            && let Ok(names) = self.names()
            && !backups_in(&names).is_empty()
        {
            let existing_paths = names.iter().map(|(name, _)| self.location.path(name));
            let existing_paths: std::collections::BTreeSet<_> = existing_paths.collect();
            findings.retain(|finding| {
                !is_unreadable(finding) || existing_paths.contains(&finding.file)
            });
        }
        findings
    }

    /// Verifies the log of `generation`, summarizing all intact excerpts in one finding. Fails only
    /// if the repository is unreachable.
    fn verify_log(
        &self,
        generation: &Generation,
        findings: &mut Vec<Finding>,
    ) -> Result<(), KeystoreFileError> {
        let mut intact = Vec::new();
        for excerpt in &generation.excerpts {
            match self.read_excerpt(excerpt) {
                Ok(_) => intact.push(excerpt),
                Err(error) if is_unavailable(&error) => return Err(error),
                Err(error) => {
                    let path = self.location.path(&excerpt.name());
                    let entries = Some((excerpt.first, excerpt.last));
                    let (health, what) = match error {
                        KeystoreFileError::Damaged { what, .. } => {
                            (Health::Damaged, what.to_owned())
                        }
                        KeystoreFileError::Io { source, .. } => {
                            (Health::Unreadable, source.to_string())
                        }
                        other => (Health::Unreadable, other.to_string()),
                    };
                    findings.push(Finding { entries, ..Finding::new(&path, health, what) });
                }
            }
        }
        let cluster = generation.cluster;
        if !intact.is_empty() {
            let path = self.location.path(&format!("*-{cluster}-*{SUFFIX}"));
            findings.push(Finding::new(&path, Health::Well, describe_ranges(&intact)));
        }
        if generation.backups.is_empty() {
            let path = self.location.path(&format!("*-{cluster}{}", super::SUFFIX));
            let what = "this cluster has a log here, but no backup to apply it to";
            findings.push(Finding::new(&path, Health::Missing, what));
        }
        findings.extend(log_gaps(generation).into_iter().map(|(first, last)| {
            let path = self.location.path(&format!("*-{cluster}-{first}-{last}{SUFFIX}"));
            let what = format!(
                "the log lacks entries {first} to {last}: a restore cannot continue past \
                     this gap"
            );
            Finding { entries: Some((first, last)), ..Finding::new(&path, Health::Missing, what) }
        }));
        Ok(())
    }
}

/// Describes the entries in `excerpts`, for example `the log has entries 1 to 10, then 21 to 30`.
fn describe_ranges(excerpts: &[&Excerpt]) -> String {
    let mut what = "the log has entries".to_owned();
    let mut last = None::<Index>;
    for excerpt in excerpts {
        match last {
            Some(last) if excerpt.first <= last.saturating_add(1) => {}
            Some(last) => what.push_str(&format!(" to {last}, then {}", excerpt.first)),
            None => what.push_str(&format!(" {}", excerpt.first)),
        }
        last = last.max(Some(excerpt.last));
    }
    format!("{what} to {}", last.unwrap_or(0))
}

/// Returns the first and last index of each gap between the oldest backup and the end of the log.
fn log_gaps(generation: &Generation) -> Vec<(Index, Index)> {
    let mut backups = generation.backups_by_index();
    // Skip the backup that marks the start of the generation. It is never removed, but the log
    // after it is pruned as usual, which would look like a gap.
    if backups.len() > 1 {
        backups.retain(|(kept, _)| Some(*kept) != generation.start_marker());
    }
    let mut reached = backups.first().map(|(_, oldest)| oldest.index);
    let mut gaps = Vec::new();
    for excerpt in &generation.excerpts {
        if let Some(reached) = reached.filter(|reached| excerpt.first - 1 > *reached) {
            gaps.push((reached + 1, excerpt.first - 1));
        }
        reached = reached.max(Some(excerpt.last));
    }
    gaps
}
