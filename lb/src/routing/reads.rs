//! Serves plain reads from the leader in a single round trip.
//!
//! Reads are sent under the leader's *mandate*, which consists of its term and its set of voters.
//! At the end of the runtime's turn, the router sends the followers a single *question* that covers
//! all these reads: does the mandate still hold? The router holds the leader's replies until a
//! majority has confirmed the mandate. `common/cluster/src/forward/mandate.rs` explains why this is
//! linearizable. A read is executed twice only if the mandate ends before it is confirmed.
//!
//! A *lone* read has no other requests to share a packet with. Both the read and its reply are sent
//! as datagrams.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use cluster::forward::{
    self, AttemptOutcome, Confirmation, ForwardReply, Mandate, PendingBatch, Rejection,
};
use cluster::ids::ServerId;
use frontend::Wait;
use transport::{MAX_DATAGRAM_BYTES, SendError};

use super::job::{Job, SendMode};
use super::routes::Quorum;
use super::wire::send_slice;
use super::{Router, Wire};
use crate::cluster::registry::LinkId;

/// How long a reply may be held before the question is sent to all servers.
pub(super) const ASK_ALL_AFTER: Duration = Duration::from_millis(3);

/// How long to wait for the reply to a lone read before retrying it.
pub(super) const LONE_READ_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The router's state for plain reads, other than the jobs themselves.
#[derive(Default)]
pub(super) struct Reads {
    questions: Option<Questions>,
    /// The replies that are awaiting confirmation, keyed by read number. Their jobs still count as
    /// in flight.
    held: BTreeMap<u64, HeldReply>,
    /// The number of the last question that went to all servers. Each tick resets it to 0.
    asked_all: u64,
    /// Whether the leader has refused a read under its mandate since the last tick.
    is_refused: bool,
    /// Whether nothing else was in flight when the previous read was sent.
    was_alone: bool,
    /// The lone read that may need a retry, and its frame.
    lone: Option<LoneRead>,
    lone_frame: BytesMut,
}

struct HeldReply {
    link: LinkId,
    since: Duration,
    reply: ForwardReply,
}

struct LoneRead {
    link: LinkId,
    number: u64,
    retry_at: Duration,
}

impl Reads {
    /// Sends a job's plain reads to the leader. `is_alone` is `true` if nothing other than polls is
    /// in flight.
    pub(super) fn send(
        &mut self,
        now: Duration,
        (over, link): (LinkId, &impl Wire),
        number: u64,
        job: &mut Job,
        is_alone: bool,
    ) -> Result<(), SendError> {
        let questions =
            self.questions.as_mut().filter(|it| it.saves_round_trip() && !self.is_refused);
        let mandate = questions.as_ref().map(|questions| questions.mandate);
        job.send_mode = if mandate.is_some() {
            SendMode::Mandated(number)
        } else {
            SendMode::Unmandated(number)
        };
        let ids = job.attempt.ids();
        let head = |out: &mut BytesMut| match mandate {
            Some(mandate) => forward::encode_reads_head(number, &ids, mandate, out),
            None => forward::encode_requests_header(number, &ids, out),
        };
        // The first read of a burst also finds nothing in flight, but more reads are about to
        // follow it. So a read counts as lone only if the previous read found nothing in flight
        // too.
        let is_lone = std::mem::replace(&mut self.was_alone, is_alone) && is_alone;

        // Send a lone read as a datagram if it fits, and keep its frame in case it is lost.
        let frame = &mut self.lone_frame;
        let mut fits = || {
            frame.clear();
            head(frame);
            forward::encode_layout_version(job.layout_version(), frame);
            forward::encode_requests(job.slice(), frame);
            frame.len() <= MAX_DATAGRAM_BYTES
        };
        if is_lone && job.bytes() <= MAX_DATAGRAM_BYTES && fits() {
            link.send_unreliably(|out| out.extend_from_slice(frame))?;
            self.lone =
                Some(LoneRead { link: over, number, retry_at: now + LONE_READ_RETRY_DELAY });
        } else {
            send_slice(link, head, job)?;
        }
        if let Some(questions) = questions {
            questions.add_read(number);
        }
        Ok(())
    }

    /// Discards the state of a read whose reply is no longer awaited.
    pub(super) fn forget(&mut self, number: u64) {
        self.held.remove(&number);
        self.lone.take_if(|lone| lone.number == number);
    }

    /// Re-enables the mandate after a refusal, includes slow followers in the next question, and
    /// allows lost questions to be resent.
    pub(super) fn tick(&mut self) {
        self.is_refused = false;
        self.asked_all = 0;
        self.questions.iter_mut().for_each(Questions::reset_quick_followers);
    }

    /// Returns when the oldest held reply that no question to all servers covers yet will have been
    /// held for `ASK_ALL_AFTER`.
    fn asks_all_at(&self) -> Option<Duration> {
        let (_, first) = self.held.range(self.asked_all + 1..).next()?;
        Some(first.since + ASK_ALL_AFTER)
    }
}

