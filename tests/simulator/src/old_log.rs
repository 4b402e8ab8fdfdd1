//! Simulates a start from the files of an old release whose nodes were all stopped.
//!
//! The log begins at entry 1, and passes through one or more old formats. It holds memcached's
//! writes, including locks, flushes and repeated writes of a session. They are part of the clients'
//! history, so the oracle checks them like all others. A majority of the servers has the entries
//! that were acknowledged. The rest of the log is uncommitted, and may survive or be dropped. The
//! servers' own checkpoints and snapshots of that state have an old format, too.
//!
//! In some runs, the operator at first overlooks one server, which keeps running the old release.
//! That server links to no other one, but the others learn its release when they dial it.
//!
//! These rules are checked:
//!
//! - A server that has applied only old entries holds the same items as the reference model, which
//!   applies each entry under the rules of its format.
//! - No request is served before an entry in [`OLDEST_PEER`] or a later format is committed, because
//!   reads follow the rules of the last entry.
//! - A server that finds the overlooked one exits if its own log is still old, instead of going on
//!   to write a format that locks that server out. Otherwise it keeps running.

use model::item::Stamp;
use model::operation::{OpenSession, Operation, StoreVerb};
use model::version::{FIRST_FORMAT, OLDEST_PEER};
use raft::{Body, DurableMark, Entry, HardState, Index, Membership, NodeId, Persist, Term};
use replica::control::{ExitReason, Input};
use replica::requests::outdated_member_message;
use state::command::{Command, Payload, RequestId};

