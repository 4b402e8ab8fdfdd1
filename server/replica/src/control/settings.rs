//! Applies the cluster's [settings](model::settings) to this server, and lets the cluster adopt the
//! options that its servers were started with.
//!
//! 1. Each second, a follower reports to the leader which version of the settings it has, and which
//!    of its options differ from those settings.
//! 2. If a majority of the voters has the same differing option, the leader proposes that change.
//! 3. The leader sends the settings to each server that has just started or has an older version.
//!
//! **A server serves no data until a leader has confirmed its settings.** The server could already
//! forward requests, but its own state may be empty or outdated. The leader confirms the settings
//! once it has applied everything that earlier leaders committed and has acted on the options of a
//! majority. A cluster that is restarted with different options therefore uses them from its very
//! first reply.
//!
//! The effective settings are the newest that this server has applied or received from a leader.
//! Both kinds are committed, so the settings never roll back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::control::{OrderOutcome, ToPeer};
use model::settings::{
    AUTH_FILE, CLUSTER_ENABLED, Change, ClusterSettings, DEAD_AFTER, EVICT, EVICT_DATABASES,
    FilePasswords, GIVES_PASSWORD, MEMORY_LIMIT, Options, READS, SWITCHOVER, SettingsReport,
    Source, UNHASHED_USERS, VOTERS,
};
use raft::{Index, NodeId, Term, Time};
use state::keystore::KeystoreLimits;

use super::membership::{Members, live_voters};
use super::network::send_to_peer;
use super::reporter::Reporter;
use super::{ClientPort, Links, LoadBalancers, Settings, elapsed};
use crate::requests::{Driver, Now};

/// How often a follower reports its options to the leader.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// How often a follower reports its options while its settings are unconfirmed.
const REPORT_UNCONFIRMED_EVERY: Duration = Duration::from_millis(200);

/// How long a server's reported options remain valid.
const OPTIONS_VALID_FOR: Duration = Duration::from_secs(3);

/// The maximum time that a leader waits for the options of a majority, or for a change to commit,
/// before it confirms the existing settings.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);

/// This server's effective settings, and the state used to determine them.
pub(super) struct EffectiveSettings {
    settings: Arc<ClusterSettings>,
    is_confirmed: bool,
    options: Options,
    /// This server's own limits, used where the cluster settings have no value.
    own_limits: KeystoreLimits,
    own_lease_reads: bool,
    /// The leader to which this follower last reported its options, and when.
    last_report: Option<(NodeId, Time)>,
    leading: LeaderState,
    /// Whether the settings were reapplied since the last [`EffectiveSettings::take_change`].
    has_changed: bool,
}

/// The state that a leader keeps for the duration of its term. `reports` holds the options that
/// each follower last reported.
#[derive(Default)]
struct LeaderState {
    term: Term,
    since: Time,
    reports: BTreeMap<NodeId, OptionsReport>,
    /// The index of the last proposed change, and when it was proposed.
    proposed: Option<(Index, Time)>,
    /// The last proposed change that came from an operator's order.
    order: Option<Change>,
}

/// A follower's latest report of its options.
struct OptionsReport {
    at: Time,
    options: Options,
    /// The version of the follower's settings, if they are confirmed.
    confirmed: Option<u64>,
    is_answered: bool,
}

impl EffectiveSettings {
    pub(super) fn new(driver: &Driver) -> Self {
        EffectiveSettings {
            settings: Arc::default(),
            is_confirmed: false,
            options: Options::new(),
            own_limits: driver.keystore().limits(),
            own_lease_reads: driver.node().config().lease_reads,
            last_report: None,
            leading: LeaderState::default(),
            has_changed: false,
        }
    }

    pub(super) fn settings(&self) -> &Arc<ClusterSettings> {
        &self.settings
    }

    /// Returns whether a leader has confirmed the settings.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Returns whether the settings or the options may have changed since the last call.
    pub(super) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns whether [`SettingsHandler::tick`] has work that must not wait for the timer.
    #[inline]
    pub(super) fn is_due(&self, driver: &Driver) -> bool {
        !self.is_confirmed || driver.keystore().settings().version() > self.settings.version()
    }
}

/// The effective settings, bundled with the components that they configure.
pub(super) struct SettingsHandler<'a> {
    pub(super) effective_settings: &'a mut EffectiveSettings,
    pub(super) config: &'a Settings,
    pub(super) driver: &'a mut Driver,
    pub(super) members: &'a mut Members,
    pub(super) reporter: &'a mut Reporter,
}

