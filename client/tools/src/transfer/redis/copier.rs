//! Copies any source into a cluster, or into all shards of a deployment.
//!
//! Each step covers all destinations before the next step begins:
//!
//! 1. Refuse the copy if it would undo the changes of the cluster's clients.
//! 2. Store the items.
//! 3. Check that the source has not changed in the meantime.
//! 4. Handle the keys that only the cluster has, and complete the journal.

use client_core::api::cluster::Cluster;
use model::shards::Slots;

use super::check::{Forecast, Survey};
use super::client_changes::{Findings, examine};
use super::cluster::SlotFilter;
use super::extra_keys::{ExtraKeys, Sweeper};
use super::extras::Extras;
use super::journal::{Journal, Note};
use super::options::CopyOptions;
use super::origin::Origin;
use super::report::{CHANGED_MEANWHILE, CopyError, Report};
use super::snapshot::RdbFile;
use super::source::Source;
use super::target::{Target, TargetLimits, if_supported};
use crate::transfer::assemble::{ItemSender, Purpose};
use crate::transfer::shards::read_layout;
use crate::transfer::support::has_transactions;

/// Copies a source into one or more clusters, or predicts the result.
#[derive(Debug)]
pub struct Copier {
    from: Origin,
    destinations: Vec<(Cluster, SlotFilter)>,
    options: CopyOptions,
}

impl Copier {
    /// Prepares a copy into the cluster `to`.
    pub fn new(from: Origin, to: &Cluster, options: CopyOptions) -> Self {
        Copier::for_shards(from, [(to, None)], options)
    }

    /// Prepares a copy into these clusters, each of which receives the keys of its slots.
    #[doc(hidden)]
    pub fn for_shards<'a>(
        mut from: Origin,
        shards: impl IntoIterator<Item = (&'a Cluster, Option<&'a Slots>)>,
        mut options: CopyOptions,
    ) -> Self {
        if options.keep || !from.has_all_keys() {
            options.extra_keys = ExtraKeys::Ignore;
        }
        match &mut from {
            Origin::Redis(source) => source.skip_unsupported(options.skip_unsupported),
            Origin::File(file) => file.skips_unsupported = options.skip_unsupported,
            Origin::Memcached { .. } => {}
        }
        let destinations = shards.into_iter().map(|(to, slots)| match slots {
            Some(slots) => (to.pinned(), SlotFilter::of_shard(slots)),
            None => (to.clone(), SlotFilter::default()),
        });
        Copier { from, destinations: destinations.collect(), options }
    }

    /// Copies each item into the database with the same number, and returns one report for each
    /// destination. `progress` is called with the number of newly completed items.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn copy(
        mut self,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Vec<Report>, CopyError> {
        let options = self.options;
        let (targets, examined) = self.examine().await?;
        if let Some(why) = examined.iter().find_map(|it| options.extra_keys.obstacle(&it.0)) {
            return Err(CopyError::Unfit(why.to_owned()));
        }
        let conflicts = Vec::from_iter(examined.iter().flat_map(|it| it.1.conflicts.clone()));
        if !conflicts.is_empty() {
            return Err(CopyError::ClientChanges(conflicts));
        }

        let mut begun = Vec::new();
        let copying = async {
            let mut reports = Vec::new();
            for (to, (mut journal, findings)) in targets.iter().zip(examined) {
                journal.record_start(&to.cluster, options.extra_keys != ExtraKeys::Ignore).await?;
                let rule = journal.write_rule(options.keep);
                findings.expected.into_iter().for_each(|(db, keys)| rule.expect(db, keys));
                let mut sweeper = Sweeper::new(
                    options.extra_keys,
                    options.overwrite,
                    self.from.only_db(),
                    to.filter.clone(),
                );
                let note = |item: &_| sweeper.record_copied(item);
                let stored = self.from.store(to, &rule, note, progress.clone()).await;
                begun.push((sweeper, journal, rule));
                let mut report = stored?;
                if options.skip_unsupported {
                    report.skip_unsupported();
                }
                if !options.keep && report.written.kept > 0 {
                    report.flaw = Some(CHANGED_MEANWHILE.to_owned());
                }
                reports.push(report);
            }
            if let Origin::Redis(source) = &mut self.from
                && reports.iter().all(Report::is_whole)
                && let Some(flaw) = source.verify_copy(&targets, options.keep).await?
            {
                reports.iter_mut().for_each(|report| report.flaw = Some(flaw.clone()));
            }
            Ok(reports)
        };
        let mut copied = copying.await;
        if matches!(copied, Err(CopyError::Store(_))) {
            return copied;
        }

        // No key is removed from any shard unless all of them have a complete copy.
        let is_whole =
            copied.as_ref().is_ok_and(|all: &Vec<Report>| all.iter().all(Report::is_whole));
        for (at, (to, (sweeper, journal, rule))) in targets.iter().zip(begun).enumerate() {
            let report = copied.as_mut().ok().filter(|_| is_whole).map(|all| &mut all[at]);
            if let Err(error) = sweeper.end(&to.cluster, journal, &rule, report).await {
                return copied.and(Err(error));
            }
        }
        copied
    }

    /// Reads the source, and reports for each destination what would make the copy fail or would
    /// not work afterward. Nothing is changed.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn check(mut self, progress: impl Fn(u64)) -> Result<Vec<Forecast>, CopyError> {
        let options = self.options;
        // Fetch the statistics first, so that they do not include the commands of this check.
        let usage = match &mut self.from {
            Origin::Redis(source) => source.usage().await?,
            _ => Vec::new(),
        };
        let (targets, examined) = self.examine().await?;
        let mut forecasts = Vec::new();
        for (to, (mut journal, findings)) in targets.iter().zip(examined) {
            let mut sweeper = Sweeper::new(
                options.extra_keys,
                options.overwrite,
                self.from.only_db(),
                to.filter.clone(),
            );
            let (out, batches) = ItemSender::new(Purpose::Measure);
            let surveying = Survey::of(batches, |item| sweeper.record_copied(item), &progress);
            let (extras, survey) = tokio::join!(self.from.read(to, out), surveying);
            let Extras { mut left, libraries, mut omitted } = extras?;
            libraries.check(&to.cluster, &mut left).await?;
            if options.skip_unsupported {
                omitted.extend(left.take_unsupported().lines());
            }
            let is_complete = left.all() == 0;
            let mut forecast = survey.forecast(left, &to.cluster).await?;
            forecast.notes.extend(omitted.iter().map(|it| format!("a copy would leave out {it}")));
            let problems = &mut forecast.problems;
            problems.extend(options.extra_keys.obstacle(&journal).map(str::to_owned));
            if !findings.conflicts.is_empty() {
                problems.push(CopyError::ClientChanges(findings.conflicts).to_string());
            }
            if is_complete {
                problems.extend(sweeper.predict(&to.cluster, &mut journal).await?);
            }
            forecasts.push(forecast);
        }
        if let Origin::Redis(source) = &mut self.from
            && let Some((to, forecast)) = targets.first().zip(forecasts.first_mut())
        {
            source.check_servers(&usage, &to.cluster, forecast).await?;
        }
        Ok(forecasts)
    }

    /// Reads the limits and the journal of each destination, and looks for its clients' changes.
    async fn examine(&mut self) -> Result<(Vec<Target>, Vec<(Journal, Findings)>), CopyError> {
        let mut targets = Vec::new();
        let mut journals = Vec::new();
        for (cluster, filter) in self.destinations.iter().cloned() {
            let has_transactions = !self.from.is_cache() || has_transactions(&cluster).await?;
            // Each shard has its own journal and cas tokens, so it needs its own destination. A user
            // who may not read the layout gets no journal either.
            if has_transactions
                && !cluster.is_pinned()
                && if_supported(read_layout(&cluster).await)?.flatten().is_some()
            {
                let why = "the cluster is a shard, and the other shards were not found: check \
                           `store status`, and copy with `store migrate`";
                return Err(CopyError::Unfit(why.to_owned()));
            }
            let limit = match self.from.is_cache() {
                true => TargetLimits { string_bytes: usize::MAX, last_db: 0 },
                false => TargetLimits::of(&cluster).await?,
            };
            journals.push(match has_transactions {
                true => Journal::read(&cluster, &self.from.names(), self.from.only_db()).await?,
                false => Journal::default(),
            });
            targets.push(Target { cluster, filter, limit, has_transactions });
        }

        // A shard that was added after a copy has received copied keys, but no notes.
        let has_copy = |journal: &Journal| journal.notes.values().any(Note::has_copy);
        let is_repeated = journals.iter().any(has_copy);
        let mut examined = Vec::new();
        for (to, mut journal) in targets.iter().zip(journals) {
            let findings = if self.options.overwrite || !to.has_transactions {
                journal.notes.values_mut().for_each(Note::forget_contents);
                Findings::default()
            } else {
                let distrusts_unnoted = !journal.is_enabled() || is_repeated && !has_copy(&journal);
                examine(&mut self.from, to, &mut journal, self.options, distrusts_unnoted).await?
            };
            examined.push((journal, findings));
        }
        if let Origin::Redis(source) = &mut self.from {
            source.reset_counts();
        }
        Ok((targets, examined))
    }
}

