//! The leader answers the polls of ports from the ring, and drops the subscriptions of ports that have
//! stopped polling. `model::request::channels` has the idea.
//!
//! A lease counts only the checks of one leader. So no time without a leader, and no pause of this
//! process, makes a living port's subscribers stop counting.

use std::collections::BTreeMap;

use bytes::Bytes;
use common::cluster::forward::Ended;
use model::collections::types::{Hash, Type};
use model::commands::PORTS;
use model::limits::REPLY_PART_BYTES;
use model::operation::{CHANNELS_DB, EventId};
use model::request::Request;
use model::request::channels::{LEASE, dropping};
use model::request::poll::{Answer, MessagesAnswer, MessagesPoll, Poll};
use model::response::refusal::Refusal;
use raft::{Term, Time};

use crate::requests::job::Job;
use crate::requests::{Driver, Now};

/// A port is dropped after so many checks without a sign of it.
const CHECKS_PER_LEASE: Time = 10;

/// Most polls that wait. A port has one, and for a moment those that it has given up.
const MOST_POLLS: usize = 4096;

/// An answer has about so many bytes at most, and so have all answers of one turn.
const ANSWER_BYTES: usize = 4 * REPLY_PART_BYTES;

#[derive(Default)]
pub(crate) struct Channels {
    /// In the order of their arrival.
    polls: Vec<Waiting>,
    has_left_some: bool,
    leases: BTreeMap<Bytes, Lease>,
    next_check: Time,
}

struct Waiting {
    job: Box<Job>,
    after: EventId,
    until: Time,
}

struct Lease {
    term: Term,
    /// The port's value in the registry.
    value: Bytes,
    missed_checks: Time,
}

impl Channels {
    /// When there is something to do, apart from new messages. Heartbeats bring turns for the checks.
    #[inline]
    pub(crate) fn next(&self) -> Option<Time> {
        self.polls.first().map(|first| if self.has_left_some { 0 } else { first.until })
    }

    /// Takes a batch of confirmed reads if it is the poll of a port.
    #[inline]
    pub(crate) fn take(&mut self, now: Now, job: Box<Job>) -> Option<Box<Job>> {
        let [Request::Transaction(only)] = &job.batch.requests[..] else { return Some(job) };
        let Some(Ok(poll)) = Poll::of(only) else { return Some(job) };
        let wait = poll.wait();
        let Poll::Messages(MessagesPoll { port, after }) = poll else { return Some(job) };
        if let Some(lease) = self.leases.get_mut(&port) {
            lease.missed_checks = 0;
        }
        let until = now.mono_us + wait.as_micros() as Time;
        match self.polls.len() < MOST_POLLS {
            true => self.polls.push(Waiting { job, after, until }),
            false => job.give_up(Refusal::Busy),
        }
        None
    }
}

impl Driver {
    #[inline]
    pub(crate) fn serve_channels(&mut self, now: Now) {
        if !self.channels.polls.is_empty() {
            self.answer_ports(now);
        }
        if now.mono_us >= self.channels.next_check {
            self.check_leases(now);
        }
    }

    /// Gives all polls back to their senders, which ask again.
    pub(crate) fn give_back_ports(&mut self, now: Now) {
        for Waiting { job, .. } in std::mem::take(&mut self.channels.polls) {
            self.ended(now, job, Ended::NotExecuted);
        }
    }

    fn answer_ports(&mut self, now: Now) {
        let ring = self.keystore.ring();
        // The next poll finds the new leader.
        let is_deposed = !self.node.is_leader();
        let is_due =
            |it: &mut Waiting| it.after < ring.newest() || it.until <= now.mono_us || is_deposed;
        let mut bytes = 0;
        for Waiting { job, after, .. } in self.channels.polls.extract_if(.., is_due) {
            // The poll is confirmed, so a place in the future is one of another log.
            let is_known = after.revision <= self.keystore.applied();
            let encoded = ring.read(after, ANSWER_BYTES).filter(|_| is_known).map(Bytes::from);
            bytes += encoded.as_ref().map_or(0, Bytes::len);
            let cluster = self.telemetry.process.cluster.to_string().into();
            job.finish_with(
                &encoded
                    .map_or(Answer::Missed, |encoded| {
                        Answer::Messages(MessagesAnswer { encoded, cluster })
                    })
                    .into_reply(),
            );
            if bytes >= ANSWER_BYTES {
                break;
            }
        }
        self.channels.has_left_some = bytes >= ANSWER_BYTES;
    }

    #[cold]
    fn check_leases(&mut self, now: Now) {
        self.channels.next_check = now.mono_us + LEASE.as_micros() as Time / CHECKS_PER_LEASE;
        let mut old = std::mem::take(&mut self.channels.leases);
        let ports = self.keystore.get_in(CHANNELS_DB, &PORTS).filter(|_| self.node.is_leader());
        let Some(ports) = ports.map(|item| Hash::of(item.collection())) else { return };
        let term = self.node.term();
        for (port, value) in ports.fields() {
            let same = old.remove(port).filter(|it| it.term == term && it.value == value);
            let mut missed_checks = same.map_or(0, |it| it.missed_checks + 1);
            if missed_checks >= CHECKS_PER_LEASE
                && let Some(stamp) = self.stamp_for_own_transaction(now)
                && self.propose_own_transaction(now, stamp, &dropping(port, value))
            {
                missed_checks = 0;
            }
            let lease = Lease { term, value: Bytes::copy_from_slice(value), missed_checks };
            self.channels.leases.insert(Bytes::copy_from_slice(port), lease);
        }
    }
}
