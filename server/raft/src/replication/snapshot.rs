//! Snapshot transfer. A peer that needs compacted entries receives a snapshot instead, one chunk at
//! a time. This module implements both the sending and the receiving side.
//!
//! The *driver*, the code that embeds this crate, performs the I/O as [`SnapshotTask`]s. The
//! leader's driver reads the chunks, and the peer's driver writes them to a temporary file.

use alloc::vec::Vec;

use super::leader::Leader;
use super::progress::{ReplicationMode, Wait};
use crate::interface::message::Message;
use crate::interface::output::SnapshotTask;
use crate::interface::types::{Index, NodeId, Payload, Position, SnapshotMeta, Term, Time};
use crate::membership::Memberships;
use crate::node::{Node, Role};

/// A snapshot that is being received.
#[derive(Clone, Debug)]
pub(crate) struct IncomingSnapshot {
    from: NodeId,
    /// The term in which the transfer began.
    term: Term,
    meta: SnapshotMeta,
    /// The offset of the first missing byte.
    next_offset: u64,
    /// The end offset of the chunk that the driver is writing.
    writing: Option<u64>,
    /// Whether the chunk being written is the last, in which case the state machine is being
    /// replaced.
    installing: bool,
}

/// The header of a chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkHeader {
    pub(crate) offset: u64,
    pub(crate) done: bool,
}

