//! The Raft consensus algorithm as a pure state machine.
//!
//! A [`Node`] is one replica. It takes inputs (messages, time, proposals, completed disk writes)
//! and returns outputs (messages, entries to write, entries to apply). It has no clock, socket,
//! file, thread or randomness of its own. The crate is `no_std` and has no dependencies, which
//! enforces this. The same inputs always lead to the same outputs.
//!
//! "The paper" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*
//! (extended version, 2014). "The dissertation" is Ongaro, *Consensus: Bridging Theory and
//! Practice* (2014).
//!
//! # The algorithm
//!
//! All replicas keep the same log of entries. Time is divided into *terms*. In each term, a
//! majority elects at most one *leader*. Only the leader appends entries, and it copies them to the
//! others.
//!
//! An entry that is durable on a majority is *committed*. Every later leader has it, because a
//! leader needs the votes of a majority, and replicas only vote for logs that are at least as up to
//! date as their own. All replicas apply the committed entries to a state machine in the same
//! order.
//!
//! - **Elections.** A follower that hears from no leader first asks whether it could win
//!   (*pre-vote*, dissertation 9.6), and then campaigns. Its timeout is chosen at random each time
//!   from `election_timeout_min_us ..= election_timeout_max_us`. A partitioned server does not
//!   disrupt the others when it returns. On an overloaded machine, where leaders stall
//!   intermittently, and while elections fail, these timeouts grow up to
//!   `election_timeout_limit_us` (`election/adaptive_timeout.rs`).
//! - **Stickiness.** A replica that has heard from a leader within the minimum timeout refuses
//!   votes and pre-votes. It does not even adopt the candidate's term (dissertation 4.2.3), unless
//!   the vote request says that the leader itself asked for the election (transfer). So a removed
//!   server cannot disturb the others.
//! - **CheckQuorum.** A leader that has not heard from a majority for the maximum timeout steps
//!   down.
//! - **Resignation.** A leader that steps down this way appends an entry that says which entries it
//!   has committed. A new leader whose log ends with that entry drops the uncommitted ones
//!   (`election/resignation.rs`).
//! - **Replication.** The leader first *probes* a peer to find out where the logs agree. Rejections
//!   carry a conflicting term as a hint, so this takes a round trip per term, not per entry. Then
//!   appends are pipelined within a window of bytes. Small appends wait for the reply to the
//!   previous append and are sent together (`append_full_bytes`, `append_gap_us`). A busy leader
//!   sends each batch at once to as many voters as a commit needs, and several batches together to
//!   the others (`replication/replicate.rs`).
//! - **Heartbeats** are separate messages and are never queued behind entries. If a peer
//!   acknowledges nothing for a heartbeat interval, the leader asks which entries it has, in a
//!   message queued behind the entries. A lost message therefore stalls replication for at most two
//!   heartbeat intervals, and nothing is resent merely because a link is slow.
//! - **Commit.** The leader only counts replicas for entries of its own term. Earlier entries are
//!   committed along with them (paper, 5.4.2). So a new leader begins with an entry of its own.
//! - **Durability** is asynchronous. The leader sends appends while its own disk still writes them.
//!   It counts itself towards a majority only for entries that are durable on its disk. See below.
//! - **Reads** need no entry. The leader notes its commit index and has a majority echo a round
//!   number (dissertation 6.4). Then the replica that asked may serve the read from its state at
//!   that index. All reads of one turn of the driver's loop share a round, and rounds overlap. A
//!   round goes to the voters that were quickest in the last round, if they are enough, and to the
//!   others only if the replies are late.
//! - **Leases.** With `lease_reads`, a majority's echo is also a *lease*: for a while, reads need
//!   no round at all. If another leader is elected meanwhile, it commits nothing before the lease
//!   has ended. This is the only feature whose correctness depends on clocks (`reads.rs`).
//! - **Membership** changes by one server at a time (dissertation 4.1). The previous change must be
//!   committed, and so must an entry of the leader's term. A new server is a *learner* until it has
//!   caught up: it receives the log, but does not count in elections or commits. The very first
//!   entry of a log carries the first membership, so every log contains it.
//! - **Removal.** A leader may remove itself. It leads until that is committed, and then hands over
//!   to the most up-to-date voter. A removed server keeps receiving entries briefly, so that it
//!   learns of its removal. The driver should keep its connection while [`Status::peers`] lists it.
//!   The membership remembers a server that was removed deliberately as *dismissed*, so that the
//!   driver can distinguish it from a lost one. The core treats both alike.
//! - **Snapshots** go to peers that need entries which no longer exist. They are sent in chunks,
//!   each of which is acknowledged. A transfer can be resumed as long as both sides keep running.
//! - **Transfer.** The leader stops accepting proposals, brings the target up to date, and tells it
//!   to campaign at once.
//!
//! **Which replicas vote.** A replica answers any candidate, even one outside its own membership,
//! which may be the older one (dissertation 4.1). For the same reason, a *learner answers* when it
//! is asked: only candidates in whose membership it votes ask it. Learners do not count because
//! candidates neither ask them nor count their answers. A server campaigns if it votes in its
//! latest membership, or in one that may still turn out to be the committed one (dissertation
//! 4.2.2).
//!
//! # Damage
//!
//! Suppose that the disk of a replica has lost durable entries. The replica has acknowledged them,
//! and has based its votes on them. It may rejoin if its term and vote are certain, and if it knows
//! the position where its log ended, or a later one. That position is its *floor*
//! ([`RestoredState::floor`]). While its log ends below the floor,
//!
//! - it votes, and pre-votes, only for candidates whose logs reach the floor;
//! - it does not campaign, even on request;
//! - it follows, and acknowledges what it has now.
//!
//! **These rules preserve all committed entries.** An entry is committed because a majority had it.
//! Every later leader needs a vote from that majority, from a replica that has the entry and only
//! votes for logs at least as up to date as its own. A replica that lost the entry still votes as
//! if its log ended where it did, so the argument still holds. And with a shorter log, it cannot
//! win itself.
//!
//! **At the floor, the log is complete again.** There are two cases for its last entry:
//!
//! - It has the floor's term. Then the same leader created both entries, and everything before them
//!   is equal (log matching).
//! - It has a later term. Then that term's leader was elected by these rules, so its log had all
//!   committed entries, and they lie before its first own entry.
//!
//! Until the log reaches it, the floor is stored on disk and applies again after each restart. A
//! floor that is higher than necessary only restricts the replica for longer. But in a cluster that
//! has no majority without this replica, that may be forever.
//!
//! **The leader** relies on what was acknowledged. If a peer's replies to two heartbeats say that
//! its log ends earlier, the peer has lost the rest, and the leader sends it again. Entries that
//! were committed with its help stay committed. Delayed replies can look like such a loss, which is
//! harmless.
//!
//! A replica that is not certain of its vote, or does not know at all where its log ended, is no
//! longer the same replica. It can only join as a new one.
//!
//! # What the driver does
//!
//! ```text
//! loop {
//!     wait for input, at most until node.next_deadline()
//!     for each input that is there (bounded):        // inputs first,
//!         node.step / propose / read / synced / ...
//!     if now >= node.next_deadline() { node.tick(now) }   // timers after
//!     node.take_output(now, &mut out)
//!     1. out.send         hand to the transport; do not wait
//!     2. out.persist      hand to the disk as one write and one sync;
//!                         once it is durable: node.synced(now, mark)
//!     3. out.committed    apply, in order; answer the proposers
//!     4. out.reads        serve each once its index is applied
//!        out.reads_failed retry or refuse
//!     5. out.fetch, out.snapshots   start; answer at any later time
//!     6. out.events       log, count
//! }
//! ```
//!
//! 1. **Inputs before timers.** After a stall (the process was stopped, or the disk blocked it),
//!    the messages that came meanwhile are handled first. So a heartbeat in the queue counts before
//!    the timer does. Some may not have reached the queue yet, so a replica whose own timer is late
//!    waits for another heartbeat before it asks for votes.
//! 2. **Time** is in monotonic microseconds, and must be read again on each turn, because lease
//!    expiry depends on it. If the clock goes backwards, the core keeps using the latest time that
//!    it has seen.
//! 3. **Writing.** Write the batches in the order of output, and the hard state of a batch before
//!    its entries. An entry at an existing index replaces that entry and all after it. Call
//!    `synced` with the mark of each batch, in order. If several batches became durable together,
//!    the last mark is enough. If a sync fails, the process must exit.
//! 4. **One batch at a time.** A driver that writes one batch at a time leaves `out.persist`
//!    occupied. The core then collects further entries and returns them later as one batch. Until
//!    then, they do not count as output ([`Node::has_output_except_batch`]).
//! 5. **Sending.** The driver holds nothing back. Votes, requests for votes and acknowledgements
//!    only appear in `send` once what they promise is durable.
//! 6. **Applying.** Each committed entry is returned once, in order. Only commands change the state
//!    machine. For other entries, the driver only advances its index.
//! 7. **The leader may be ahead of its disk.** On the leader, an entry is returned when a majority
//!    has made it durable, *perhaps before the leader's own disk has*. On other replicas, the entry
//!    must also be durable locally. This is safe: the entry is committed, and a leader that crashes
//!    before its disk has the entry votes and restarts like any slow server. But a checkpoint of
//!    the leader may be ahead of its log. If a log ends before the checkpoint's index at a restart,
//!    the driver begins a new log after the checkpoint and passes an empty one to [`Node::new`].
//! 8. **Checkpoints.** [`Node::snapshot_meta`] returns what a checkpoint must contain besides the
//!    state. Once the checkpoint is durable, call [`Node::checkpointed`]. After removing log files,
//!    call [`Node::compact`]. The driver keeps the newest checkpoint and reads chunks from it
//!    ([`SnapshotTask::Read`]). It may answer with the first chunk of a newer one.
//! 9. **Installing.** Carry out [`SnapshotTask::Write`] tasks in order, and after the batches that
//!    were returned before them. Report the result of each task once, in the same order. Offset 0
//!    starts a new temporary file. With `done`, the driver verifies the snapshot, makes it durable,
//!    replaces the state machine, and begins a new log file after the snapshot *with the latest
//!    hard state that it was given*. Only then does it call [`Node::snapshot_written`]. Meanwhile,
//!    only hard states are written.
//! 10. **Restart.** [`RestoredState`] contains what is on the disk, and what is known to be missing
//!     there (see "Damage"). Before anything is written, [`RestoredState::discard_unconnected`]
//!     tells whether the log file must be reset. `Config::seed` must differ at each start.
//! 11. **Ids.** A new server may only learn its id once its membership entry is committed. An
//!     uncommitted entry can be lost, and another server can get its id. A server that lost its
//!     disk is a new server.
//! 12. **Hints** tell the core that a leader's process has exited. See below.
//!
//! Followers learn the commit index from appends, heartbeats and replies to read requests. So they
//! apply the last proposal of a burst one heartbeat later.
//!
//! # Hints
//!
//! A broken connection can show at once that the leader's process has exited. The driver can use
//! that in two ways:
//!
//! - [`Node::leader_gone`] tells a replica that the process of its leader has exited. The replica
//!   then stops following that leader, and stickiness no longer applies. It asks for pre-votes when
//!   it is its turn: the first voter by id at once, the others a little later. Replicas that have
//!   not noticed yet are asked again soon. If the vote is split anyway, the candidates detect this
//!   as soon as every voter but the old leader has replied, and retry after a short delay.
//! - [`Node::campaign`] starts an election at once. It is for the first leader of a new cluster,
//!   and for an observer that sees which replica is most up to date when a leader has exited. It
//!   overrides stickiness.
//!
//! **Wrong hints** cannot harm committed entries. They only decide *when* a replica asks for votes,
//! and timers may expire at any time. A wrong `leader_gone` is canceled by the leader's next
//! message, and only costs an election if a majority believes it. A wrong `campaign` costs an
//! election.
//!
//! **After `leader_gone`**, the driver should not deliver messages that the leader sent before it
//! exited, such as queued frames. They would make the leader seem alive.
//!
//! # Fault model
//!
//! The core expects crashes, restarts, slow disks, broken links, and messages that are lost,
//! duplicated, delayed or reordered. It validates messages ([`Node::step`]), so that malformed ones
//! cannot break a replica. However, it trusts peers to follow the protocol. It also trusts disks to
//! keep what they synced, or at least to reveal the loss: a replica that unknowingly forgets what
//! it acknowledged can lose committed entries.
//!
//! # Out of scope
//!
//! - joint consensus (changes of several servers at once), witnesses, priorities among candidates
//! - reads of a stale state: the driver can do that by itself
//! - deduplication of retried commands: that is for the state machine's sessions
//! - serialization and I/O: encodings, connections, files
//!
//! # How it is tested
//!
//! The module `invariants`, behind the feature of that name, implements the invariants of the
//! algorithm as checks. The fault test and the simulator run them after every step.
#![no_std]

mod election;
mod interface;
#[cfg(any(test, feature = "invariants"))]
pub mod invariants;
mod log;
mod membership;
mod node;
mod reads;
mod replication;

pub use interface::config::{Config, RestoredState};
pub use interface::error::{ChangeError, ProposeError, TransferError};
pub use interface::message::{Envelope, Message};
pub use interface::output::{
    COMMITTED_DIFFERS, DurableMark, Event, Fetch, Output, PeerState, PeerStatus, Persist,
    ReadReady, RoleKind, SnapshotTask, Status,
};
pub use interface::types::{
    Body, Change, Entry, HardState, Index, MAX_DISMISSED, Member, Membership, NodeId, Payload,
    Position, SnapshotMeta, Suffrage, Term, Time,
};
pub use node::Node;

extern crate alloc;