impl<W: Wire> Router<W> {
    /// Returns the time at which [`Router::handle_timeout`] must be called. Zero means at the end
    /// of the current turn.
    #[inline]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let Reads { questions, held, lone, .. } = &self.reads;
        let repeat_at = lone.as_ref().map(|lone| lone.retry_at);
        if questions.as_ref().is_some_and(Questions::is_due) {
            Some(Duration::ZERO)
        } else if held.is_empty() {
            repeat_at
        } else {
            repeat_at.into_iter().chain(self.reads.asks_all_at()).min()
        }
    }

    /// Sends the question for the reads of this turn, and retries a lone read or a question that
    /// may have been lost.
    pub fn handle_timeout(&mut self, now: Duration) {
        let Router { reads, links, .. } = self;
        if let Some(lone) = reads.lone.take_if(|lone| lone.retry_at <= now)
            && let Some(link) = links.get(&lone.link)
        {
            link.repeat(&reads.lone_frame);
        }

        // Ask a question if there are new reads, or if a reply has been held for too long.
        let is_late = reads.asks_all_at().is_some_and(|at| at <= now);
        let Some(questions) = reads.questions.as_mut().filter(|it| is_late || it.is_due()) else {
            return;
        };
        let mandate = questions.mandate;
        let (number, receivers) = questions.ask(match self.sent_writes {
            _ if is_late => Recipients::All,
            0 => Recipients::Quick,
            _ => Recipients::Followers,
        });
        for link in receivers.filter_map(|over| links.get(&over)) {
            // A question that cannot be sent is treated as lost.
            let _ = link.send_unreliably(|out| forward::encode_question(number, mandate, out));
        }
        if is_late {
            reads.asked_all = number;
        }
    }

    /// Handles a server's reply to a question, which arrived on link `over`.
    pub fn handle_confirmation(&mut self, now: Duration, over: LinkId, answer: Confirmation) {
        let Some(questions) = &mut self.reads.questions else { return };
        questions.handle_confirmation(over, answer);
        while let Some(first) = self.reads.held.first_entry()
            && self.reads.questions.as_ref().is_some_and(|it| it.is_confirmed(*first.key()))
        {
            let (number, held) = first.remove_entry();
            self.handle_reply(now, held.link, number, held.reply);
        }
    }

    /// Handles the reply to reads that were sent under a mandate. The reply is delivered if the
    /// mandate has been confirmed, and held otherwise.
    pub(super) fn process_mandated_reply(
        &mut self,
        now: Duration,
        link: LinkId,
        number: u64,
        mut job: Job,
        reply: ForwardReply,
    ) {
        let confirming = self.reads.questions.as_ref().filter(|it| it.is_confirmed(number));
        match (reply, confirming) {
            (ForwardReply::Refused(Rejection::NotLeader), _) => {
                // The server may still be the leader, in which case it can serve the reads without
                // a mandate.
                self.reads.is_refused = true;
                self.release_in_flight(link, &job);
                self.dispatch(now, job);
            }
            (reply @ ForwardReply::Refused(_), _) => {
                self.process_reply(now, (link, number), job, reply);
            }
            (reply, Some(questions)) => {
                if questions.took_one_trip() {
                    self.routed.one_trip_reads += job.slice_length();
                }
                self.process_reply(now, (link, number), job, reply);
            }
            (reply, None) => {
                job.waits.begin(Wait::Majority, now);
                self.reads.forget(number);
                self.reads.held.insert(number, HeldReply { link, since: now, reply });
                self.sent.insert(number, link, Box::new(job));
            }
        }
    }

    /// Adopts the quorum of the current routes. If the mandate has ended, its unconfirmed reads are
    /// retried, because a confirmation of the next mandate does not cover them.
    pub(super) fn follow_quorum(&mut self, now: Duration) {
        let quorum = self.routes.quorum.as_ref();
        if let (Some(questions), Some(quorum)) = (&mut self.reads.questions, quorum)
            && questions.matches_quorum(quorum)
        {
            return questions.set_followers(quorum);
        }
        let next = quorum.map(Questions::new);
        let Some(ended) = std::mem::replace(&mut self.reads.questions, next) else { return };
        let unconfirmed = self.sent.take_if(|_, job| {
            let SendMode::Mandated(number) = job.send_mode else { return false };
            job.send_mode = SendMode::Unmandated(number);
            !ended.is_confirmed(number)
        });
        unconfirmed.iter().for_each(|(over, job)| self.release_in_flight(*over, job));
        for (_, job) in unconfirmed {
            self.handle_failed_attempt(now, *job, AttemptOutcome::Unanswered, None);
        }
    }
}

// Tracks which servers the router asks about the leader's mandate, and which reads their replies
// confirm.
//
// | situation | recipients of the question |
// | --- | --- |
// | normally | the followers that confirmed the previous question first |
// | once per tick, and while followers are busy persisting writes | all followers |
// | a reply has been held for too long | all followers and the leader |
// | the leader confirmed first | all followers and the leader, until followers confirm first again |
//
// A failed follower therefore delays only the reads that are in flight at that moment. Later reads
// take no longer than if the leader had confirmed them itself.

