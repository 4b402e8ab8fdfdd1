//! The simulated clients, which generate requests and record the replies.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use cluster::forward::WriteIds;
use model::operation::{self, Operation, StoreVerb};
use model::request::{AckFormat, ItemFormat, Request};
use raft::Index;

use crate::answers::parse;
use crate::faults::Fault;
use crate::history::{
    Action, Arithmetic, History, Key, Moment, Op, OpId, Outcome, Seen, Write, key_name,
};
use crate::nameless::Nameless;
use crate::names::Names;
use crate::plan::{Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::Workload;
use crate::watchers::Record;

/// The result of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Replies(BytesMut),
    /// The connection broke, so the outcome is unknown.
    Broken,
    /// The connection was refused, so the batch never arrived.
    Refused,
}

/// A moment, in virtual time and in terms of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct When {
    pub(crate) at: Micros,
    pub(crate) moment: Moment,
    /// The highest index that any replica has applied.
    pub(crate) applied: Index,
    /// See [`Op::hidden_ms`].
    pub(crate) hidden_ms: u64,
}

struct Client {
    rng: Rng,
    /// The last cas token that was seen: key, token, value.
    token: Option<(Key, u64, Bytes)>,
}

/// All clients of a run.
pub(crate) struct Clients {
    plan: WorkPlan,
    clients: Vec<Client>,
    names: Names,
    pub(crate) history: History,
    next_batch: u64,
    /// The first operation and the number of operations of each pending batch.
    out: BTreeMap<u64, (OpId, usize)>,
    nameless: Nameless,
    pub(crate) transactions: Option<Workload>,
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Self {
        let bytes = plan.history_bytes();
        let may_rot = plan.faults.has(Fault::MemoryRot);
        let awaits_watch = !plan.has_explicit_history();
        let watched = Record {
            limits: (bytes, bytes),
            awaits_watch,
            begins_without_values: awaits_watch,
            may_rot,
            ..Record::default()
        };
        let seed = plan.seed;
        let transactions = Workload::new(plan);
        let plan = &plan.work;
        let client = |number| Client { rng: Rng::new(seed, 100 + number), token: None };
        Clients {
            clients: (0..plan.clients as u64).map(client).collect(),
            names: Names::new(seed, plan.clients),
            plan: plan.clone(),
            history: History { watched, ..History::default() },
            next_batch: 0,
            out: BTreeMap::new(),
            nameless: Nameless::default(),
            transactions,
        }
    }

    /// The client's pause before its next batch.
    pub(crate) fn think(&mut self, client: usize) -> Micros {
        self.clients[client].rng.around(self.plan.think).max(100)
    }

    /// Whether it asks a server that may not lead, and a random number to choose the server.
    pub(crate) fn choose(&mut self, client: usize) -> (bool, u64) {
        let rng = &mut self.clients[client].rng;
        (rng.chance(self.plan.elsewhere_permille), rng.next())
    }

    /// Number of pending batches.
    pub(crate) fn waiting(&self) -> usize {
        self.out.len()
    }

    pub(crate) fn is_out(&self, batch: u64) -> bool {
        self.out.contains_key(&batch)
    }

    /// The client of a pending batch.
    pub(crate) fn sender(&self, batch: u64) -> Option<usize> {
        let (first, _) = self.out.get(&batch)?;
        self.history.ops.get(*first as usize).map(|op| op.client)
    }

    /// The time at which a pending batch was first sent.
    pub(crate) fn sent_at(&self, batch: u64) -> Option<Micros> {
        let (first, _) = self.out.get(&batch).filter(|(_, count)| *count > 0)?;
        self.history.ops.get(*first as usize).map(|op| op.at)
    }

    /// The ids of a batch, if its client has assigned some.
    pub(crate) fn ids(&self, batch: u64) -> WriteIds {
        self.names.ids(batch)
    }

    /// Whether the client has given up this sending.
    pub(crate) fn is_given_up(&self, batch: u64) -> bool {
        self.names.is_given_up(batch)
    }

    /// The time at which the connection of this sending breaks, if it does.
    pub(crate) fn hangs_up(&mut self, client: usize, batch: u64) -> Option<Micros> {
        self.names.hangs_up(client, batch)
    }

