//! The final phase of a run, in which all faults stop and the cluster must recover.
//!
//! This phase also checks that the session table does not stay full. The leader refuses new
//! sessions while the table is full of active ones, but it must grant one after all clients have
//! been idle for a while.

use model::item::{DATABASES, ItemView};
use model::operation::StoreVerb;
use model::request::Request;
use model::response::Refusal;
use protocol::memcached;
use state::keystore::{Keystore, item_bytes};

use crate::clients::Answer;
use crate::event::Event;
use crate::history::{Action, Key, OpId, Outcome, Reply, Write, db_of, key_name};
use crate::oracle::{Counts, Model, Violation, audits, check_protected, search, witness};
use crate::plan::MAX_HOSTS;
use crate::queue::Micros;
use crate::world::World;

/// The clients continue for this long after the last fault.
const MORE_WORK: Micros = 500_000;

/// The cluster must recover within this time.
const RECOVERY: Micros = 30_000_000;

/// The time for that if data may be lost for good.
const REPAIR_TIMEOUT: Micros = 5_000_000;

/// A write that has begun on a slow disk may still be a reason for another leader within this time.
const AFTERMATH: Micros = 1_100_000;

/// After that, the leader must stay for this long.
const STEADY: Micros = 2_000_000;

const LOOK_EVERY: Micros = 20_000;

/// The item of a probe takes less memory.
const PROBE_BYTES: u64 = 200;

/// The progress of the recovery.
#[derive(Default)]
pub(crate) struct Ending {
    pub(crate) healed_at: Micros,
    /// When the last slow read of a snapshot ends. Healing does not shorten it.
    pub(crate) slow_until: Micros,
    pub(crate) stage: Stage,
    /// The hosts that return only when the others serve.
    pub(crate) away: Vec<usize>,
    /// Meanwhile, the most bytes that each host has had of a snapshot, and when that has last
    /// grown.
    pub(crate) received: [usize; MAX_HOSTS],
    pub(crate) received_at: Micros,
    /// The reads between two rounds.
    census: Vec<OpId>,
}

#[derive(Default)]
pub(crate) enum Stage {
    /// The replicas must agree.
    #[default]
    Settling,
    /// Every server must write and read.
    Probing(Vec<u64>),
    /// The term must not change any more.
    Steady {
        since: Micros,
        term: raft::Term,
    },
    /// The leader must grant a session to a client.
    Asking(u64),
    /// One read of every key, with which the next round begins.
    Census(u64),
    Over,
}

impl Ending {
    pub(crate) fn is_over(&self) -> bool {
        matches!(self.stage, Stage::Over)
    }

    /// Begins again after an earlier fault that was noticed only now. The cluster gets the full
    /// time to recover.
    pub(crate) fn begin_again(&mut self) {
        if !self.is_over() {
            self.stage = Stage::Settling;
        }
    }

    pub(crate) fn clients_stop(&self, now: Micros) -> bool {
        now >= self.healed_at + MORE_WORK
    }
}

impl World {
    /// Removes all faults.
    pub(crate) fn heal(&mut self) {
        self.out.watch.trace.note(|| "everything heals".to_owned());
        if let Some(slow) = self.plan.slow {
            self.judge_slowness(slow);
        }
        self.read_logs();
        self.finish_upgrade();
        self.upgrade_overlooked();
        self.healed = true;
        self.network.heal();
        self.out.paths.heal();
        self.keep_minority_away();
        for host in 0..self.hosts.len() {
            self.hosts[host].disk_mode = crate::host::DiskMode::Fine;
            self.hosts[host].clock.set_rate(self.now, 1_000_000);
            self.resume(host);
            self.hosts[host].fresh_from = 0;
            self.start(host);
        }
        for lb in 0..self.lbs.len() {
            self.start_lb_now(lb);
        }
        self.give_up_transfers();
        self.ending.healed_at = self.now;
        self.queue.push(self.now + MORE_WORK, Event::Ending);
    }

