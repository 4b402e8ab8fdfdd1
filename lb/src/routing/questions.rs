//! Whom the router asks about the leader's mandate, and which reads their answers confirm.
//!
//! | when | a question goes to |
//! | --- | --- |
//! | usually | the followers that were the first to confirm the last one |
//! | once per tick, and while writes keep followers at their disks | all followers |
//! | a reply has waited too long | all followers, and the leader |
//! | the leader was the first to confirm | the same, until followers are first again |
//!
//! So followers that fail delay the reads of one moment. Later ones take at most as long as if the
//! leader confirmed them by itself.

use cluster::forward::{Confirmation, Mandate};
use cluster::ids::ServerId;

use super::routes::Quorum;
use crate::cluster::registry::LinkId;

/// The questions about one mandate. Each has the number of the last read before it.
pub(super) struct Questions {
    pub(super) mandate: Mandate,
    leader: (ServerId, LinkId),
    followers: Vec<Follower>,
    needed: usize,
    /// The last read, the last question, and the last one that a majority has confirmed.
    newest: u64,
    asked: u64,
    confirmed: u64,
    /// Whether the leader has brought that majority.
    is_by_leader: bool,
}

#[derive(Clone, Copy)]
struct Follower {
    server: (ServerId, LinkId),
    /// The last question that it has confirmed.
    confirmed: u64,
    is_quick: bool,
}

/// Who gets a question at least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Circle {
    Quick,
    Followers,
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

    /// Whether `quorum` differs at most in its followers.
    pub(super) fn are_about(&self, quorum: &Quorum) -> bool {
        (self.mandate, self.leader) == (quorum.mandate, quorum.leader)
    }

    pub(super) fn set_followers(&mut self, quorum: &Quorum) {
        let follower = |&server| {
            let known = self.followers.iter().find(|known| known.server == server);
            Follower { server, confirmed: known.map_or(0, |it| it.confirmed), is_quick: true }
        };
        self.followers = quorum.followers.iter().map(follower).collect();
    }

    /// Whether the leader needs followers, and enough of them can be asked.
    pub(super) fn save_a_trip(&self) -> bool {
        (1..=self.followers.len()).contains(&self.needed)
    }

    /// Notes a read that has left under the mandate.
    pub(super) fn add_read(&mut self, number: u64) {
        self.newest = number;
    }

    /// Whether reads have left since the last question.
    pub(super) fn is_due(&self) -> bool {
        self.asked < self.newest
    }

    /// Lets all followers compete for the next question.
    pub(super) fn forget_quick(&mut self) {
        self.followers.iter_mut().for_each(|follower| follower.is_quick = true);
    }

    /// The number of a question for all reads so far, and the links that it must be sent over.
    pub(super) fn ask(&mut self, circle: Circle) -> (u64, impl Iterator<Item = LinkId>) {
        self.asked = self.newest;
        let circle = if self.is_by_leader { Circle::All } else { circle };
        let followers =
            self.followers.iter().filter(move |it| it.is_quick || circle > Circle::Quick);
        let leader = (circle == Circle::All).then_some(self.leader.1);
        (self.asked, followers.map(|follower| follower.server.1).chain(leader))
    }

    /// Takes an answer. One about an earlier mandate has a lower number than all reads under this.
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

    fn confirmed_by_followers(&self) -> u64 {
        let numbers = || self.followers.iter().map(|follower| follower.confirmed);
        let support = |number: u64| numbers().filter(|other| *other >= number).count();
        numbers().filter(|number| support(*number) >= self.needed).max().unwrap_or(0)
    }

    /// Whether the reply to this read may go to its client.
    pub(super) fn confirm(&self, read: u64) -> bool {
        read <= self.confirmed
    }

    /// Whether the last confirmation has taken one round trip.
    pub(super) fn took_one_trip(&self) -> bool {
        !self.is_by_leader
    }
}