    /// Whether this answer leaves the outcome open, and the batch can be sent again.
    pub(crate) fn wants_again(&self, batch: u64, answer: &Answer) -> bool {
        self.names.wants_again(batch, answer)
    }

    /// Sends a batch again. Returns its client and its new number.
    pub(crate) fn again(&mut self, batch: u64) -> Option<(usize, u64)> {
        let entry = self.out.remove(&batch)?;
        let next = self.next_batch;
        self.next_batch += 1;
        self.out.insert(next, entry);
        self.names.again(batch, next);
        Some((self.history.ops[entry.0 as usize].client, next))
    }

    /// Records the writes of `batch` whose outcome the answer to an earlier sending called unknown.
    pub(crate) fn note_unknown_outcomes(&mut self, batch: u64, answer: &Answer) {
        let (Some(&(first, count)), Answer::Replies(text)) = (self.out.get(&batch), answer) else {
            return;
        };
        // A write with an id cannot have `noreply`, so there is one reply for each.
        let mut text = &text[..];
        for number in (first..).take(count) {
            if parse(&self.history.ops[number as usize].action, &mut text) == Some(Outcome::Unknown)
            {
                self.history.reported_unknown.insert(number);
            }
        }
    }

    /// Opens a session without a client. Returns the batch and its request.
    pub(crate) fn ask_for_session(&mut self, session: u64) -> (u64, Vec<Request>) {
        self.names.ask(session, self.next_batch);
        self.open_session(session)
    }

    /// The answer to such a batch. `None` while it is pending.
    pub(crate) fn take_asked(&mut self, batch: u64) -> Option<Answer> {
        self.names.take_asked(batch)
    }

    fn open_session(&mut self, session: u64) -> (u64, Vec<Request>) {
        let batch = self.next_batch;
        self.next_batch += 1;
        self.out.insert(batch, (0, 0));
        let operation = Operation::OpenSession(operation::OpenSession { session });
        (batch, vec![Request::Write { operation, confirm: AckFormat::Outcome }])
    }

    /// The next batch of `client`: its number and requests.
    pub(crate) fn next(&mut self, client: usize, when: When) -> (u64, Vec<Request>) {
        if let Some(session) = self.names.open(client, self.next_batch) {
            self.history.client_sessions.push(session);
            return self.open_session(session);
        }
        let is_named = self.names.names_next(client);
        let first = self.history.ops.len() as OpId;
        let workload = self.transactions.as_mut();
        let actions = match workload.and_then(|workload| workload.next(client, first, is_named)) {
            Some(batch) => batch.into_iter().map(|it| (Action::Transaction(it), false)).collect(),
            None if is_named => self.invent_named(client),
            None => self.invent(client, when),
        };
        let (batch, requests) = self.send(client, when, actions);
        if is_named {
            self.names.assign(client, batch, requests.len());
        }
        (batch, requests)
    }

    /// Invents a batch of writes that can have ids.
    fn invent_named(&mut self, client: usize) -> Vec<(Action, bool)> {
        let count = 1 + self.clients[client].rng.below(self.plan.pipeline) as usize;
        let mut actions = Vec::with_capacity(count);
        while actions.len() < count {
            let number = (self.history.ops.len() + actions.len()) as OpId;
            let (action, _) = self.clients[client].invent(&self.plan, number);
            // Writes without a number cannot have ids: see the witness.
            if matches!(&action, Action::Write { write, .. } if write.is_numbered()) {
                actions.push((action, false));
            }
        }
        actions
    }

    /// Invents a batch of any of memcached's requests.
    fn invent(&mut self, client: usize, when: When) -> Vec<(Action, bool)> {
        let count = 1 + self.clients[client].rng.below(self.plan.pipeline);
        let mut actions = Vec::with_capacity(count as usize);
        while (actions.len() as u64) < count {
            let number = (self.history.ops.len() + actions.len()) as OpId;
            let action = self.clients[client].invent(&self.plan, number);
            if self.nameless.may_begin(&action.0, number, when.at, &self.history.ops) {
                actions.push(action);
            }
        }
        actions
    }

    /// Records a request that was sent before the run, so that no answer is awaited.
    pub(crate) fn record_earlier(&mut self, when: When, action: Action) {
        let (batch, _) = self.send(0, when, vec![(action, false)]);
        self.out.remove(&batch);
    }

