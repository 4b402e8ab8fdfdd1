//! [`Replica`], the handle through which a program proposes commands to its replicated state
//! machine and reads it.
//!
//! Each replica runs a store server on its own thread. A command is submitted to that server as a
//! `set` of a fixed key, and is passed to the state machine when its log entry is applied.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cluster::control::Report;
use frontend::{Batch, BatchOrigin, FinishedBatch, Service};
use model::operation::{Operation, Store, StoreVerb};
use model::request::{AckFormat, Request};
use raft::{Index, NodeId};
use server::config::ServerConfig;
use server::{Embedded, Embedding};
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::config::{MAX_TIMEOUT, ReplicaConfig, State, Status};
use crate::error::{Failure, ProposeError, ReadError, StartError};
use crate::{MAX_COMMAND_BYTES, StateMachine};

/// The extra time to wait after a request's deadline, so that the server can report whether the
/// command may have been executed.
const GRACE: Duration = Duration::from_millis(200);

/// The key under which the server stores each command.
const COMMAND: &[u8] = b"command";

/// A running replica of the state machine `M`. Dropping this handle stops the replica.
pub struct Replica<M: StateMachine> {
    id: NodeId,
    deadline: Duration,
    /// The server that replicates the state machine.
    server: Arc<dyn Service>,
    machine: Arc<Mutex<M>>,
    replies: Arc<Replies<M::Reply>>,
    status: watch::Receiver<Status>,
    stop: CancellationToken,
    ended: watch::Receiver<Option<Result<(), Failure>>>,
}

/// The reason why a request got no reply.
enum NoReply {
    Stopped,
    TimedOut,
}

impl From<NoReply> for ProposeError {
    fn from(why: NoReply) -> Self {
        match why {
            NoReply::Stopped => ProposeError::Stopped,
            NoReply::TimedOut => ProposeError::OutcomeUnknown,
        }
    }
}