    /// Checks whether the cluster has recovered.
    pub(crate) fn look_at_the_end(&mut self) {
        if !self.healed || self.ending.is_over() {
            return;
        }
        self.queue.push(self.now + LOOK_EVERY, Event::Ending);
        if !self.ending.away.is_empty() {
            return self.look_at_majority();
        }
        if self.rots_anywhere() && self.now > self.ending.healed_at + REPAIR_TIMEOUT {
            // Lost data may block the cluster, but all answers must still be right.
            self.ending.stage = Stage::Over;
            return self.judge();
        }
        let catches_up = self.absent_one_catches_up();
        if self.now > self.ending.healed_at + RECOVERY && !catches_up {
            let unsettled = (!self.settings_have_spread()).then_some("the settings differ");
            let divided = (!self.sentinels_agree()).then_some("the sentinels name no one master");
            let why =
                self.what_is_missing().or(unsettled).or(divided).unwrap_or("requests still fail");
            return self.fail("the cluster recovers", format!("30 s after healing: {why}"));
        }
        self.finish_jobs();
        match &self.ending.stage {
            Stage::Settling if self.has_settled() => {
                let batches = self.probe();
                self.ending.stage = Stage::Probing(batches);
            }
            Stage::Probing(batches) if !batches.iter().any(|batch| self.clients.is_out(*batch)) => {
                let term = self.members().map(|host| self.term_of(host)).max().unwrap_or(0);
                // Removed servers only need an answer.
                let count = self.members().count() + self.lbs.len();
                let served = batches.iter().take(count).all(|batch| self.is_served(*batch))
                    && self.now >= self.ending.healed_at + AFTERMATH
                    // A late order may have removed a server during the probes.
                    && self.membership_is_settled();
                self.ending.stage = match served {
                    true => Stage::Steady { since: self.now, term },
                    false => Stage::Settling,
                };
                if served {
                    self.post_sentinel();
                }
            }
            Stage::Steady { since, term } => {
                let since = *since;
                let term = *term;
                if self.members().any(|host| self.term_of(host) != term) {
                    let what = format!("term {term} did not last, though no fault was left");
                    return self.fail("leadership is steady", what);
                }
                let usurper = self.strays().find(|host| self.leads(*host));
                if let Some(host) = usurper {
                    let what = format!("h{host} leads, though it was removed");
                    return self.fail("leadership is steady", what);
                }
                if self.now >= since + STEADY {
                    self.ask_for_session();
                }
            }
            Stage::Asking(batch) => {
                let batch = *batch;
                if let Some(answer) = self.clients.take_asked(batch) {
                    self.session_asked(&answer);
                }
            }
            Stage::Census(batch) if !self.clients.is_out(*batch) => {
                let batch = *batch;
                match self.is_served(batch) {
                    true => self.next_round(),
                    false => self.ending.stage = Stage::Settling,
                }
            }
            Stage::Settling | Stage::Probing(_) | Stage::Census(_) | Stage::Over => {}
        }
    }

    fn has_settled(&self) -> bool {
        self.what_is_missing().is_none() && self.settings_have_spread() && self.sentinels_agree()
    }

    /// By now, all sessions have been unused for longer than they are protected.
    fn ask_for_session(&mut self) {
        let Some(leader) = self.leader() else { return };
        let (batch, requests) = self.clients.ask_for_session(1 << 63 | self.now);
        self.send_batch(leader, batch, requests);
        self.ending.stage = Stage::Asking(batch);
    }

    /// A request for a session must succeed if there are unused ones.
    fn session_asked(&mut self, answer: &Answer) {
        let refusal = memcached::line_of(Refusal::TooManySessions).as_bytes();
        match answer {
            Answer::Replies(text) if text[..] == *b"OK\r\n" => self.end_round(),
            Answer::Replies(text) if text.starts_with(refusal) => {
                let what = format!("refused {} s after the last use", STEADY / 1_000_000);
                self.fail("a client gets a session while some rest", what);
            }
            _ => self.ending.stage = Stage::Settling,
        }
    }

