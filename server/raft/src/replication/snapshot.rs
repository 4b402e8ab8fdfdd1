//! Snapshots. A peer whose entries no longer exist receives one in chunks, one at a time. The
//! driver writes them to a side file.

use alloc::vec::Vec;

use super::leader::Leader;
use super::progress::{Supply, Wait};
use crate::interface::message::Message;
use crate::interface::output::SnapshotTask;
use crate::interface::types::{Index, NodeId, Payload, Position, SnapshotMeta, Term, Time};
use crate::membership::Memberships;
use crate::node::{Node, Role};

/// A snapshot that is being received.
#[derive(Clone, Debug)]
pub(crate) struct Incoming {
    from: NodeId,
    /// The term in which the transfer began.
    term: Term,
    meta: SnapshotMeta,
    /// The first missing byte.
    next_offset: u64,
    /// The end of the chunk that is being written.
    writing: Option<u64>,
    /// Whether that chunk is the last, so that the state machine is being replaced.
    installing: bool,
}

/// The header of a chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkHeader {
    pub(crate) offset: u64,
    pub(crate) done: bool,
}

impl<P: Payload> Node<P> {
    /// Whether the state machine and the log file are being replaced, from the arrival of a snapshot's
    /// last chunk on. Meanwhile, no append is accepted and no entry is returned to be applied.
    /// Otherwise an acknowledged entry could be lost with the old log.
    pub fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.installing)
    }

    /// Whether a snapshot is arriving that this replica needs to apply anything newer.
    pub fn awaits_snapshot(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.meta.index > self.commit)
    }

    /// Takes a chunk of the leader's snapshot.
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
            Some(before) if before.from == from && before.meta.index > meta.index => return,
            // Only a transfer of the same term can be resumed, because a snapshot of the same index may have
            // other bytes on another server, or after a restart. A transfer that does not begin at 0
            // started before this replica's restart. The driver will say how much of it is left.
            Some(same) if same.from == from && same.term == term && same.meta == meta => same,
            before => {
                let next_offset = if before.is_some() { 0 } else { header.offset };
                self.incoming.insert(Incoming {
                    from,
                    term,
                    meta,
                    next_offset,
                    writing: None,
                    installing: false,
                })
            }
        };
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

    /// Whether the log already contains the snapshot's last entry, so that there is nothing to
    /// install. If so, this replica reports that to the leader once the entry is durable.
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
            self.out.say(&self.ballot, from, reply);
        }
        true
    }

    fn reply_snapshot(&mut self, to: NodeId) {
        let Some(incoming) = &self.incoming else { return };
        let (index, next_offset) = (incoming.meta.index, incoming.next_offset);
        let reply = Message::SnapshotReply { index, next_offset, installed: false };
        self.out.say(&self.ballot, to, reply);
    }

    /// The answer to [`SnapshotTask::Write`]. The side file now has the length `next_offset`. That
    /// is less than the end of the chunk if an earlier part is missing, and 0 if the snapshot had
    /// to be given up. After the last chunk, `installed` says that the state machine and the log
    /// file were durably replaced.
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
        // The driver answers in order. So while a chunk is still to be written, this answer is about
        // an earlier one, of a transfer that was given up. If it counted for the last chunk, entries
        // would be accepted into a log that is about to be replaced.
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

    fn install(&mut self, meta: SnapshotMeta) {
        self.incoming = None;
        if meta.index <= self.applied {
            return;
        }
        // A replica that installs a snapshot does not campaign. This is for a driver that installs
        // one without being asked.
        self.become_follower(self.term());
        let position = Position { index: meta.index, term: meta.term };
        let index = meta.index;
        self.log.reset(position);
        self.commit = index;
        self.applied = index;
        self.checkpoint = position;
        self.memberships = Memberships::new(index, meta.membership);
        self.note_membership();
        self.note_floor();
        self.matched_by_snapshot(index);
        if let Some(leader) = self.leader {
            let reply = Message::SnapshotReply { index, next_offset: 0, installed: true };
            self.out.say(&self.ballot, leader, reply);
        }
    }

    /// The answer to [`SnapshotTask::Read`]. If the requested snapshot no longer exists, this may
    /// be the first chunk of a newer one. Without bytes and not `done`, there is no snapshot for
    /// now.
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
        let Supply::Snapshot(sending) = &mut peer.supply else { return };
        if sending.wait != Wait::Read {
            return;
        }
        if !usable || (data.is_empty() && !done) {
            // The newest one is requested after the pause.
            sending.reset(Wait::Read, now);
            return;
        }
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
        self.out.say(&self.ballot, peer.id, chunk);
    }

    /// Takes the peer's progress with the snapshot.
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
        let Supply::Snapshot(sending) = &mut peer.supply else { return };
        if sending.index != index || index == 0 {
            return;
        }
        if installed {
            peer.acknowledged(index, now);
            peer.probe_from(index + 1, false);
        } else if next_offset != sending.offset {
            sending.go_on_from(next_offset, now);
        }
    }
}
