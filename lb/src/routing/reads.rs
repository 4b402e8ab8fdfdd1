//! Plain reads at the leader, in one round trip.
//!
//! They leave under the leader's mandate. At the end of the turn, one question for all of them goes
//! to the followers, and their replies are held until it is confirmed.
//! `common/cluster/src/forward/mandate.rs` says why that is linearizable. A reply is computed twice
//! only if the mandate ends first.
//!
//! A *lone* read has no others to share a packet with. It goes as a datagram, and so does its reply.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use cluster::forward::{self, Confirmation, Ended, ForwardReply, Pending, Rejection};
use frontend::Wait;
use transport::{MAX_DATAGRAM_BYTES, SendError};

use super::job::{Job, Way};
use super::questions::{Circle, Questions};
use super::wire::send_slice;
use super::{Router, Wire};
use crate::cluster::registry::LinkId;

/// If a reply has been held for this long, all servers are asked.
pub(super) const ASK_ALL_AFTER: Duration = Duration::from_millis(3);

/// A lone read without a reply is repeated after this time.
pub(super) const REPEAT_AFTER: Duration = Duration::from_millis(10);

/// What the router knows of plain reads beyond their jobs.
#[derive(Default)]
pub(super) struct Reads {
    questions: Option<Questions>,
    /// The replies that wait for a confirmation, by their numbers. Their jobs still count as sent.
    held: BTreeMap<u64, Held>,
    /// The last question that all servers have got since the last tick.
    asked_all: u64,
    /// Whether the leader has refused its mandate since the last tick.
    is_refused: bool,
    /// Whether nothing else was under way when the last read left.
    was_alone: bool,
    /// The lone read that may have to be repeated, and its frame.
    lone: Option<Lone>,
    lone_frame: BytesMut,
}

struct Held {
    over: LinkId,
    since: Duration,
    reply: ForwardReply,
}

struct Lone {
    over: LinkId,
    number: u64,
    repeat_at: Duration,
}

impl Reads {
    /// Sends a job's plain reads to the leader. `is_alone`: nothing else is under way, except polls.
    pub(super) fn send(
        &mut self,
        now: Duration,
        (over, link): (LinkId, &impl Wire),
        number: u64,
        job: &mut Job,
        is_alone: bool,
        version: u32,
    ) -> Result<(), SendError> {
        let questions = self.questions.as_mut().filter(|it| it.save_a_trip() && !self.is_refused);
        let mandate = questions.as_ref().map(|questions| questions.mandate);
        job.way = if mandate.is_some() { Way::Mandated(number) } else { Way::Unmandated(number) };
        let ids = job.attempt.ids();
        let head = |out: &mut BytesMut| match mandate {
            Some(mandate) => forward::encode_reads_head(number, &ids, mandate, out),
            None => forward::encode_requests_head(number, &ids, out),
        };
        // The first of many reads is alone, too. Then the one before it was not.
        let is_lone = std::mem::replace(&mut self.was_alone, is_alone) && is_alone;
        let frame = &mut self.lone_frame;
        let mut fits = || {
            frame.clear();
            head(frame);
            forward::encode_requests(job.slice(), version, frame);
            frame.len() <= MAX_DATAGRAM_BYTES
        };
        if is_lone && job.bytes() <= MAX_DATAGRAM_BYTES && fits() {
            link.send_unreliably(|out| out.extend_from_slice(frame))?;
            self.lone = Some(Lone { over, number, repeat_at: now + REPEAT_AFTER });
        } else {
            send_slice(link, head, job, version)?;
        }
        if let Some(questions) = questions {
            questions.add_read(number);
        }
        Ok(())
    }

    /// Forgets a read whose reply is no longer awaited.
    pub(super) fn forget(&mut self, number: u64) {
        self.held.remove(&number);
        self.lone.take_if(|lone| lone.number == number);
    }

    /// Gives servers and lost questions another chance.
    pub(super) fn tick(&mut self) {
        self.is_refused = false;
        self.asked_all = 0;
        self.questions.iter_mut().for_each(Questions::forget_quick);
    }

    fn asks_all_at(&self) -> Option<Duration> {
        let (_, first) = self.held.range(self.asked_all + 1..).next()?;
        Some(first.since + ASK_ALL_AFTER)
    }
}

