//! Writes that get no entry.
//!
//! The rule: a leader hears from a majority between the arrival of such a write and its reply. So with
//! other voters, it cannot return data in a turn that has no other input. The history would seldom
//! show a breach, because a deposed leader soon has uncommitted entries, for which the write waits.

use frontend::Finished;
use model::request::Request;

use crate::world::World;

impl World {
    /// Whether this batch is one write without an id, and the host's next turn has no other input.
    pub(crate) fn arrives_alone(&self, host: usize, batch: u64) -> bool {
        let requests = self.requests.get(&batch).map(Vec::as_slice);
        matches!(requests, Some([Request::Transaction(it)]) if it.needs().entry)
            && self.clients.ids(batch).session == 0
            && self.hosts[host].process.as_ref().is_some_and(|process| process.inbox.is_empty())
    }

    /// Checks a batch that a host has answered.
    pub(crate) fn check_confirmed(&mut self, host: usize, batch: u64, finished: &Finished) {
        let text = &finished.out.text;
        if self.lone_write == Some(batch)
            && text.starts_with(b"*")
            && !text.windows(2).any(|pair| pair == b"\n-")
            && let Some(driver) = self.hosts[host].driver()
            && driver.node().membership().voters().count() > 1
        {
            self.fail("a write without an entry waits for a majority", format!("batch {batch}"));
        }
    }
}
