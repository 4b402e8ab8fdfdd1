//! Answers the Pub/Sub polls of client ports from the *ring*, the buffer of recently published
//! messages. A client port is the listener of a server or load balancer, and it polls on behalf of
//! all its subscribers. This module also drops the subscriptions of ports that have stopped
//! polling. See `model::request::channels` for the design.
//!
//! Each poll renews the port's *lease*. A lease expires after a number of checks by the same
//! leader, not after a fixed time. No checks happen while there is no leader or this process is
//! paused, so neither can cause a live port's subscribers to be dropped.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::collections::types::{CollectionType, Hash};
use model::commands::PORTS;
use model::item::{CHANNELS_DB, EventId};
use model::limits::REPLY_PART_BYTES;
use model::message::{Audience, Message, Messages};
use model::request::channels::{LEASE, OTHER_SHARD_PORT, drop_port_transaction};
use model::request::poll::{MessagesPoll, MessagesReply, Poll, PollReply};
use raft::{Term, Time};

use super::table::{Parked, Table};
use crate::requests::job::{Job, Jobs};
use crate::requests::local::{LocalState, Now};
use crate::requests::transactions::Executor;

/// A port is dropped after this many checks without a sign of life.
const CHECKS_PER_LEASE: Time = 10;

/// The maximum number of waiting polls. Each port has one active poll. Polls that a port has
/// abandoned also remain here briefly.
const MAX_POLLS: usize = 4096;

/// The approximate size limit for one reply, and for all replies of one turn.
const MAX_REPLY_BYTES: usize = 4 * REPLY_PART_BYTES;

#[derive(Default)]
pub(crate) struct Channels {
    /// The ID of the last message that each poll has seen, keyed by arrival number.
    table: Table<u64, EventId>,
    arrivals: u64,
    /// Whether the last turn exhausted its budget for replies.
    is_behind: bool,
    leases: BTreeMap<Bytes, Lease>,
    next_check: Time,
    /// Whether the last check has found an expired lease whose port may still have to be dropped.
    has_expired: bool,
}

struct Lease {
    term: Term,
    /// The port's value in the registry.
    value: Bytes,
    missed_checks: Time,
}

