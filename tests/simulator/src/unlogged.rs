//! Checks writes that produce no log entry.
//!
//! The leader must hear from a majority between receiving such a write and replying to it. If there
//! are other voters, it therefore cannot return data in a turn whose only input is the write. The
//! history would rarely reveal a violation, because a deposed leader soon has uncommitted entries
//! for which the write has to wait.

use frontend::FinishedBatch;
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
    pub(crate) fn check_confirmed(&mut self, host: usize, batch: u64, finished: &FinishedBatch) {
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