/// The state of the questions about one mandate. Each question carries the number of the last read
/// that was sent before it.
pub(super) struct Questions {
    pub(super) mandate: Mandate,
    leader: (ServerId, LinkId),
    followers: Vec<Follower>,
    /// The number of followers that form a majority together with the leader.
    needed: usize,
    /// The numbers of the last read, the last question, and the last question that a majority has
    /// confirmed.
    newest: u64,
    asked: u64,
    confirmed: u64,
    /// Whether the latest confirmation came from the leader rather than from the followers.
    is_by_leader: bool,
}

#[derive(Clone, Copy)]
struct Follower {
    server: (ServerId, LinkId),
    /// The number of the last question that this follower has confirmed.
    confirmed: u64,
    /// Whether this follower was among the first to confirm the last confirmed question. Each tick
    /// sets this for all followers.
    is_quick: bool,
}

/// The minimum set of servers to which a question is sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recipients {
    /// Only the followers marked `is_quick`.
    Quick,
    /// All followers.
    Followers,
    /// All followers and the leader.
    All,
}

impl Questions {
    pub(super) fn new(quorum: &Quorum) -> Self {
        let Quorum { mandate, leader, needed, .. } = *quorum;
        let mut questions = Questions {
            mandate,
            leader,
            followers: Vec::new(),
            needed,
            newest: 0,
            asked: 0,
            confirmed: 0,
            is_by_leader: false,
        };
        questions.set_followers(quorum);
        questions
    }

    /// Returns whether `quorum` has the same mandate and leader as these questions.
    fn matches_quorum(&self, quorum: &Quorum) -> bool {
        (self.mandate, self.leader) == (quorum.mandate, quorum.leader)
    }

    fn set_followers(&mut self, quorum: &Quorum) {
        let follower = |&server| {
            let known = self.followers.iter().find(|known| known.server == server);
            Follower { server, confirmed: known.map_or(0, |it| it.confirmed), is_quick: true }
        };
        self.followers = quorum.followers.iter().map(follower).collect();
    }

    /// Returns whether asking the followers saves a round trip. It does if the leader needs
    /// followers for a majority and enough of them are reachable.
    fn saves_round_trip(&self) -> bool {
        (1..=self.followers.len()).contains(&self.needed)
    }

    /// Records a read that was sent under the mandate.
    pub(super) fn add_read(&mut self, number: u64) {
        self.newest = number;
    }

    /// Returns whether any reads have been sent since the last question.
    pub(super) fn is_due(&self) -> bool {
        self.asked < self.newest
    }

    /// Includes all followers in the next question, so that the fastest are selected again.
    fn reset_quick_followers(&mut self) {
        self.followers.iter_mut().for_each(|follower| follower.is_quick = true);
    }

    /// Starts a question that covers all reads so far. Returns its number and the links on which it
    /// must be sent.
    pub(super) fn ask(&mut self, circle: Recipients) -> (u64, impl Iterator<Item = LinkId>) {
        self.asked = self.newest;
        let circle = if self.is_by_leader { Recipients::All } else { circle };
        let followers =
            self.followers.iter().filter(move |it| it.is_quick || circle > Recipients::Quick);
        let leader = (circle == Recipients::All).then_some(self.leader.1);
        (self.asked, followers.map(|follower| follower.server.1).chain(leader))
    }

    /// Handles a server's reply to a question. A reply about an earlier mandate confirms nothing,
    /// because its number is lower than that of every read under this mandate.
    pub(super) fn handle_confirmation(&mut self, over: LinkId, answer: Confirmation) {
        let Confirmation { number, by } = answer;
        if number > self.asked {
            return;
        }
        if let Some(follower) = self.followers.iter_mut().find(|it| it.server == (by, over)) {
            follower.confirmed = follower.confirmed.max(number);
        }
        let is_by_leader = self.leader == (by, over);
        let confirmed = if is_by_leader { number } else { self.confirmed_by_followers() };
        if confirmed > self.confirmed {
            self.confirmed = confirmed;
            self.is_by_leader = is_by_leader;
            self.followers.iter_mut().for_each(|it| it.is_quick = it.confirmed >= confirmed);
        }
    }

    /// Returns the highest question number that at least `needed` followers have confirmed.
    fn confirmed_by_followers(&self) -> u64 {
        let numbers = || self.followers.iter().map(|follower| follower.confirmed);
        let support = |number: u64| numbers().filter(|other| *other >= number).count();
        numbers().filter(|number| support(*number) >= self.needed).max().unwrap_or(0)
    }

    /// Returns whether this read is confirmed, so that its reply may be delivered to the client.
    pub(super) fn is_confirmed(&self, read: u64) -> bool {
        read <= self.confirmed
    }

    /// Returns whether the most recent confirmation took a single round trip.
    fn took_one_trip(&self) -> bool {
        !self.is_by_leader
    }
}
