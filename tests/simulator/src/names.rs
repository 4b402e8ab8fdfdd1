//! Simulates clients that assign ids to their own writes and retry them at any server until the
//! outcome is known. Some retries arrive late, after the client has given up.

use std::collections::{BTreeMap, BTreeSet};

use cluster::forward::WriteIds;
use model::response::Refusal;
use protocol::memcached;

use crate::clients::Answer;
use crate::queue::Micros;
use crate::rng::Rng;

/// Clients in a thousand that give ids to their writes.
const NAMING_PERMILLE: u64 = 400;

/// Batches in a thousand of such a client that have ids.
const NAMED_PERMILLE: u64 = 700;

/// Sendings in a thousand whose connection breaks while the server still executes them.
const HANG_UP_PERMILLE: u64 = 100;

/// A batch is given up after this many sendings.
pub(crate) const MOST_SENDINGS: u32 = 12;

struct Naming {
    rng: Rng,
    /// The open session; 0 for none.
    session: u64,
    next_sequence: u64,
}

/// The ids of all clients' writes.
pub(crate) struct Names {
    /// `None` for clients without ids.
    clients: Vec<Option<Naming>>,
    /// The ids of each batch in each of its sendings, and the number of the sending.
    named: BTreeMap<u64, (WriteIds, u32)>,
    /// Batches that open a session, with the client and the session.
    opens: BTreeMap<u64, (usize, u64)>,
    /// Requests for a session at the end of a round, with their answers.
    asked: BTreeMap<u64, Answer>,
    /// Sendings for whose answers no client waits any more.
    given_up: BTreeSet<u64>,
}

impl Names {
    pub(crate) fn new(seed: u64, clients: usize) -> Self {
        let naming = |client| {
            let mut rng = Rng::new(seed, 200 + client);
            rng.chance(NAMING_PERMILLE).then_some(Naming { rng, session: 0, next_sequence: 1 })
        };
        Names {
            clients: (0..clients as u64).map(naming).collect(),
            named: BTreeMap::new(),
            opens: BTreeMap::new(),
            asked: BTreeMap::new(),
            given_up: BTreeSet::new(),
        }
    }

    fn of(&mut self, client: usize) -> Option<&mut Naming> {
        self.clients.get_mut(client)?.as_mut()
    }

    /// The session that `client` must first open with this batch, if any.
    pub(crate) fn open(&mut self, client: usize, batch: u64) -> Option<u64> {
        let naming = self.of(client).filter(|naming| naming.session == 0)?;
        let session = naming.rng.next().max(1);
        self.opens.insert(batch, (client, session));
        Some(session)
    }

    /// Notes that this batch opens a session without a client.
    pub(crate) fn ask(&mut self, session: u64, batch: u64) {
        self.opens.insert(batch, (usize::MAX, session));
    }

    /// The answer to such a batch.
    pub(crate) fn take_asked(&mut self, batch: u64) -> Option<Answer> {
        self.asked.remove(&batch)
    }

    /// Handles the answer to a batch that opens a session. Returns its client.
    pub(crate) fn opened(&mut self, batch: u64, answer: &Answer) -> Option<usize> {
        let (client, session) = self.opens.remove(&batch)?;
        if client == usize::MAX {
            self.asked.insert(batch, answer.clone());
        }
        if let (Answer::Replies(text), Some(naming)) = (answer, self.of(client))
            && text[..] == *b"OK\r\n"
        {
            naming.session = session;
            naming.next_sequence = 1;
        }
        Some(client)
    }

    /// Whether the next batch of `client` gets ids.
    pub(crate) fn names_next(&mut self, client: usize) -> bool {
        self.of(client).is_some_and(|naming| naming.rng.chance(NAMED_PERMILLE))
    }

    /// Gives ids to a batch with this many writes.
    pub(crate) fn assign(&mut self, client: usize, batch: u64, count: usize) {
        let Some(naming) = self.of(client) else { return };
        let first_sequence = naming.next_sequence;
        naming.next_sequence += count as u64;
        let session = naming.session;
        let done_below = first_sequence;
        let ids = WriteIds { session, first_sequence, done_below, is_retry: false };
        self.named.insert(batch, (ids, 1));
    }

    /// The ids of a batch, or session 0.
    pub(crate) fn ids(&self, batch: u64) -> WriteIds {
        self.named.get(&batch).map_or_else(WriteIds::default, |(ids, _)| *ids)
    }

    /// Whether this answer leaves the outcome open, and the batch can be sent again.
    pub(crate) fn wants_again(&self, batch: u64, answer: &Answer) -> bool {
        let Some((ids, sendings)) = self.named.get(&batch) else { return false };
        let unknown = memcached::line_of(Refusal::OutcomeUnknown).as_bytes();
        let is_open = match answer {
            Answer::Broken => true,
            Answer::Refused => ids.is_retry,
            Answer::Replies(text) => text.windows(unknown.len()).any(|line| line == unknown),
        };
        is_open && *sendings < MOST_SENDINGS
    }

    /// Notes that `batch` is sent again as `next`.
    pub(crate) fn again(&mut self, batch: u64, next: u64) {
        let Some((ids, sendings)) = self.named.get(&batch) else { return };
        let next_sending = (WriteIds { is_retry: true, ..*ids }, sendings + 1);
        self.named.insert(next, next_sending);
        self.given_up.insert(batch);
    }

    /// Whether no client waits for the answer to this sending.
    pub(crate) fn is_given_up(&self, batch: u64) -> bool {
        self.given_up.contains(&batch)
    }

    /// The time at which the connection of this sending breaks, if it does.
    pub(crate) fn hangs_up(&mut self, client: usize, batch: u64) -> Option<Micros> {
        self.named.get(&batch)?;
        let naming = self.of(client)?;
        naming.rng.chance(HANG_UP_PERMILLE).then(|| naming.rng.below(300_000))
    }

    /// Handles an answer to a batch of `client`.
    pub(crate) fn learn(&mut self, client: usize, text: &[u8]) {
        let over = b"session unknown";
        if text.windows(over.len()).any(|line| line == over)
            && let Some(naming) = self.of(client)
        {
            naming.session = 0;
        }
    }
}