impl From<NoReply> for ReadError {
    fn from(why: NoReply) -> Self {
        match why {
            NoReply::Stopped => ReadError::Stopped,
            NoReply::TimedOut => ReadError::NoLeader,
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts member `id` of the network, restoring any state in its directory. `machine` is the
    /// initial state, before the first command.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the replica cannot be started. Nothing is left running in that
    /// case.
    #[expect(clippy::needless_pass_by_value, reason = "the signature is released")]
    pub fn start(id: NodeId, config: ReplicaConfig, machine: M) -> Result<Self, StartError> {
        let reservation = config.network.reserve_id(id)?;
        let settings = config.server_config(id);
        let deadline = config.deadline.min(MAX_TIMEOUT);
        let machine = Arc::new(Mutex::new(machine));
        let replies = Arc::new(Replies::new());
        let program = Program {
            machine: Arc::clone(&machine),
            replies: Arc::clone(&replies),
            snapshot_entries: config.snapshot_entries,
        };
        let embedding = config.network.embedding(id, Box::new(program))?;
        let first = Status { state: State::Follower, term: 0, leader: None };
        let (announce, status) = watch::channel(first);
        let stop = CancellationToken::new();
        let (end, ended) = watch::channel(None);
        let (started, outcome) = std::sync::mpsc::channel();
        let stopping = stop.clone();

        // The replica's thread reports whether the server has started, runs it until it stops, and
        // publishes the outcome after releasing its resources.
        let run = move || {
            let (runtime, server) = match start(settings, embedding) {
                Ok(running) => running,
                Err(error) => {
                    // Release the id before reporting the error, because the caller may retry
                    // immediately.
                    drop(reservation);
                    return drop(started.send(Err(error)));
                }
            };
            let _ = started.send(Ok(server.service()));
            runtime.spawn(publish_status(server.reports(), announce.clone()));
            let ending = runtime.block_on(runtime.spawn(server.run(stopping)));
            let outcome = ending.map_or(Err(Failure::Panicked), Failure::of);
            if let Err(failure) = &outcome {
                tracing::error!(%failure, "replica stopped");
            }
            // Dropping the runtime closes the socket and waits for pending disk I/O.
            drop(runtime);
            drop(reservation);
            announce.send_modify(|status| {
                (status.state, status.leader) = (State::Stopped, None);
            });
            end.send_replace(Some(outcome));
        };
        let thread = std::thread::Builder::new().name(format!("replica-{id}"));
        thread.spawn(run).map_err(StartError::Thread)?;
        let server = outcome.recv().unwrap_or(Err(StartError::Panicked))?;
        Ok(Replica { id, deadline, server, machine, replies, status, stop, ended })
    }

    /// Returns the id of this replica.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns a consistent view of the replica's role, term and leader.
    pub fn status(&self) -> Status {
        *self.status.borrow()
    }

    /// Returns a receiver that is notified when the status changes. Rapid changes may be coalesced.
    pub fn changes(&self) -> watch::Receiver<Status> {
        let mut changes = self.status.clone();
        changes.mark_unchanged();
        changes
    }

    /// Proposes a command, and returns the state machine's reply once a majority has stored the
    /// command and this replica has applied it.
    ///
    /// This can be called on any replica. The replica waits for a leader if there is none, and
    /// forwards the command to it.
    ///
    /// # Errors
    /// The [`ProposeError`] indicates whether the command may have been executed.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, ProposeError> {
        let command = command.into();
        if command.len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge(command.len()));
        }
        let (value, mut pending) = self.replies.register(&command);
        let verb = StoreVerb::Set;
        let key = Bytes::from_static(COMMAND);
        let bytes = value.len();
        let operation = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
        let set = Request::Write { operation, confirm: AckFormat::Outcome };
        let answer = self.submit(vec![set], bytes, FinishedBatch::write_result);
        let outcome = async {
            match answer.await? {
                Ok(()) => (&mut pending.reply).await.ok().map(Ok),
                Err(refusal) if refusal.is_retryable() => Some(Err(ProposeError::NotExecuted)),
                Err(_) => Some(Err(ProposeError::OutcomeUnknown)),
            }
        };
        self.with_timeout(outcome).await?
    }

    /// Runs a linearizable query against the state machine, without adding a log entry.
    ///
    /// The result reflects every command that any replica acknowledged before this call: the leader
    /// confirms its leadership with a majority, and this replica first applies everything committed
    /// by then. `query` runs on the replica's thread, so it should return quickly.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if no leader confirms the read before the deadline, or the replica
    /// has stopped.
    pub async fn read<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        // The server replies to an empty batch once its data is up to date.
        self.query(Vec::new(), query).await
    }

    /// Like [`read`](Self::read), but queries the local state, which may be stale.
    ///
    /// # Errors
    /// Returns [`ReadError::Stopped`] if the replica has stopped, or [`ReadError::NoLeader`] if it
    /// is busy until the deadline.
    pub async fn read_local<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.query(vec![Request::Version], query).await
    }

    /// Runs `query` on the state machine when the server replies to `requests`.
    async fn query<R: Send + 'static>(
        &self,
        requests: Vec<Request>,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let machine = Arc::clone(&self.machine);
        Ok(self.with_timeout(self.submit(requests, 0, move |_| query(&locked(&machine)))).await?)
    }

    /// Submits a batch of requests to the server. `take` processes the reply on the replica's
    /// thread. The future yields `None` if the replica has stopped or found no leader.
    fn submit<T: Send + 'static>(
        &self,
        requests: Vec<Request>,
        bytes: usize,
        take: impl FnOnce(FinishedBatch) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> {
        let (sender, answer) = oneshot::channel();
        let caller = FinishCallback(Mutex::new(Some(move |finished: FinishedBatch| {
            if finished.complete {
                let _ = sender.send(take(finished));
            }
        })));
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, Arc::new(caller));
        batch.waits_for_disk = false;
        self.server.call(batch.with_time_limit(self.deadline));
        async { answer.await.ok() }
    }

    /// Waits for `answer`, failing if the replica stops or the deadline passes first.
    async fn with_timeout<T>(&self, answer: impl Future<Output = Option<T>>) -> Result<T, NoReply> {
        let mut ended = self.ended.clone();
        tokio::select! {
            biased;
            Some(answer) = answer => Ok(answer),
            () = async { drop(ended.wait_for(Option::is_some).await) } => Err(NoReply::Stopped),
            () = tokio::time::sleep(self.deadline + GRACE) => Err(NoReply::TimedOut),
        }
    }

    /// Asks the replica to stop immediately, without transferring leadership.
    ///
    /// As after a crash, acknowledged commands are safe, and the other replicas elect a new leader
    /// if necessary. All pending calls fail with a `Stopped` error.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until the replica has stopped and released its directory, address and threads.
    ///
    /// # Errors
    /// Returns the [`Failure`] if the replica stopped by itself.
    pub async fn stopped(&self) -> Result<(), Failure> {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().unwrap_or(Ok(())),
            Err(_) => Err(Failure::Panicked),
        }
    }
}

impl<M: StateMachine> Drop for Replica<M> {
    fn drop(&mut self) {
        self.stop();
    }
}

impl<M: StateMachine> std::fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("id", &self.id).field("status", &self.status()).finish()
    }
}

/// Invokes a callback when a batch of requests finishes.
struct FinishCallback<F>(Mutex<Option<F>>);

impl<F: FnOnce(FinishedBatch) + Send> BatchOrigin for FinishCallback<F> {
    fn finish(&self, finished: FinishedBatch) {
        let take = locked(&self.0).take();
        if let Some(take) = take {
            take(finished);
        }
    }
}