    /// Creates a batch with the given actions.
    pub(crate) fn send(
        &mut self,
        client: usize,
        when: When,
        actions: Vec<(Action, bool)>,
    ) -> (u64, Vec<Request>) {
        let batch = self.next_batch;
        self.next_batch += 1;
        let first = self.history.ops.len() as OpId;
        self.out.insert(batch, (first, actions.len()));
        let mut requests = Vec::with_capacity(actions.len());
        for (action, noreply) in actions {
            requests.push(request(&action, self.history.ops.len() as OpId, noreply));
            self.history.ops.push(Op {
                client,
                batch,
                at: when.at,
                call: when.moment,
                ret: None,
                applied_at_ret: 0,
                hidden_ms: 0,
                action,
                outcome: Outcome::Unknown,
            });
        }
        (batch, requests)
    }

    /// Handles the result of a batch. Returns its client, or an error in the answer.
    pub(crate) fn answered(
        &mut self,
        batch: u64,
        requests: &[Request],
        answer: &Answer,
        when: When,
    ) -> Result<usize, String> {
        let Some((first, count)) = self.out.remove(&batch) else {
            return Err(format!("batch {batch} was answered twice"));
        };
        if let Some(client) = self.names.opened(batch, answer) {
            return Ok(client);
        }
        let ops = &mut self.history.ops[first as usize..first as usize + count];
        let client = ops[0].client;
        let mut text = match answer {
            Answer::Broken => return Ok(client),
            // An earlier sending may have arrived.
            Answer::Refused if self.names.ids(batch).is_retry => return Ok(client),
            Answer::Refused => {
                ops.iter_mut().for_each(|op| op.outcome = Outcome::NotExecuted);
                return Ok(client);
            }
            Answer::Replies(text) => &text[..],
        };
        self.names.learn(client, text);
        for (op, request) in ops.iter_mut().zip(requests) {
            if request.noreply() {
                continue;
            }
            op.outcome = parse(&op.action, &mut text).ok_or_else(|| {
                format!("{:?} was answered {:?}", op.action, Bytes::copy_from_slice(text))
            })?;
            if op.outcome != Outcome::Unknown {
                op.ret = Some(when.moment);
                (op.applied_at_ret, op.hidden_ms) = (when.applied, when.hidden_ms);
            }
            if let Some(client) = self.clients.get_mut(client) {
                client.learn(op);
            }
            if let (Some(workload), Action::Transaction(transaction), Outcome::Returned(reply)) =
                (&mut self.transactions, &op.action, &op.outcome)
            {
                workload.learn(client, transaction, reply);
            }
        }
        if text.is_empty() {
            Ok(client)
        } else {
            Err(format!("batch {batch}: {} bytes too many in the answer", text.len()))
        }
    }
}

impl Client {
    /// Invents an action, and whether it is without a reply.
    fn invent(&mut self, plan: &WorkPlan, number: OpId) -> (Action, bool) {
        let rng = &mut self.rng;
        let keys = plan.registers + plan.counters + plan.mortals;
        if rng.chance(plan.read_permille) {
            let mut wanted = vec![rng.below(keys) as Key];
            if rng.chance(plan.multi_permille) {
                for _ in 0..rng.between(1, 3) {
                    let key = rng.below(keys) as Key;
                    if !wanted.contains(&key) {
                        wanted.push(key);
                    }
                }
            }
            return (Action::Get { keys: wanted, with_cas: rng.chance(400) }, false);
        }
        let noreply = rng.chance(plan.noreply_permille);
        let key = rng.below(keys) as Key;
        if plan.clear_permille > 0 && rng.chance(plan.clear_permille) {
            let write = match rng.below(3) {
                0 => Write::Flush { later: plan.flushes_later && rng.chance(500) },
                _ => Write::DeletePrefix,
            };
            return (Action::Write { key, write }, false);
        }
        if u64::from(key) >= plan.registers + plan.counters {
            return (Action::Write { key, write: invent_mortal(rng, plan, number) }, noreply);
        }
        if u64::from(key) >= plan.registers {
            return (Action::Write { key, write: invent_counting(rng, number) }, noreply);
        }
        let value = invent_value(rng, plan, number);
        let verb = match rng.below(100) {
            0..50 => StoreVerb::Set,
            50..58 => StoreVerb::Add,
            58..64 => StoreVerb::Replace,
            // Values that only grow would slow down long runs.
            64..67 => StoreVerb::APPEND,
            67..69 => StoreVerb::PREPEND,
            69..78 => return (Action::Write { key, write: Write::Delete }, noreply),
            _ => match self.token.take() {
                Some((key, token, expected)) => {
                    let verb = StoreVerb::Cas(token);
                    let write = Write::Store { verb, value, expected: Some(expected), exptime: 0 };
                    return (Action::Write { key, write }, noreply);
                }
                None => StoreVerb::Set,
            },
        };
        (
            Action::Write { key, write: Write::Store { verb, value, expected: None, exptime: 0 } },
            noreply,
        )
    }