impl<P: Payload> Node<P> {
    /// Returns whether the state machine and the log file are being replaced, which starts when the
    /// last chunk of a snapshot arrives. During that time, no appends are accepted and no entries
    /// are returned to be applied, because an acknowledged entry could be lost with the old log.
    pub fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.installing)
    }

    /// Returns whether this replica is receiving a snapshot without which it cannot apply anything
    /// newer.
    pub fn awaits_snapshot(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.meta.index > self.commit)
    }

    /// Handles a snapshot chunk from the leader.
    pub(crate) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        meta: SnapshotMeta,
        header: ChunkHeader,
        data: Vec<u8>,
    ) {
        if !self.hear_leader(from) || self.is_installing() {
            return;
        }
        if self.has_snapshot(from, &meta) {
            return;
        }
        let term = self.term();
        let incoming = match &mut self.incoming {
            // Ignore a delayed chunk of an older snapshot from the same sender.
            Some(before) if before.from == from && before.meta.index > meta.index => return,
            // Resume a transfer only if the sender, the term and the snapshot are the same. A
            // snapshot with the same index may have different bytes on another server, or after the
            // sender restarts.
            //
            // The next arm handles a new transfer. If its first chunk is not at offset 0, the
            // transfer may have begun before this replica restarted. The driver then reports how
            // much of the data survived.
            Some(same) if same.from == from && same.term == term && same.meta == meta => same,
            before => {
                let next_offset = if before.is_some() { 0 } else { header.offset };
                self.incoming.insert(IncomingSnapshot {
                    from,
                    term,
                    meta,
                    next_offset,
                    writing: None,
                    installing: false,
                })
            }
        };

        // Write one chunk at a time, in order. If the chunk is not the expected one, tell the
        // leader where to continue.
        if incoming.writing.is_some() {
            return;
        }
        let ChunkHeader { offset, done } = header;
        if offset == incoming.next_offset {
            incoming.writing = Some(offset + data.len() as u64);
            incoming.installing = done;
            let meta = incoming.meta.clone();
            self.unwritten_chunks += 1;
            self.out.snapshots.push(SnapshotTask::Write { meta, offset, data, done });
        } else {
            self.reply_snapshot(from);
        }
    }

    /// Returns whether the log already contains the snapshot's last entry, so that there is nothing
    /// to install. If so, and the entry is durable, this also tells the leader.
    fn has_snapshot(&mut self, from: NodeId, meta: &SnapshotMeta) -> bool {
        let index = meta.index;
        if index > self.commit && self.log.term_at(index) != Some(meta.term) {
            return false;
        }
        self.commit_to(index);
        self.incoming = None;
        if self.log.durable() >= index {
            self.matched_by_snapshot(index);
            let reply = Message::SnapshotReply { index, next_offset: 0, installed: true };
            self.out.send_when_durable(&self.ballot, from, reply);
        }
        true
    }

    fn reply_snapshot(&mut self, to: NodeId) {
        let Some(incoming) = &self.incoming else { return };
        let index = incoming.meta.index;
        let next_offset = incoming.next_offset;
        let reply = Message::SnapshotReply { index, next_offset, installed: false };
        self.out.send_when_durable(&self.ballot, to, reply);
    }

    /// Reports the result of [`SnapshotTask::Write`].
    ///
    /// `next_offset` is the current length of the temporary file. It is less than the end of the
    /// chunk if earlier data is missing, and 0 if the snapshot had to be discarded. After the last
    /// chunk, `installed` is `Some` if the state machine and the log file were durably replaced.
    pub fn snapshot_written(
        &mut self,
        now: Time,
        index: Index,
        next_offset: u64,
        installed: Option<SnapshotMeta>,
    ) {
        self.advance(now);
        self.unwritten_chunks = self.unwritten_chunks.saturating_sub(1);
        if let Some(meta) = installed {
            self.install(meta);
            return;
        }
        let Some(incoming) = &mut self.incoming else { return };
        // The driver reports writes in order, so if a chunk is still unwritten, this result belongs
        // to an earlier chunk of an abandoned transfer. Mistaking it for the result of the last
        // chunk would let entries be accepted into a log that is about to be replaced.
        let expected = incoming.writing.is_some_and(|end| next_offset <= end);
        if self.unwritten_chunks > 0 || incoming.meta.index != index || !expected {
            return;
        }
        incoming.next_offset = next_offset;
        incoming.writing = None;
        incoming.installing = false;
        let from = incoming.from;
        if self.leader == Some(from) {
            self.reply_snapshot(from);
        }
    }

    /// Resets the log and the membership to a snapshot that the driver has installed, and
    /// acknowledges the snapshot to the leader.
    fn install(&mut self, meta: SnapshotMeta) {
        self.incoming = None;
        if meta.index <= self.applied {
            return;
        }
        // A replica does not campaign while it installs a snapshot, so this only matters if the
        // driver installs a snapshot without being asked to.
        self.become_follower(self.term());
        let position = Position { index: meta.index, term: meta.term };
        let index = meta.index;
        self.log.reset(position);
        self.commit = index;
        self.applied = index;
        self.checkpoint = position;
        self.memberships = Memberships::new(index, meta.membership);
        self.emit_membership_event();
        self.clear_floor_if_reached();
        self.matched_by_snapshot(index);
        if let Some(leader) = self.leader {
            let reply = Message::SnapshotReply { index, next_offset: 0, installed: true };
            self.out.send_when_durable(&self.ballot, leader, reply);
        }
    }

    /// Reports the result of [`SnapshotTask::Read`]. If the requested snapshot no longer exists,
    /// the driver may supply the first chunk of a newer one. Empty `data` with `done` unset means
    /// that no snapshot is currently available.
    pub fn snapshot_chunk(
        &mut self,
        now: Time,
        peer: NodeId,
        meta: SnapshotMeta,
        offset: u64,
        data: Vec<u8>,
        done: bool,
    ) {
        self.advance(now);
        let base = self.log.base().index;
        let usable = meta.index >= base && meta.index > 0 && meta.index <= self.commit;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(peer) else { return };
        let ReplicationMode::Snapshot(sending) = &mut peer.mode else { return };
        if sending.wait != Wait::Read {
            return;
        }
        if !usable || (data.is_empty() && !done) {
            // Request the newest snapshot again after the retry delay.
            sending.reset(Wait::Read, now);
            return;
        }

        // A chunk of a different snapshot restarts the transfer, and can be sent only if it is the
        // first chunk. A chunk of the current snapshot is stale unless it has the expected offset.
        if (sending.index, sending.term) != (meta.index, meta.term) {
            let wait = if offset == 0 { Wait::Read } else { Wait::Nothing };
            sending.reset(wait, now);
            if offset != 0 {
                return;
            }
            sending.index = meta.index;
            sending.term = meta.term;
        } else if offset != sending.offset {
            return;
        }
        sending.wait = Wait::Reply;
        sending.since = now;
        let chunk = Message::SnapshotChunk { meta, offset, data, done };
        self.out.send_when_durable(&self.ballot, peer.id, chunk);
    }

    /// Handles a peer's report of its progress in receiving a snapshot.
    pub(crate) fn on_snapshot_reply(
        &mut self,
        from: NodeId,
        index: Index,
        next_offset: u64,
        installed: bool,
    ) {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        let Leader { peers, .. } = &mut **leader;
        let Some(peer) = peers.iter_mut().find(|peer| peer.id == from) else { return };
        let ReplicationMode::Snapshot(sending) = &mut peer.mode else { return };
        if sending.index != index || index == 0 {
            return;
        }
        if installed {
            peer.acknowledged(index, now);
            peer.probe_from(index + 1, false);
        } else if next_offset != sending.offset {
            sending.resume_from(next_offset, now);
        }
    }
}
