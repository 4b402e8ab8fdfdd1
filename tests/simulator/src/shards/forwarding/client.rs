//! Simulates one plain client, which has one pipeline in flight at a time, on a production connection
//! of any load balancer.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::item::Db;
use model::limits::REQUEST_DEADLINE;
use model::request::WriteIds;
use protocol::Protocol;
use protocol::memcached::write_token;
use raft::Time;

use super::ledger::{AccessId, Ledger};
use super::replies::{self, Reply};
use super::workload::{Composer, Purpose, Request, Role, fixed_keys};
use crate::control::micros;
use crate::oracle::Violation;
use crate::shards::balancer::LoadBalancer;
use crate::shards::invariants::job_number;
use crate::shards::network::Network;
use crate::shards::site::HOSTS;
use crate::transactions::Value;

const PROPER: &str = "a plain client gets only the replies of a single store";

/// The high bits of the library's session ids. The routers' ids are random.
const SESSION_BASE: u64 = 0x11b << 48;

pub(super) struct Client {
    number: usize,
    role: Role,
    connection: Option<Connection>,
    /// The requests of the pipeline that are waiting for their replies.
    in_flight: VecDeque<Request>,
    /// The writes with `noreply` that the pipeline has carried out.
    silent_writes: Vec<AccessId>,
    sent_at: Time,
    /// Whether a request of the pipeline has failed, or its connection has ended.
    has_failed: bool,
    /// The client sends nothing before this time.
    pauses_until: Time,
    /// When a library stops waiting for its replies.
    gives_up_at: Option<Time>,
    session: Session,
    scan: Option<Scan>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Working,
    /// The faults have ended, and the client must complete a pipeline without an error.
    Finishing,
    /// That pipeline is in flight.
    Proving,
    Finished,
}

struct Connection {
    id: u64,
    cluster: usize,
    host: usize,
    process: u32,
    db: Db,
    input: BytesMut,
}

/// The session of a library.
#[derive(Default)]
struct Session {
    id: u64,
    /// Whether new writes may use the session.
    is_usable: bool,
    last_sequence: u64,
    /// The writes to send again.
    unanswered: Vec<Request>,
}

/// A scan in progress, which may continue on another connection.
struct Scan {
    db: Db,
    cursor: String,
    seen: BTreeSet<Bytes>,
}

impl Client {
    pub(super) fn new(number: usize, role: Role) -> Client {
        Client {
            number,
            role,
            connection: None,
            in_flight: VecDeque::new(),
            silent_writes: Vec::new(),
            sent_at: 0,
            has_failed: false,
            pauses_until: 0,
            gives_up_at: None,
            session: Session::default(),
            scan: None,
            stage: Stage::Working,
        }
    }