    fn learn(&mut self, op: &Op) {
        let (Action::Get { keys, .. }, Outcome::Values(values)) = (&op.action, &op.outcome) else {
            return;
        };
        for (key, seen) in keys.iter().zip(values) {
            if let Some(Seen { value, cas: Some(cas), .. }) = seen {
                self.token = Some((*key, *cas, value.clone()));
            }
        }
    }
}

/// Invents the action of a client that has not read anything.
pub(crate) fn invent_action(rng: &mut Rng, plan: &WorkPlan, number: OpId) -> Action {
    Client { rng: Rng::new(rng.next(), 0), token: None }.invent(plan, number).0
}

fn invent_counting(rng: &mut Rng, number: OpId) -> Write {
    match rng.below(10) {
        0..6 => Write::Arithmetic { operation: Arithmetic::Incr },
        6..8 => Write::Arithmetic { operation: Arithmetic::Decr },
        8 => Write::Delete,
        _ => {
            let value = Bytes::from((u64::from(number) * 1_000_000).to_string());
            let verb = if rng.chance(500) { StoreVerb::Add } else { StoreVerb::Set };
            Write::Store { verb, value, expected: None, exptime: 0 }
        }
    }
}

/// Invents a write to an item that expires. Half of the values are those of locks.
fn invent_mortal(rng: &mut Rng, plan: &WorkPlan, number: OpId) -> Write {
    if plan.metas && rng.chance(400) {
        return match rng.chance(400) {
            true => Write::Invalidate,
            false => Write::Refresh { ends: rng.chance(200) },
        };
    }
    let verb = match rng.below(10) {
        0..4 => StoreVerb::Set,
        4 => StoreVerb::Add,
        5 => StoreVerb::Replace,
        6 => StoreVerb::APPEND,
        7 => return Write::Delete,
        _ => return Write::Touch { ends: rng.chance(300) },
    };
    let end = if number.is_multiple_of(2) { crate::history::HOLDER } else { "" };
    let value = [&invent_value(rng, plan, number), end.as_bytes()].concat().into();
    Write::Store { verb, value, expected: None, exptime: *rng.pick(&[0, 1, 1, 1, 2, 5, -1]) }
}

/// Invents a unique value.
fn invent_value(rng: &mut Rng, plan: &WorkPlan, number: OpId) -> Bytes {
    let mut value = format!("v{number}.").into_bytes();
    let length = rng.below(plan.value_bytes + 1) as usize;
    if value.len() < length {
        value.resize(length, b'x');
    }
    value.into()
}

fn request(action: &Action, number: OpId, noreply: bool) -> Request {
    match action {
        Action::Get { keys, with_cas } => {
            let keys = keys.iter().map(|key| key_name(*key)).collect();
            Request::Get {
                keys,
                form: if *with_cas { ItemFormat::LinesWithCas } else { ItemFormat::Lines },
            }
        }
        Action::Transaction(transaction) => transaction.request(),
        Action::Write { key, write } => {
            let operation = write.operation(*key, number);
            // Writes that only meta commands have are answered as such.
            let confirm = match write {
                Write::DeletePrefix | Write::Refresh { .. } | Write::Invalidate => {
                    AckFormat::Meta(Bytes::new())
                }
                _ => AckFormat::from_noreply(noreply),
            };
            Request::Write { operation, confirm }
        }
    }
}