impl Channels {
    /// Returns when the next poll is due. Lease checks need no timer, because heartbeats cause
    /// enough turns.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Time {
        self.table.next_deadline().map_or(Time::MAX, |(at, _)| if self.is_behind { 0 } else { at })
    }

    pub(crate) fn add(&mut self, job: Box<Job>, poll: &MessagesPoll, deadline: Time) {
        if let Some(lease) = self.leases.get_mut(&poll.port) {
            lease.missed_checks = 0;
        }
        let Some(job) = self.table.admit(job, MAX_POLLS) else { return };
        self.arrivals += 1;
        self.table.park(self.arrivals, Parked { job, poll: poll.after, deadline, bytes: 0 });
    }

    pub(crate) fn take_all(&mut self) -> Jobs {
        std::mem::take(&mut self.table).into_jobs()
    }

    /// Answers the polls that are ready.
    #[inline]
    pub(crate) fn serve(&mut self, now: Now, local: &LocalState) {
        if self.table.has_parked() {
            self.answer_ready(now, local);
        }
    }

    /// Checks the leases if that is due, and drops the next port whose lease has expired.
    #[inline]
    pub(crate) fn tick(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        if now.mono_us >= self.next_check {
            self.check_leases(now, local);
        }
        if self.has_expired {
            self.drop_expired(now, local, executor);
        }
    }

    fn answer_ready(&mut self, now: Now, local: &LocalState) {
        let ring = local.keystore.ring();
        // A deposed leader answers all polls, so that the next ones find the new leader.
        let due_by = if local.node.is_leader() { now.mono_us } else { Time::MAX };
        let mut bytes = 0;
        for id in self.table.select(|it| it.poll < ring.newest() || it.deadline <= due_by) {
            let Parked { job, poll: after, .. } =
                self.table.remove(id).expect("selected polls are parked");
            // This server has applied everything that was committed before the poll arrived. A
            // cursor beyond the applied index must therefore belong to a different log.
            let is_known = after.revision <= local.keystore.applied();
            let encoded = ring.read(after, MAX_REPLY_BYTES).filter(|_| is_known);
            let is_for_other_shard = matches!(
                job.poll(),
                Some(Poll::Messages(it)) if it.port.starts_with(OTHER_SHARD_PORT)
            );
            let encoded = encoded.map(|it| match is_for_other_shard {
                true => for_other_shard(it, local.keystore.settings().serves_cluster_clients()),
                false => it,
            });
            bytes += encoded.as_ref().map_or(0, Bytes::len);
            let cluster = local.process.cluster.to_string().into();
            let messages = encoded.map(|encoded| MessagesReply { encoded, cluster });
            job.finish_with(&messages.map_or(PollReply::Missed, PollReply::Messages).into_reply());
            if bytes >= MAX_REPLY_BYTES {
                break;
            }
        }
        self.is_behind = bytes >= MAX_REPLY_BYTES;
    }

    /// On the leader, counts a missed check for each registered port. A new term or a changed
    /// registration restarts the count.
    #[cold]
    fn check_leases(&mut self, now: Now, local: &LocalState) {
        self.next_check = now.mono_us + LEASE.as_micros() as Time / CHECKS_PER_LEASE;
        let mut old = std::mem::take(&mut self.leases);
        let ports = local.keystore.get_in(CHANNELS_DB, &PORTS).filter(|_| local.node.is_leader());
        let Some(ports) = ports.map(|item| Hash::of(item.collection())) else { return };
        let term = local.node.term();
        for (port, value) in ports.fields() {
            let same = old.remove(port).filter(|it| it.term == term && it.value == value);
            let missed_checks = same.map_or(0, |it| it.missed_checks + 1);
            self.has_expired |= missed_checks >= CHECKS_PER_LEASE;
            let lease = Lease { term, value: Bytes::copy_from_slice(value), missed_checks };
            self.leases.insert(Bytes::copy_from_slice(port), lease);
        }
    }

    /// Proposes to drop one port whose lease has expired. That needs the state at the end of the
    /// log, so it is tried in every turn. The checks could always coincide with a barrier.
    #[cold]
    fn drop_expired(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        let term = local.node.is_leader().then_some(local.node.term());
        let is_expired = |it: &Lease| Some(it.term) == term && it.missed_checks >= CHECKS_PER_LEASE;
        let Some((port, lease)) = self.leases.iter_mut().find(|(_, it)| is_expired(it)) else {
            self.has_expired = false;
            return;
        };
        let transaction = drop_port_transaction(port, &lease.value);
        if let Some(stamp) = local.stamp_for_own_transaction(now)
            && executor.propose_internal(now, local, stamp, &transaction).is_some()
        {
            lease.missed_checks = 0;
        }
    }
}

/// Filters `encoded` for a client port of another shard, by removing the messages that stay within
/// this shard. If the last message is among those, a marker for no port takes its place, so that
/// the port's cursor still advances past it.
fn for_other_shard(encoded: Bytes, serves_cluster_clients: bool) -> Bytes {
    let is_needed = |it: &Message<'_>| {
        it.audience == Audience::Port || it.reaches_other_shards(serves_cluster_clients)
    };
    if Messages(&encoded).all(|it| is_needed(&it)) {
        return encoded;
    }
    let mut needed = Vec::new();
    Messages(&encoded).filter(is_needed).for_each(|it| it.encode(&mut needed));
    if let Some(last) = Messages(&encoded).last().filter(|it| !is_needed(it)) {
        Message { id: last.id, audience: Audience::Port, channel: b"-", payload: b"" }
            .encode(&mut needed);
    }
    needed.into()
}