/// Creates the replica's runtime, reads its directory, and opens its links.
fn start(config: ServerConfig, embedding: Embedding) -> Result<(Runtime, Embedded), StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(StartError::Thread)?;
    let server = runtime.block_on(async { Embedded::start(config, embedding) });
    let server = server.map_err(|error| StartError::Folder(format!("{error:#}")))?;
    Ok((runtime, server))
}

/// Publishes changes of the role, term or leader until the server stops.
async fn publish_status(mut reports: watch::Receiver<Report>, status: watch::Sender<Status>) {
    loop {
        let now = Status::of(&reports.borrow_and_update());
        status.send_if_modified(|known| std::mem::replace(known, now) != now);
        if reports.changed().await.is_err() {
            return;
        }
    }
}

/// Adapts a `StateMachine` to the server's `Program` trait.
pub(crate) struct Program<M: StateMachine> {
    /// The state machine. It is only locked on the replica's thread, so the lock is never
    /// contended.
    pub(crate) machine: Arc<Mutex<M>>,
    pub(crate) replies: Arc<Replies<M::Reply>>,
    pub(crate) snapshot_entries: u64,
}

impl<M: StateMachine> server::Program for Program<M> {
    fn apply(&mut self, index: Index, mut command: &[u8]) {
        let caller = self.replies.take(&mut command);
        let reply = locked(&self.machine).apply(index, command);
        if let Some(caller) = caller {
            // The caller may have stopped waiting.
            let _ = caller.send(reply);
        }
    }

    fn save(&self) -> Vec<u8> {
        locked(&self.machine).snapshot()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), String> {
        locked(&self.machine).restore(state).map_err(|error| error.to_string())
    }

    fn checkpoint_after(&self) -> u64 {
        self.snapshot_entries.max(1)
    }
}

/// The callers that are waiting for replies at this replica.
///
/// Each command is prefixed with 16 bytes: a random id chosen when the replica starts, and a
/// sequence number. The proposing replica uses this prefix to recognize its own commands when it
/// applies them.
pub(crate) struct Replies<R> {
    origin: u64,
    waiting: Mutex<Waiting<R>>,
}

struct Waiting<R> {
    last_number: u64,
    callers: BTreeMap<u64, oneshot::Sender<R>>,
}

/// A reply that a caller is waiting for. Dropping this unregisters the caller.
pub(crate) struct PendingReply<R> {
    replies: Arc<Replies<R>>,
    number: u64,
    pub(crate) reply: oneshot::Receiver<R>,
}

impl<R> Replies<R> {
    pub(crate) fn new() -> Self {
        let waiting = Waiting { last_number: 0, callers: BTreeMap::new() };
        Replies { origin: rand::random(), waiting: Mutex::new(waiting) }
    }

    /// Registers a caller. Returns `command` with its prefix, and the receiver for its reply.
    pub(crate) fn register(self: &Arc<Self>, command: &[u8]) -> (Bytes, PendingReply<R>) {
        let (caller, reply) = oneshot::channel();
        let mut waiting = locked(&self.waiting);
        waiting.last_number += 1;
        let number = waiting.last_number;
        waiting.callers.insert(number, caller);
        drop(waiting);
        let mut numbered = BytesMut::with_capacity(16 + command.len());
        numbered.put_u64_le(self.origin);
        numbered.put_u64_le(number);
        numbered.put_slice(command);
        (numbered.freeze(), PendingReply { replies: Arc::clone(self), number, reply })
    }

    /// Strips the prefix from `command`, and returns the sender for its reply if the caller is
    /// waiting at this replica.
    pub(crate) fn take(&self, command: &mut &[u8]) -> Option<oneshot::Sender<R>> {
        let origin = command.try_get_u64_le().ok()?;
        let number = command.try_get_u64_le().ok()?;
        if origin == self.origin { locked(&self.waiting).callers.remove(&number) } else { None }
    }
}

impl<R> Drop for PendingReply<R> {
    fn drop(&mut self) {
        locked(&self.replies.waiting).callers.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_delivered_only_at_the_proposing_replica() {
        let [here, there] = [(); 2].map(|()| Arc::new(Replies::<u8>::new()));
        let (command, mut pending) = here.register(b"one");
        let (abandoned, _) = here.register(b"two");
        let mut bytes = &command[..];
        assert!(there.take(&mut bytes).is_none());
        assert_eq!(bytes, b"one");
        here.take(&mut &command[..]).unwrap().send(7).unwrap();
        assert_eq!(pending.reply.try_recv(), Ok(7));
        assert!(here.take(&mut &abandoned[..]).is_none(), "nobody waits any more");
        drop(pending);
        assert!(locked(&here.waiting).callers.is_empty());
    }
}