// Shortcuts for copying into one cluster.

impl Source {
    /// Copies each item into the cluster's database with the same number. If `keep` is set,
    /// existing items are not replaced. `progress` is called with the number of newly completed
    /// items. [`Copier`] has more options.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn copy(
        self,
        to: &Cluster,
        keep: bool,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let options = CopyOptions { keep, extra_keys: self.extra_keys, ..CopyOptions::default() };
        Ok(Copier::new(Origin::Redis(self.into()), to, options).copy(progress).await?.remove(0))
    }

    /// Reads all items and the server's command statistics, and reports what would not work in the
    /// cluster. Nothing is changed.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn check(self, to: &Cluster, progress: impl Fn(u64)) -> Result<Forecast, CopyError> {
        let options = CopyOptions { extra_keys: self.extra_keys, ..CopyOptions::default() };
        Ok(Copier::new(Origin::Redis(self.into()), to, options).check(progress).await?.remove(0))
    }
}

impl RdbFile {
    /// Copies the file's items into the cluster, like
    /// [`Source::copy`].
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn copy(
        self,
        to: &Cluster,
        keep: bool,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let options = CopyOptions { keep, ..self.options() };
        Ok(Copier::new(Origin::File(self), to, options).copy(progress).await?.remove(0))
    }

    /// Reports the problems that a copy of the file would have, like
    /// [`Source::check`].
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn check(self, to: &Cluster, progress: impl Fn(u64)) -> Result<Forecast, CopyError> {
        let options = self.options();
        Ok(Copier::new(Origin::File(self), to, options).check(progress).await?.remove(0))
    }

    fn options(&self) -> CopyOptions {
        let RdbFile { extra_keys, skips_unsupported: skip_unsupported, .. } = *self;
        CopyOptions { extra_keys, skip_unsupported, ..CopyOptions::default() }
    }
}
