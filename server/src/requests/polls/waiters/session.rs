//! A leader gives ids to the pops of its own clients, as a forwarder does.
//!
//! Its other writes have none. If it is deposed and then gets a snapshot, their outcome is unknown.
//! For a pop, that would be a lost element. With ids, the next leader repeats the reply.

use common::cluster::forward::Unnamed;
use model::operation::{OpenSession, Operation};
use state::command::Action;

use crate::requests::job::Job;
use crate::requests::{Driver, Now};

impl Driver {
    /// Returns false if the pop has to wait for its ids.
    pub(crate) fn name_own_pop(&mut self, now: Now, job: &mut Job) -> bool {
        let named = self.forwarding.session.name_for_own_log(now.mono(), &mut job.attempt);
        let number = self.forwarding.sent.number();
        if named == Err(Unnamed::NoSession)
            && let Some(session) = self.forwarding.session.open(now.mono(), self.node.id(), number)
        {
            let open = Operation::OpenSession(OpenSession { session });
            match self.propose_own(now, Action::Write(open)) {
                true => self.waiters.opening = (self.node.term(), self.node.last_index()),
                false => self.forwarding.session.opened(now.mono(), false),
            }
        }
        named.is_ok()
    }

    /// Notes that an entry has opened a session.
    #[cold]
    pub(crate) fn note_session(&mut self, now: Now, session: u64) {
        if self.forwarding.session.has_asked_for(self.node.id(), session) {
            self.forwarding.session.opened(now.mono(), true);
            self.forwarding.unpark = true;
        }
    }

    /// Whether pops wait for this leader's session, or are about to go on in it.
    pub(crate) fn opens_session(&self) -> bool {
        let (term, index) = self.waiters.opening;
        term == self.node.term() && (self.keystore.applied() < index || self.forwarding.unpark)
    }
}