impl SettingsHandler<'_> {
    /// Sets this server's options. Called at startup and whenever its users file changes.
    pub(super) fn set_options(
        &mut self,
        now: Now,
        options: Options,
        devices: &mut (impl ClientPort + LoadBalancers),
    ) {
        (self.effective_settings.options, self.effective_settings.last_report) = (options, None);
        let applied = Arc::clone(self.driver.keystore().settings());
        if applied.version() > self.effective_settings.settings.version() {
            self.effective_settings.settings = applied;
        }
        self.apply_settings(now, devices);
    }

    /// Adopts newly applied settings. A leader then acts on the followers' options, and a follower
    /// reports its own.
    pub(super) fn tick(
        &mut self,
        now: Now,
        devices: &mut (impl Links + ClientPort + LoadBalancers),
    ) {
        let applied = Arc::clone(self.driver.keystore().settings());
        self.adopt_settings(now, applied, false, devices);
        match self.driver.node().leader() {
            Some(_) if self.driver.node().is_leader() => self.tick_as_leader(now, devices),
            Some(leader) => self.report_options(now, leader, devices),
            None => self.effective_settings.last_report = None,
        }
    }

    /// Makes committed settings effective if they are newer. `confirms` is whether they come from a
    /// leader.
    pub(super) fn adopt_settings(
        &mut self,
        now: Now,
        settings: Arc<ClusterSettings>,
        confirms: bool,
        devices: &mut (impl ClientPort + LoadBalancers),
    ) {
        let own = &mut self.effective_settings;
        let is_newer = settings.version() > own.settings.version();
        if is_newer {
            tracing::info!(version = settings.version(), "the cluster's settings have changed");
            let change = settings.set_by_clients_since(&own.settings);
            if own.is_confirmed && !change.values.is_empty() {
                audit(&change);
            }
            own.settings = settings;
        }
        if is_newer || (confirms && !own.is_confirmed) {
            own.is_confirmed |= confirms;
            self.apply_settings(now, devices);
        }
    }

    /// Passes the effective settings to the components that they affect.
    fn apply_settings(&mut self, now: Now, devices: &mut (impl ClientPort + LoadBalancers)) {
        let EffectiveSettings {
            settings, is_confirmed, options, own_limits, own_lease_reads, ..
        } = &self.effective_settings;
        let is = |name, word: &str| settings.get::<String>(name).map(|value| value == word);
        let limit = settings.get::<u64>(MEMORY_LIMIT);
        let memory_bytes = limit.or(own_limits.memory_bytes).filter(|bytes| *bytes > 0);
        let policy = settings.get(EVICT).unwrap_or(own_limits.policy);
        let databases = settings.get(EVICT_DATABASES).unwrap_or(own_limits.databases);
        let lease_reads = is(READS, "lease").unwrap_or(*own_lease_reads);
        self.driver
            .local
            .set_rules(KeystoreLimits { memory_bytes, policy, databases }, lease_reads);
        let dead_after = settings.at(options, DEAD_AFTER).map(Duration::from_millis);
        self.members
            .set_dead_after(dead_after.unwrap_or(self.config.dead_after), dead_after.is_some());
        let report =
            SettingsReport::new(settings, !is_confirmed, &self.driver.process().info.name, options);
        self.driver.published_mut().settings = report;
        devices.set_client_rules(settings, *is_confirmed);
        self.effective_settings.has_changed = true;
        self.reporter.report(now, self.driver, devices);
    }

    /// Reports to the leader the options that differ from the settings, if a report is due.
    fn report_options(&mut self, now: Now, leader: NodeId, devices: &mut impl Links) {
        let EffectiveSettings { settings, is_confirmed, options, last_report, .. } =
            &mut self.effective_settings;
        let every = if *is_confirmed { REPORT_EVERY } else { REPORT_UNCONFIRMED_EVERY };
        if last_report.is_none_or(|(whom, at)| whom != leader || elapsed(now, at) >= every) {
            let confirmed = is_confirmed.then_some(settings.version());
            let mut differing = settings.adoptable(options);
            if !*is_confirmed {
                differing.extend(
                    options.get(GIVES_PASSWORD).map(|it| (GIVES_PASSWORD.to_owned(), it.clone())),
                );
            }
            let message = ToPeer::Options { confirmed, differing };
            if send_to_peer(leader, &message, devices) {
                *last_report = Some((leader, now.mono_us));
            }
        }
    }

    /// Records the options that a follower reported.
    pub(super) fn handle_options_report(
        &mut self,
        now: Now,
        from: NodeId,
        (confirmed, options): (Option<u64>, Options),
        devices: &mut (impl Links + ClientPort + LoadBalancers),
    ) {
        if self.driver.node().is_leader() {
            let heard = OptionsReport { at: now.mono_us, options, confirmed, is_answered: false };
            self.leading(now).reports.insert(from, heard);
            self.tick(now, devices);
        }
    }

    /// Returns this leader's state, after resetting it if the term has changed.
    fn leading(&mut self, now: Now) -> &mut LeaderState {
        let term = self.driver.node().term();
        let leading = &mut self.effective_settings.leading;
        if leading.term != term {
            *leading = LeaderState { term, since: now.mono_us, ..LeaderState::default() };
        }
        leading
    }

    /// Does the leader's periodic work on the settings. It proposes the options that a majority
    /// shares, and raises the desired number of voters. Once those changes are applied, or after
    /// `DECISION_TIMEOUT`, it confirms the settings and sends them to the followers that lack them.
    fn tick_as_leader(
        &mut self,
        now: Now,
        devices: &mut (impl Links + ClientPort + LoadBalancers),
    ) {
        let applied = self.driver.keystore().applied();
        let leading = self.leading(now);
        leading.reports.retain(|_, heard| elapsed(now, heard.at) < OPTIONS_VALID_FOR);
        leading.proposed.take_if(|(index, _)| *index <= applied);
        let since = leading.since;
        let has_no_proposal = leading.proposed.is_none();
        if !leads_with_all_applied(self.driver) {
            return;
        }

        // Propose the changes that are due, unless an earlier proposal is not applied yet.
        let mut is_decided = self.has_heard_a_majority();
        if has_no_proposal {
            is_decided &= self.adoption().is_none_or(|change| self.propose(now, &change).is_ok());
            if let Some(change) = self.voter_target_increase(now) {
                // If this fails, the next call retries.
                let _ = self.propose(now, &change);
            }
        }

        // Delay the confirmation while a proposal is pending or a majority has not reported.
        let waits_since = match self.effective_settings.leading.proposed {
            Some((_, at)) => Some(at),
            None => (!is_decided).then_some(since),
        };
        // A cluster that serves only as a shard must not serve keys just because its disks are slow.
        let EffectiveSettings { settings, options, .. } = &self.effective_settings;
        let must_adopt = self.effective_settings.leading.proposed.is_some()
            && options.get(CLUSTER_ENABLED).is_some_and(|it| it == "true")
            && settings.entry(CLUSTER_ENABLED).is_none();
        if must_adopt || waits_since.is_some_and(|since| elapsed(now, since) < DECISION_TIMEOUT) {
            return;
        }

        // Confirm the effective settings. The default settings are never newer, so passing them
        // changes no value. Then reply to the followers whose settings are unconfirmed or older.
        self.adopt_settings(now, Arc::default(), true, devices);
        let EffectiveSettings { settings, leading, .. } = &mut self.effective_settings;
        for (peer, heard) in &mut leading.reports {
            if !heard.is_answered
                && heard.confirmed.is_none_or(|version| version < settings.version())
            {
                let settings = Box::new(ClusterSettings::clone(settings));
                send_to_peer(*peer, &ToPeer::Settings { settings }, devices);
            }
            heard.is_answered = true;
        }
    }

    fn has_heard_a_majority(&self) -> bool {
        let own = self.driver.node().id();
        let voters = || self.driver.node().membership().voters();
        let is_heard =
            |id: &NodeId| *id == own || self.effective_settings.leading.reports.contains_key(id);
        2 * voters().filter(is_heard).count() > voters().count()
    }

    /// Returns the settings change that the servers' options call for, if any. An option is adopted
    /// if a majority of the voters was started with the same value, and the cluster settings do not
    /// have that value yet.
    fn adoption(&self) -> Option<Change> {
        let EffectiveSettings { settings, options, leading, .. } = &self.effective_settings;
        let membership = self.driver.node().membership();
        let others = leading.reports.iter().map(|(id, heard)| (*id, &heard.options));
        let mut votes = BTreeMap::<_, usize>::new();
        for (_, options) in others
            .chain([(self.driver.node().id(), options)])
            .filter(|(id, _)| membership.is_voter(*id))
        {
            for option in settings.adoptable(options) {
                *votes.entry(option).or_default() += 1;
            }
        }
        let won = votes.into_iter().filter(|(_, votes)| 2 * votes > membership.voters().count());
        let won: Options = won.map(|(option, _)| option).collect();
        let is_due = !won.is_empty() || settings.is_restored() && self.has_heard_a_majority();
        is_due.then(|| settings.adoption(won)).or_else(|| self.password_reset())
    }

    /// Returns a change that restores the password of the `default` user, if one is needed.
    ///
    /// A client may have disabled that password at run time, and the cluster settings store this.
    /// If a server is then started with a password for `default`, the stored settings must not
    /// override it. The change makes the servers' configuration files define that user again.
    fn password_reset(&self) -> Option<Change> {
        let EffectiveSettings { settings, options, leading, is_confirmed, .. } =
            &self.effective_settings;
        let waiting = leading.reports.values().filter(|it| !it.is_answered).map(|it| &it.options);
        let mut starting = waiting.chain((!is_confirmed).then_some(options));
        starting.any(|it| it.contains_key(GIVES_PASSWORD)).then(|| settings.password_reset())?
    }

    /// Returns a change that raises the desired number of voters, if more voters than that are
    /// alive now. The setting thus records the highest number of voters that were alive at once.
    /// Returns `None` during a switchover, which temporarily adds voters.
    fn voter_target_increase(&self, now: Now) -> Option<Change> {
        if self.effective_settings.settings.entry(SWITCHOVER).is_some() {
            return None;
        }
        let wanted = self.effective_settings.settings.get(VOTERS).unwrap_or(0);
        if self.config.is_fixed || self.driver.node().membership().voters().count() <= wanted {
            return None;
        }
        let live = live_voters(self.driver, now);
        (live > wanted).then(|| Change::of(Source::Membership, VOTERS, Some(live.to_string())))
    }

    /// Lowers the desired number of voters by one after an operator has removed a voter.
    pub(super) fn lower_voter_target(&mut self, now: Now) {
        let remaining = self.driver.node().membership().voters().count();
        if let Some(wanted) =
            self.effective_settings.settings.get::<usize>(VOTERS).filter(|it| *it > remaining)
        {
            let change = Change::of(Source::Membership, VOTERS, Some((wanted - 1).to_string()));
            // If this fails, `store status` explains how to accept the lower number.
            let _ = self.propose(now, &change);
        }
    }

    /// Returns whether this server is the leader and has applied every settings change in its log.
    pub(super) fn are_settled(&mut self, now: Now) -> bool {
        leads_with_all_applied(self.driver) && self.leading(now).proposed.is_none()
    }

    pub(super) fn propose(&mut self, now: Now, change: &Change) -> Result<(), OrderOutcome> {
        self.driver.local.configure(now, change)?;
        audit(change);
        self.leading(now).proposed = Some((self.driver.node().last_index(), now.mono_us));
        Ok(())
    }

    /// Executes an operator's settings change. The command repeats the order until it is done.
    pub(super) fn configure(&mut self, now: Now, change: &Change) -> OrderOutcome {
        // A new shard receives the options of its deployment as defaults. Such a change has no order
        // id, and is complete once each of its settings has a value.
        let settings = self.driver.keystore().settings();
        let has_defaults = change.source == Source::Options
            && change.values.keys().all(|name| settings.entry(name).is_some());
        if has_defaults || settings.has_applied(change) {
            return OrderOutcome::Done(change.in_words());
        }
        if let Err(outcome) = self.require_leader() {
            return outcome;
        }
        let wanted = change.values.get(VOTERS);
        let live = live_voters(self.driver, now);
        if wanted.and_then(|it| it.as_ref()?.parse().ok()).is_some_and(|it: usize| it < live) {
            return OrderOutcome::Refused(format!(
                "the cluster has {live} voters that are alive: `store removesrv NAME` removes one"
            ));
        }

        // Propose the change only once, although the order is repeated.
        if self.leading(now).order.as_ref() != Some(change) {
            if let Err(outcome) = self.propose(now, change) {
                return outcome;
            }
            self.leading(now).order = Some(change.clone());
        }
        OrderOutcome::Pending("the change is being committed".to_owned())
    }

    /// Returns the settings as JSON for an operator, including the format that the cluster writes.
    /// The JSON also has what is needed to compare this cluster's passwords with another's, which
    /// is safe because only holders of the cluster key can send orders.
    pub(super) fn read_settings(&self) -> OrderOutcome {
        self.require_leader().err().unwrap_or_else(|| {
            let mut json = serde_json::json!(**self.driver.keystore().settings());
            json["format"] = self.driver.local.version().into();
            let EffectiveSettings { options, is_confirmed, .. } = &self.effective_settings;
            let is_hashing = options.get(AUTH_FILE).is_some_and(|it| it == UNHASHED_USERS);
            json["is_adopting"] = (!is_confirmed || is_hashing || self.adoption().is_some()).into();
            json["file_passwords"] = serde_json::json!(FilePasswords::of(options));
            OrderOutcome::Done(json.to_string())
        })
    }

    fn require_leader(&self) -> Result<(), OrderOutcome> {
        let pending =
            || OrderOutcome::Pending(format!("{} does not lead", self.driver.process().info.name));
        leads_with_all_applied(self.driver).ok_or_else(pending)
    }
}

/// Writes a settings change and its source to the audit log.
fn audit(change: &Change) {
    let by = change.source.in_words();
    tracing::info!(target: base::telemetry::audit::TARGET, by, "{}", change.in_words());
}

/// Returns whether this server is the leader and has applied everything that earlier leaders
/// committed.
fn leads_with_all_applied(driver: &Driver) -> bool {
    let node = driver.node();
    node.is_leader() && node.min_term_at(driver.keystore().applied()) == node.term()
}