use crate::clients::invent_action;
use crate::clock::true_ms;
use crate::event::Event;
use crate::faults::Fault;
use crate::history::{Action, HOLDER, History, Key, OpId, Outcome, Write, can_be_lock, key_name};
use crate::oracle::{Model, Rules, Violation};
use crate::plan::{Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;

/// The stream of the seed's random numbers. It gives none of the regression seeds an old log.
const STREAM: u64 = 2_000_485;

/// The term of all old entries, and the server that led in it. That server is on host 0.
const TERM: Term = 1;
const LEADER: NodeId = NodeId(1);

/// The session of the old log's client.
const SESSION: u64 = 0x01d_5e55;

const OWN_RULES: &str = "an old log is replayed under its own rules";

/// What the checks know about the old log. It is empty in a run without one.
#[derive(Default)]
pub(crate) struct OldLog {
    /// The state after each entry, beginning with entry 1.
    states: Vec<Model>,
    /// The number of its writes, which are the first operations of the history.
    writes: usize,
    /// The first committed entry in [`OLDEST_PEER`] or a later format.
    current_from: Option<Index>,
    /// The host that still runs the old release, and the time at which the operator upgrades it.
    overlooked: Option<(usize, Micros)>,
    /// The number of times that a server's state was compared with one of `states`.
    pub(crate) checked_replays: u32,
}

impl OldLog {
    /// Returns whether the entry with this index and term is an old one.
    pub(crate) fn has(&self, index: Index, term: Term) -> bool {
        term == TERM && index <= self.states.len() as Index
    }

    /// Returns whether `host` still runs the old release, so that its server cannot start.
    pub(crate) fn is_overlooked(&self, host: usize) -> bool {
        self.overlooked.is_some_and(|(overlooked, _)| overlooked == host)
    }

    /// Notes that the committed entry at `index` has [`OLDEST_PEER`] or a later format.
    pub(crate) fn note_current_entry(&mut self, index: Index) {
        self.current_from.get_or_insert(index);
    }

    /// Checks that no request of the run itself was served under the rules of an old format.
    pub(crate) fn check_replies(&self, history: &History) -> Result<(), Violation> {
        if self.states.is_empty() {
            return Ok(());
        }
        let current_from = self.current_from.unwrap_or(Index::MAX);
        let early = history.ops.iter().enumerate().skip(self.writes).find(|(_, op)| {
            !matches!(op.outcome, Outcome::Unknown | Outcome::NotExecuted)
                && op.applied_at_ret < current_from
        });
        early.map_or(Ok(()), |(number, op)| {
            let what = format!("op {number} has its reply after entry {}", op.applied_at_ret);
            Err(Violation::new("a leader logs a current format before it serves", what))
        })
    }
}

impl Plan {
    /// Gives some runs an old log. Its entries name the first members, so no load balancer may form
    /// the cluster. They evict nothing, so there must be no memory limit.
    pub(crate) fn with_old_log(mut self) -> Self {
        let is_possible = self.slow.is_none()
            && self.work.memory_bytes.is_none()
            && !self.faults.has(Fault::LbLoss);
        if is_possible && Rng::new(self.seed, STREAM).chance(100) {
            self.faults = self.faults.with(Fault::OldLog);
        }
        self
    }
}

/// The old release's leader, which appends entries and applies them to the reference model.
struct Writer {
    rng: Rng,
    work: WorkPlan,
    entries: Vec<Entry<Payload>>,
    states: Vec<Model>,
    model: Model,
}

impl Writer {
    /// Draws the format of each of `count` writes. Half of all logs begin in the first format,
    /// whose rules differ most from the current ones.
    fn draw_formats(&mut self, count: usize) -> Vec<u32> {
        let rng = &mut self.rng;
        let draw =
            |rng: &mut Rng, from: u32| rng.between(from.into(), u64::from(OLDEST_PEER) - 1) as u32;
        let mut format = if rng.chance(500) { FIRST_FORMAT } else { draw(rng, FIRST_FORMAT) };
        let next = |_| {
            if rng.chance(30) {
                format = draw(rng, format);
            }
            format
        };
        (0..count).map(next).collect()
    }

    /// Invents write `number`. The oracle finds the entry of an unacknowledged write only by the
    /// number in it, which not all kinds of writes have.
    fn invent(&mut self, number: OpId, is_acknowledged: bool) -> (Key, Write) {
        let first_mortal = self.work.registers + self.work.counters;
        loop {
            let key = (first_mortal + self.rng.below(self.work.mortals)) as Key;
            if can_be_lock(key) && self.rng.chance(300) {
                let value = format!("v{number}.{HOLDER}").into();
                let exptime = *self.rng.pick(&[1, 5, 60]);
                return (
                    key,
                    Write::Store { verb: StoreVerb::Set, value, expected: None, exptime },
                );
            }
            if let Action::Write { key, write } = invent_action(&mut self.rng, &self.work, number)
                && (is_acknowledged || write.is_numbered())
            {
                return (key, write);
            }
        }
    }

    /// Appends a command, and applies it by advancing the model to its stamp and calling `apply`.
    fn append<T>(&mut self, command: &Command<'_>, apply: impl FnOnce(&mut Model) -> T) -> T {
        let index = self.entries.len() as Index + 1;
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        self.entries.push(Entry { index, term: TERM, body: Body::Command(Payload(bytes.into())) });
        self.model.applied = index;
        self.model.keeps_locks = Rules::of(command.version).locks_survive_flush;
        self.model.expire(command.clock_ms);
        let result = apply(&mut self.model);
        self.states.push(self.model.clone());
        result
    }
}

impl World {
    /// Writes an old log to the disks of the `first` members, if the run has one. That takes a few
    /// seconds of virtual time.
    pub(crate) fn write_old_log(&mut self, first: &Membership) {
        if !self.allowed.has(Fault::OldLog) {
            return;
        }
        let work = &self.plan.work;
        let mut writer = Writer {
            rng: Rng::new(self.plan.seed, STREAM + 1),
            work: WorkPlan {
                mortals: work.mortals.max(4),
                read_permille: 0,
                value_bytes: work.value_bytes.min(100),
                clear_permille: 120,
                flushes_later: true,
                metas: true,
                ..*work
            },
            entries: vec![Entry { index: 1, term: TERM, body: Body::Membership(first.clone()) }],
            states: vec![Model::default()],
            model: Model::default(),
        };
        let acknowledged = writer.rng.between(5, 50) as usize;
        let count = acknowledged + *writer.rng.pick(&[0, 1, 3, 10]);
        for (number, format) in writer.draw_formats(count).into_iter().enumerate() {
            self.now += writer.rng.between(1, 100) * MS;
            self.out.watch.trace.now = self.now;
            self.log_old_write(&mut writer, format, number < acknowledged);
        }
        self.store_old_log(&mut writer);
        self.old_log = OldLog { states: writer.states, writes: count, ..OldLog::default() };
        self.plan.faults_end += self.now;
        if self.plan.servers > 1 && writer.rng.chance(400) {
            let host = writer.rng.below(self.plan.servers as u64) as usize;
            self.old_log.overlooked = Some((host, self.now + writer.rng.between(200, 2_000) * MS));
            self.queue.push(self.now, Event::Overlooked);
        }
    }

    /// Adds one write to the old log and to the clients' history.
    fn log_old_write(&mut self, writer: &mut Writer, version: u32, is_acknowledged: bool) {
        let stamp = Stamp { clock_ms: true_ms(self.now), offset_ms: 0, version };
        let number = self.clients.history.ops.len() as OpId;
        if number == 0 {
            let open = Operation::OpenSession(OpenSession { session: SESSION });
            writer.append(&Command::write(stamp, None, open), |_| ());
        }
        let (key, write) = writer.invent(number, is_acknowledged);
        self.out.watch.trace.note(|| format!("op {number} in format {version}: k{key} {write:?}"));
        let call = self.when();
        self.clients.record_earlier(call, Action::Write { key, write: write.clone() });

        let sequence = u64::from(number) + 1;
        let id = RequestId { session: SESSION, sequence, done_below: sequence };
        let id = writer.rng.chance(500).then_some(id);
        let operation = write.operation(key, number);
        let command = Command::write(stamp, id, operation.borrowed());
        let reply = writer.append(&command, |model| model.apply(number, key, &write, stamp));
        if id.is_some() && writer.rng.chance(200) {
            // A repeat has no effect on the items.
            writer.append(&command, |_| ());
        }
        if is_acknowledged {
            for entry in &writer.entries[self.out.watch.log.len()..] {
                self.out.watch.committed(LEADER, entry);
            }
            let ret = self.when();
            let op = &mut self.clients.history.ops[number as usize];
            (op.ret, op.applied_at_ret) = (Some(ret.moment), ret.applied);
            op.outcome = Outcome::Replied(reply);
        }
    }

    /// Gives each first member a prefix of the old log, and a commit mark that may lag behind.
    fn store_old_log(&mut self, writer: &mut Writer) {
        let committed = self.out.watch.log.len() as Index;
        let end = writer.entries.len() as Index;
        for host in 0..self.plan.servers {
            let last = match host {
                0 => end,
                _ if host <= self.plan.servers / 2 => writer.rng.between(committed, end),
                _ => writer.rng.between(0, end),
            };
            let most = last.min(committed);
            let commit = if writer.rng.chance(300) { most } else { writer.rng.between(0, most) };
            self.out.watch.trace.note(|| format!("h{host} has {last} of {end} old entries"));
            let hard_state = Some(HardState { term: TERM, vote: Some(LEADER) });
            let entries = writer.entries[..last as usize].to_vec();
            let disk = &mut self.hosts[host].disk;
            disk.write(
                Persist { hard_state, entries, commit, mark: DurableMark::default() },
                commit,
            );
            disk.synced();
        }
    }

    /// Lets a server find the overlooked one, or upgrades that one if its time has come.
    pub(crate) fn mind_overlooked(&mut self) {
        let Some((overlooked, until)) = self.old_log.overlooked else { return };
        if self.now >= until {
            return self.upgrade_overlooked();
        }
        let rng = &mut Rng::new(self.plan.seed ^ self.now, STREAM);
        self.queue.push(self.now + 1 + rng.below(self.plan.election_min), Event::Overlooked);
        let host = rng.below(self.plan.servers as u64) as usize;
        let peer = NodeId(overlooked as u64 + 1);
        let is_awake = self.hosts[host].is_awake();
        let Some(process) = &mut self.hosts[host].process else { return };
        let driver = process.driver();
        // Another input could change the log before the server handles this one.
        if !is_awake || !process.inbox.is_empty() || driver.roster().member_info(peer).is_none() {
            return;
        }
        let newest =
            driver.node().newest_command().and_then(|it| Command::decode_stamp(&it.0).ok());
        let format = newest.unwrap_or_else(|| driver.keystore().stamp()).version;
        process.must_refuse = format < OLDEST_PEER;
        self.out
            .watch
            .trace
            .note(|| format!("h{host} in format {format} finds that {peer} is old"));
        self.give(host, Input::OutdatedMember(peer));
    }

    /// Starts the overlooked server with the current release.
    pub(crate) fn upgrade_overlooked(&mut self) {
        if let Some((host, _)) = self.old_log.overlooked.take() {
            self.start(host);
        }
    }

    /// Checks, after a turn, that a server exits exactly if it has found the overlooked one while
    /// its own log was old.
    pub(crate) fn check_refusal(&mut self, host: usize) {
        let Some(process) = &self.hosts[host].process else { return };
        // The turn is not over while it waits for the disk.
        if process.must_refuse && !process.inline && self.out.ended.is_none() {
            return self.fail("no server locks out a member of an old release", format!("h{host}"));
        }
        if let (Some(ExitReason::Refused(why)), Some((overlooked, _))) =
            (&self.out.ended, self.old_log.overlooked)
            && !process.must_refuse
            && *why == outdated_member_message(&self.hosts[overlooked].member_info().name)
        {
            self.fail("a member of an old release stops no upgraded server", format!("h{host}"));
        }
    }

    /// Compares the items of `host` with the reference model, if it has applied only old entries.
    pub(crate) fn check_replay(&mut self, host: usize) {
        let Some(process) = &self.hosts[host].process else { return };
        let keystore = process.driver().keystore();
        let index = keystore.applied();
        let Some(at) = (index as usize).checked_sub(1) else { return };
        let Some(model) = self.old_log.states.get(at) else { return };
        // A keystore counts the items of a deleted prefix until it has swept them.
        let is_comparable = self.out.watch.log.get(at).is_some_and(|entry| entry.term == TERM)
            && keystore.is_settled()
            && !keystore.is_half_applied()
            && process.driver().hidden_ms() == 0
            && !process.rotten;
        if !is_comparable {
            return;
        }
        let other_deadline = model.items.iter().find_map(|(key, item)| {
            let held = keystore.get(&key_name(*key))?.deadline_ms;
            let meant = item.deadline_ms.unwrap_or(0);
            (held != meant).then(|| format!("h{host} lets k{key} expire at {held}, not at {meant}"))
        });
        let difference = self.compare(host, model).err().map(|it| it.detail).or(other_deadline);
        self.old_log.checked_replays += 1;
        if let Some(difference) = difference {
            self.fail(OWN_RULES, format!("after entry {index}, {difference}"));
        }
    }
}