impl<W: Wire> Router<W> {
    /// The time for [`Router::handle_timeout`]. Zero means the end of this turn.
    #[inline]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let Reads { questions, held, lone, .. } = &self.reads;
        let repeat_at = lone.as_ref().map(|lone| lone.repeat_at);
        if questions.as_ref().is_some_and(Questions::is_due) {
            Some(Duration::ZERO)
        } else if held.is_empty() {
            repeat_at
        } else {
            repeat_at.into_iter().chain(self.reads.asks_all_at()).min()
        }
    }

    /// Sends the question for the reads of this turn, and repeats what may have been lost.
    pub fn handle_timeout(&mut self, now: Duration) {
        let Router { reads, links, .. } = self;
        if let Some(lone) = reads.lone.take_if(|lone| lone.repeat_at <= now)
            && let Some(link) = links.get(&lone.over)
        {
            link.repeat(&reads.lone_frame);
        }
        let is_late = reads.asks_all_at().is_some_and(|at| at <= now);
        let Some(questions) = reads.questions.as_mut().filter(|it| is_late || it.is_due()) else {
            return;
        };
        let mandate = questions.mandate;
        let (number, receivers) = questions.ask(match self.sent_writes {
            _ if is_late => Circle::All,
            0 => Circle::Quick,
            _ => Circle::Followers,
        });
        for link in receivers.filter_map(|over| links.get(&over)) {
            // A question that cannot leave is like a lost one.
            let _ = link.send_unreliably(|out| forward::encode_question(number, mandate, out));
        }
        if is_late {
            reads.asked_all = number;
        }
    }

    /// Handles the answer to a question, which came over link `over`.
    pub fn handle_confirmation(&mut self, now: Duration, over: LinkId, answer: Confirmation) {
        let Some(questions) = &mut self.reads.questions else { return };
        questions.handle_confirmation(over, answer);
        while let Some(first) = self.reads.held.first_entry()
            && self.reads.questions.as_ref().is_some_and(|it| it.confirm(*first.key()))
        {
            let (number, held) = first.remove_entry();
            self.handle_reply(now, held.over, number, held.reply);
        }
    }

    /// Passes the reply to reads under a mandate on, or holds it.
    pub(super) fn take_mandated_reply(
        &mut self,
        now: Duration,
        over: LinkId,
        number: u64,
        mut job: Job,
        reply: ForwardReply,
    ) {
        let confirming = self.reads.questions.as_ref().filter(|it| it.confirm(number));
        match (reply, confirming) {
            (ForwardReply::Refused(Rejection::NotLeader), _) => {
                // It may well lead, and answer in the usual way.
                self.reads.is_refused = true;
                self.count_back(over, &job);
                self.place(now, job);
            }
            (reply @ ForwardReply::Refused(_), _) => {
                self.take_reply(now, (over, number), job, reply);
            }
            (reply, Some(questions)) => {
                if questions.took_one_trip() {
                    self.routed.one_trip_reads += job.slice_length();
                }
                self.take_reply(now, (over, number), job, reply);
            }
            (reply, None) => {
                job.waits.begin(Wait::Majority, now);
                self.reads.forget(number);
                self.reads.held.insert(number, Held { over, since: now, reply });
                self.sent.insert(number, over, job);
            }
        }
    }

    /// Takes over the quorum of the routes. If the mandate has ended, its unconfirmed reads are sent
    /// again, because a confirmation of the next one says nothing about them.
    pub(super) fn follow_quorum(&mut self, now: Duration) {
        let quorum = self.routes.quorum.as_ref();
        if let (Some(questions), Some(quorum)) = (&mut self.reads.questions, quorum)
            && questions.are_about(quorum)
        {
            return questions.set_followers(quorum);
        }
        let next = quorum.map(Questions::new);
        let Some(ended) = std::mem::replace(&mut self.reads.questions, next) else { return };
        let unconfirmed = self.sent.take_if(|_, job| {
            let Way::Mandated(number) = job.way else { return false };
            job.way = Way::Unmandated(number);
            !ended.confirm(number)
        });
        unconfirmed.iter().for_each(|(over, job)| self.count_back(*over, job));
        for (_, job) in unconfirmed {
            self.ended(now, job, Ended::Unanswered, None);
        }
    }
}