    pub(super) fn finish(&mut self) {
        self.stage = Stage::Finishing;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    pub(super) fn describe(&self) -> String {
        let Client { number, role, in_flight, connection, .. } = self;
        let input = connection.as_ref().map(|it| &it.input);
        format!("client {number}, {role:?}, waits for {in_flight:?}, and has read {input:?}")
    }

    /// Sends the next pipeline, if it is time for that.
    pub(super) fn advance(&mut self, network: &mut Network, ledger: &mut Ledger) {
        let now = network.now.mono_us;
        if self.connection.is_some()
            && (self.balancer(network).is_none() || self.gives_up_at.is_some_and(|at| at <= now))
        {
            self.disconnect(network);
        }
        let permille = if matches!(self.role, Role::Scanner(_)) { 100 } else { 40 };
        if !self.in_flight.is_empty()
            || self.is_finished()
            || now < self.pauses_until
            || !network.rng.chance(permille)
        {
            return;
        }
        if self.connection.is_none() || network.rng.chance(100) {
            self.connect(network, ledger);
        }
        if self.connection.is_some() {
            let requests = self.compose(network, ledger);
            self.send(requests, network);
        }
    }

    /// Closes the connection. The outcomes of the requests in flight stay unknown, except that a
    /// library retries its writes after a pause.
    pub(super) fn disconnect(&mut self, network: &mut Network) {
        let number = self.number;
        self.balancer(network).into_iter().for_each(|it| _ = it.port.hang_up(number));
        (self.connection, self.gives_up_at) = (None, None);
        self.silent_writes.clear();
        if !self.in_flight.is_empty() {
            network.note(|| format!("client {number} loses {} replies", self.in_flight.len()));
            self.pauses_until = network.now.mono_us + network.rng.below(400_000);
        }
        while let Some(request) = self.in_flight.pop_front() {
            self.fail(request);
        }
    }

    /// Returns the load balancer to which the client is connected, unless its process has ended.
    fn balancer<'a>(&self, network: &'a mut Network) -> Option<&'a mut LoadBalancer> {
        let &Connection { cluster, host, process, .. } = self.connection.as_ref()?;
        network.clusters[cluster].balancers[host].as_mut().filter(|it| it.process == process)
    }

    fn connect(&mut self, network: &mut Network, ledger: &mut Ledger) {
        self.disconnect(network);
        let cluster = network.rng.below(network.clusters.len() as u64) as usize;
        let host = network.rng.below(HOSTS as u64) as usize;
        if let Some(balancer) = &mut network.clusters[cluster].balancers[host] {
            balancer.port.accept_forwarded(self.number, self.role.protocol());
            let (id, process, input) = (ledger.unique_number(), balancer.process, BytesMut::new());
            self.connection = Some(Connection { id, cluster, host, process, db: 0, input });
        }
    }

    fn compose(&mut self, network: &mut Network, ledger: &mut Ledger) -> Vec<Request> {
        if !self.session.unanswered.is_empty() {
            let requests = std::mem::take(&mut self.session.unanswered);
            for request in &requests {
                if let Purpose::Append(writes) = &request.purpose {
                    writes.iter().for_each(|id| ledger.note_retry(*id));
                }
            }
            return requests;
        } else if self.role == Role::Library && !self.session.is_usable {
            let id = SESSION_BASE + ledger.unique_number();
            return vec![Request::new(format!("session {id:x}"), Purpose::OpenSession(id))];
        }

        if self.stage == Stage::Finishing {
            self.stage = Stage::Proving;
        }
        let connection = self.connection.as_mut().expect("the client is connected");
        let mut composer = Composer {
            is_spread: is_spread(network),
            now: network.now.mono_us,
            rng: &mut network.rng,
            ledger,
            connection: connection.id,
            db: connection.db,
            requests: Vec::new(),
        };
        match self.role {
            Role::Redis(databases) => composer.redis_pipeline(databases),
            Role::Worker(databases) => composer.pop(databases),
            Role::Memcached => composer.memcached_pipeline(),
            Role::Scanner(databases) => {
                let db = *composer.rng.pick(databases);
                let start = || Scan { db, cursor: "0".to_owned(), seen: BTreeSet::new() };
                let scan = self.scan.get_or_insert_with(start);
                composer.select(scan.db);
                composer.scan(&scan.cursor);
            }
            Role::Library => {
                composer.library_pipeline();
                for request in &mut composer.requests {
                    self.session.last_sequence += 1;
                    request.sequence = Some(self.session.last_sequence);
                }
            }
        }
        connection.db = composer.db;
        composer.requests
    }

    fn send(&mut self, requests: Vec<Request>, network: &mut Network) {
        let mut text = BytesMut::new();
        let done_below = requests[0].sequence.unwrap_or_default();
        for request in &requests {
            let ids = request.sequence.map(|first_sequence| WriteIds {
                session: self.session.id,
                first_sequence,
                done_below,
                is_retry: request.is_retry,
            });
            encode(self.role.protocol(), request, ids, &mut text);
        }
        let number = self.number;
        if let Some(balancer) = self.balancer(network) {
            balancer.port.send_bytes(number, &text);
        }
        if let Some(Connection { id, cluster, host, db, .. }) = &self.connection {
            network.note(|| {
                let what = match self.role.protocol() {
                    Protocol::Resp => {
                        Vec::from_iter(requests.iter().map(|it| &*it.line)).join("; ")
                    }
                    Protocol::Memcached => text.escape_ascii().to_string(),
                };
                format!("client {number} at {cluster}/{host}, connection {id}, db {db}: {what}")
            });
        }

        // A short timeout often ends a wait for writes that are just being applied.
        let now = network.now.mono_us;
        let is_impatient = self.role == Role::Library && self.stage == Stage::Working;
        self.gives_up_at = (is_impatient && network.rng.chance(300))
            .then(|| now + network.rng.between(2_000, 20_000));
        (self.in_flight, self.sent_at, self.has_failed) = (requests.into(), now, false);
    }

    /// Checks the bytes that the load balancer has written to this client.
    pub(super) fn receive(
        &mut self,
        text: &[u8],
        network: &mut Network,
        ledger: &mut Ledger,
    ) -> Result<(), Violation> {
        let number = self.number;
        let Some(connection) = &mut self.connection else { return Ok(()) };
        connection.input.put_slice(text);
        let mut input = connection.input.split();
        while let Some(request) = self.in_flight.pop_front() {
            if let Purpose::SilentAppend(id) = request.purpose {
                self.silent_writes.push(id);
                continue;
            }
            let mut rest = &input[..];
            let Some(reply) = replies::take(self.role.protocol(), &mut rest) else {
                self.in_flight.push_front(request);
                self.connection.iter_mut().for_each(|it| it.input = input.split());
                return Ok(());
            };
            let bytes = input.len() - rest.len();
            let shown = || input[..bytes.min(160)].escape_ascii().to_string();
            network.note(|| format!("client {number}: {} gets {}", request.line, shown()));
            network.replies += 1;
            let line = request.line.clone();
            if !self.accept(request, reply, network, ledger)? {
                return Err(Violation::new(
                    PROPER,
                    format!("client {number}: {line}: {}", shown()),
                ));
            }
            input.advance(bytes);
        }
        self.end_pipeline(network.now.mono_us, ledger);
        input.is_empty().ok_or_else(|| {
            Violation::new(PROPER, format!("client {number} did not expect {input:?}"))
        })
    }

    fn end_pipeline(&mut self, now: Time, ledger: &mut Ledger) {
        self.gives_up_at = None;
        // A write with `noreply` may have failed unnoticed, but only by missing its deadline.
        let is_prompt = now < self.sent_at + micros(REQUEST_DEADLINE) / 2;
        for id in self.silent_writes.drain(..).filter(|_| is_prompt && !self.has_failed) {
            ledger.acknowledge(id, None, now);
        }
        if self.stage == Stage::Proving {
            let is_done = !self.has_failed && self.scan.is_none();
            self.stage = if is_done { Stage::Finished } else { Stage::Finishing };
        }
    }

    /// Records the reply to a request. Returns whether the reply is proper.
    fn accept(
        &mut self,
        request: Request,
        reply: Reply,
        network: &Network,
        ledger: &mut Ledger,
    ) -> Result<bool, Violation> {
        match reply {
            // The script's keys are in different slots of a database that has just been spread.
            Reply::Value(Value::Error(code))
                if code == "CROSSSLOT"
                    && request.line.starts_with("EVAL ")
                    && is_spread(network)
                    && matches!(&request.purpose, Purpose::Append(ids) if ledger.db_of(ids[0]) == 0) =>
            {
                refuse(&request.purpose, ledger);
            }
            Reply::Value(value) => {
                return self.accept_value(&request.purpose, &value, network.now.mono_us, ledger);
            }
            _ if matches!(request.purpose, Purpose::Local) => return Ok(false),
            Reply::NoSession { .. } if request.sequence.is_none() => return Ok(false),
            Reply::NoSession { may_have_executed } => {
                (self.session.is_usable, self.has_failed) = (false, true);
                if !may_have_executed {
                    refuse(&request.purpose, ledger);
                }
            }
            Reply::NotExecuted => {
                self.has_failed = true;
                refuse(&request.purpose, ledger);
            }
            Reply::Unknown => self.fail(request),
        }
        Ok(true)
    }

    /// Notes that the outcome of `request` is unknown.
    fn fail(&mut self, request: Request) {
        self.has_failed = true;
        if request.sequence.is_some() {
            self.session.unanswered.push(Request { is_retry: true, ..request });
        }
    }

    fn accept_value(
        &mut self,
        purpose: &Purpose,
        value: &Value,
        now: Time,
        ledger: &mut Ledger,
    ) -> Result<bool, Violation> {
        let parts =
            if let Value::Array(parts) = value { parts } else { std::slice::from_ref(value) };
        match (purpose, value) {
            (_, Value::Error(_)) => return Ok(false),
            (Purpose::Local, Value::Ok) | (Purpose::Pop(_), Value::Nil) => {}
            (Purpose::Append(ids), Value::Ok) if self.role.protocol() == Protocol::Memcached => {
                ledger.acknowledge(ids[0], None, now);
            }
            (Purpose::Append(ids), _) if ids.len() == parts.len() => {
                for (id, part) in ids.iter().zip(parts) {
                    let Value::Integer(length) = part else { return Ok(false) };
                    ledger.acknowledge(*id, Some(*length as usize), now);
                }
            }
            (Purpose::Read(ids), _) if ids.len() == parts.len() => {
                for (id, part) in ids.iter().zip(parts) {
                    let Value::Bulk(log) = part else { return Ok(false) };
                    ledger.note_read(*id, log, now)?;
                }
            }
            (Purpose::Increment(key), Value::Integer(count)) => {
                ledger.note_increment(key, *count)?;
            }
            (Purpose::Private(expected), _) => return Ok(self.has_failed || value == expected),
            (Purpose::List, Value::Array(keys)) => {
                let mut keys = keys.clone();
                keys.sort();
                return Ok(keys.into_iter().eq(fixed_keys().map(|key| Value::Bulk(key.into()))));
            }
            (Purpose::Scan, _) if let [Value::Bulk(cursor), Value::Array(keys)] = parts => {
                self.accept_page(cursor, keys)?;
            }
            (Purpose::Push(job), Value::Integer(_)) => ledger.acknowledge_push(*job, now),
            (Purpose::Pop(queue), _) if let [_, Value::Bulk(job)] = parts => {
                ledger.note_pop(queue, job_number(job))?;
            }
            (Purpose::OpenSession(id), Value::Ok) => {
                self.session = Session { id: *id, is_usable: true, ..Session::default() };
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn accept_page(&mut self, cursor: &[u8], keys: &[Value]) -> Result<(), Violation> {
        let mut scan = self.scan.take().expect("a page belongs to a scan");
        for key in keys {
            if let Value::Bulk(key) = key {
                scan.seen.insert(key.clone());
            }
        }
        if cursor != b"0" {
            self.scan = Some(Scan { cursor: String::from_utf8_lossy(cursor).into_owned(), ..scan });
        } else if let Some(key) = fixed_keys().find(|key| !scan.seen.contains(key.as_bytes())) {
            let what = format!("the scan of database {} has missed {key}", scan.db);
            return Err(Violation::new("a scan returns every key that exists throughout", what));
        }
        Ok(())
    }
}

/// Returns whether any shard has spread database 0.
fn is_spread(network: &Network) -> bool {
    network.clusters.iter().filter_map(|it| it.layout()).any(|layout| !layout.is_whole)
}

/// Records that a request was not executed.
fn refuse(purpose: &Purpose, ledger: &mut Ledger) {
    match purpose {
        Purpose::Append(ids) => ids.iter().for_each(|id| ledger.refuse(*id)),
        Purpose::Increment(key) => ledger.refuse_increment(key),
        Purpose::Push(job) => ledger.refuse_push(*job),
        _ => {}
    }
}

fn encode(protocol: Protocol, request: &Request, ids: Option<WriteIds>, out: &mut BytesMut) {
    if protocol == Protocol::Resp {
        out.put(format!("*{}\r\n", request.line.split(' ').count()).as_bytes());
        for arg in request.line.split(' ') {
            out.put(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
        }
        return;
    }
    out.put(request.line.as_bytes());
    if let Some(ids) = ids {
        out.put_u8(b' ');
        write_token(&ids, out);
    }
    out.put_slice(b"\r\n");
    if let Some(block) = &request.block {
        out.put(format!("{block}\r\n").as_bytes());
    }
}