    /// Ends the round after the recovery. In a long run, the next faults begin.
    fn end_round(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.now < self.plan.churn_until) else {
            self.ending.stage = Stage::Over;
            self.judge();
            return self.meet_other_clusters();
        };
        let when = self.when();
        let actions = vec![(Action::Get { keys: self.keys(), with_cas: false }, false)];
        let client = self.plan.work.clients + leader;
        self.ending.census.push(self.clients.history.ops.len() as OpId);
        let (batch, requests) = self.clients.send(client, when, actions);
        self.send_batch(leader, batch, requests);
        self.ending.stage = Stage::Census(batch);
    }

    fn next_round(&mut self) {
        self.round += 1;
        self.out.watch.trace.note(|| format!("round {} begins", self.round));
        self.healed = false;
        self.ending.stage = Stage::Settling;
        let length = self.plan.next_round(self.round);
        self.allowed = self.allowed_ever.and(self.plan.faults);
        self.network.change(self.plan.network.clone(), self.allowed);
        for host in &mut self.hosts {
            // Removed servers may return now.
            host.unlisted = false;
        }
        self.wake_clients();
        self.queue.push(self.now + self.plan.fault_gap, Event::Fault);
        self.queue.push(self.now + length, Event::Heal);
    }

    fn keys(&self) -> Vec<Key> {
        (0..(self.plan.work.registers + self.plan.work.counters) as Key).collect()
    }

    fn leads(&self, host: usize) -> bool {
        self.hosts[host].driver().is_some_and(|driver| driver.node().is_leader())
    }

    fn term_of(&self, host: usize) -> raft::Term {
        self.hosts[host].driver().map_or(0, |driver| driver.node().term())
    }

    /// The hosts of the committed membership.
    pub(crate) fn members(&self) -> impl Iterator<Item = usize> + '_ {
        let members = &self.out.watch.membership.1.members;
        members.keys().filter_map(|id| self.homes.get(id).copied())
    }

    fn what_is_missing(&self) -> Option<&'static str> {
        if self.clients.waiting() > 0 {
            return Some("requests wait for their answers");
        }
        if let Some(what) = self.what_jobs_lack().filter(|_| self.leader().is_some()) {
            return Some(what);
        }
        if !self.lbs.is_empty() && !self.routers_are_idle() {
            return Some("a load balancer has something left to answer, or is away");
        }
        if self.is_switching() {
            return Some("a switchover is unfinished");
        }
        if !self.membership_is_settled() {
            return Some("the membership is not settled");
        }
        if self.leader().is_none() {
            return Some("nobody leads");
        }
        if !self.writes_newest_format() {
            return Some("the leader does not write the newest format");
        }
        if !self.watchers.are_done() {
            return Some("a watcher has not caught up");
        }
        let count = self.out.watch.log.len() as u64;
        let up_to_date = |host: usize| {
            self.hosts[host].driver().is_some_and(|driver| {
                let status = driver.node().status();
                driver.keystore().applied() == count
                    && status.last_index == count
                    && !driver.keystore().is_half_applied()
            })
        };
        if !self.members().all(up_to_date) {
            return Some("replicas have not applied the same");
        }
        let is_settled = |host: usize| {
            self.hosts[host].driver().is_some_and(|driver| driver.keystore().is_settled())
        };
        if !self.members().all(is_settled) {
            return Some("items whose prefix was deleted are not swept");
        }
        let digests =
            |host: usize| self.hosts[host].driver().map(|driver| driver.keystore().digest());
        let mut digests = self.members().map(digests);
        let first = digests.next();
        if first.is_some_and(|first| digests.any(|digest| digest != first)) {
            return Some("replicas differ, and have not noticed it");
        }
        None
    }

    /// Writes and reads at every member and load balancer. Then asks removed servers, which must
    /// answer, too.
    fn probe(&mut self) -> Vec<u64> {
        let strays: Vec<usize> = self.strays().collect();
        let mut batches = self.probe_members();
        for host in strays {
            batches.push(self.probe_host(host));
        }
        batches
    }

    /// Writes and reads at every running member and load balancer.
    pub(crate) fn probe_members(&mut self) -> Vec<u64> {
        let runs = |host: &usize| self.hosts[*host].process.is_some();
        let members: Vec<usize> = self.members().filter(runs).collect();
        let mut batches = Vec::new();
        for host in members {
            batches.push(self.probe_host(host));
        }
        for lb in 0..self.lbs.len() {
            let client = self.plan.work.clients + self.hosts.len() + lb;
            let (batch, requests) = self.ask_for_all(client, &format!("lb-{}", lb + 1));
            self.send_to_lb(lb, batch, requests);
            batches.push(batch);
        }
        batches
    }

    fn probe_host(&mut self, host: usize) -> u64 {
        let client = self.plan.work.clients + host;
        let (batch, requests) = self.ask_for_all(client, &format!("h{host}"));
        self.send_batch(host, batch, requests);
        batch
    }

    /// A write, and a read of every key. Some are transactions, if the run has them.
    fn ask_for_all(&mut self, client: usize, name: &str) -> (u64, Vec<Request>) {
        let when = self.when();
        let leader = self.leader().and_then(|leader| self.hosts[leader].driver());
        let is_full = leader.is_some_and(|driver| self.is_full_for_good(driver.keystore()));
        if let Some(workload) = &self.clients.transactions
            && !is_full
            && client.is_multiple_of(2)
        {
            let probe = workload.probe(self.clients.history.ops.len() as OpId);
            return self.clients.send(
                client,
                when,
                probe.map(|it| (Action::Transaction(it), false)).into(),
            );
        }
        let value = format!("probe of {name} at {}", self.now).into();
        let write = Write::Store { verb: StoreVerb::Set, value, expected: None, exptime: 0 };
        let write = if is_full { Write::Delete } else { write };
        let actions = vec![
            (Action::Write { key: 0, write }, false),
            (Action::Get { keys: self.keys(), with_cas: true }, false),
        ];
        self.clients.send(client, when, actions)
    }

    /// Whether locks and protected keys, which are never evicted, may leave no room for the item of a probe.
    fn is_full_for_good(&self, keystore: &Keystore) -> bool {
        let work = &self.plan.work;
        let keys = 0..(work.registers + work.counters + work.mortals) as Key;
        let locks = keys.filter_map(|key| keystore.get(&key_name(key))).filter(ItemView::is_lock);
        let bytes = locks.map(|it| item_bytes(it.key.len() + it.value.len(), true));
        let evictable = self.plan.evict_databases();
        let protected = (0..DATABASES).filter(|db| !evictable.contains(*db));
        let bytes = bytes.chain(protected.map(|db| keystore.size(db).bytes));
        work.memory_bytes.is_some_and(|limit| bytes.sum::<u64>() + PROBE_BYTES > limit)
    }

    pub(crate) fn is_served(&self, batch: u64) -> bool {
        let ops = self.clients.history.ops.iter().rev().take_while(|op| op.batch >= batch);
        ops.filter(|op| op.batch == batch).all(|op| {
            matches!(
                op.outcome,
                Outcome::Replied(Reply::Stored | Reply::Deleted | Reply::NotFound)
                    | Outcome::Values(_)
                    | Outcome::Returned(_)
            )
        })
    }

    /// Checks the whole history.
    fn judge(&mut self) {
        self.end_jobs();
        self.note_pops_in_doubt();
        self.note_histories();
        // A leader may have executed entries that are not committed yet.
        for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
            process.replica.driver_mut().keystore_mut().rewind();
        }
        match self.verdict() {
            Ok(counts) => self.counts = counts,
            Err(violation) => self.out.watch.fail(violation),
        }
    }

    fn verdict(&self) -> Result<Counts, Violation> {
        let history = &self.clients.history;
        self.old_log.check_replies(history)?;
        let log = &self.out.watch.log;
        let memory_bytes = self.plan.work.memory_bytes;
        let (model, counts) =
            witness::check(history, log, self.plan.session_limits(), memory_bytes)?;
        check_protected(log, self.plan.evict_databases())?;
        // No order of requests explains why an item was evicted.
        if memory_bytes.is_none() {
            search::check_rounds(history, &self.ending.census)?;
            audits::check(history)?;
        }
        let count = self.out.watch.log.len() as u64;
        let complete = |host: &usize| {
            self.hosts[*host].driver().is_some_and(|driver| {
                driver.keystore().applied() == count && !driver.keystore().is_half_applied()
            })
        };
        self.members().filter(complete).try_for_each(|host| self.compare(host, &model))?;
        Ok(counts)
    }

    /// Compares the keystore of a replica with the result of the log.
    pub(crate) fn compare(&self, host: usize, model: &Model) -> Result<(), Violation> {
        const RULE: &str = "replicas hold the same";
        let Some(driver) = self.hosts[host].driver() else { return Ok(()) };
        let keystore = driver.keystore();
        let count = keystore.len();
        let cas = keystore.cas_counter();
        if (count, cas) != (model.counted() as u64, model.cas) {
            let what = format!(
                "h{host} has {count} items and cas {cas}, the log leads to {} and {}",
                model.counted(),
                model.cas
            );
            return Err(Violation::new(RULE, what));
        }
        for (key, item) in &model.items {
            let held = keystore.get_in(db_of(*key), &key_name(*key));
            let same = held.is_some_and(|held| {
                let entries = held.tree.map(|tree| Vec::from_iter(tree.pieces()).concat());
                // The model of memcached's `append` does not cut a long string into chunks.
                let is_long =
                    item.value.len() >= model::collections::types::Chunks::MIN_STRING_BYTES;
                let has_value = match item.is_string() && !item.is_tree() && is_long {
                    true => *held.string().full_slice() == **item.bytes(),
                    false => {
                        entries.as_deref().unwrap_or(held.value) == item.bytes()
                            && entries.is_some() == item.is_tree()
                    }
                };
                has_value
                    && (held.flags, held.cas) == (item.flags, item.cas)
                    && (held.marks, held.item_type) == (item.marks, item.item_type)
            });
            if !same {
                let what =
                    format!("h{host} holds {held:?} under k{key}, the log leads to {item:?}");
                return Err(Violation::new(RULE, what));
            }
        }
        Ok(())
    }
}
