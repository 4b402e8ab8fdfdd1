//! A client that cycles through the kinds of writes, sending one write at a time.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use frontend::MAX_PAUSE;
use support::cluster::PATIENCE;

use super::client::{Client, Failure};
use super::kinds::KINDS;
use super::sequence::{Ledger, Sequence, compare};

/// The pause between writes during faults. It limits the log to a few megabytes a second.
const PAUSE: Duration = Duration::from_millis(4);

/// The pause after a write that was not acknowledged.
const BACKOFF: Duration = Duration::from_millis(25);

#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    Acknowledged,
    Failed(Failure),
    /// The node takes no connection.
    NotSent,
}

/// Writes to one node. Its methods fail at the first wrong reply.
pub(crate) struct Writer {
    node: SocketAddr,
    client: Option<Client>,
    /// The kind whose turn it is. It keeps its turn until it is acknowledged, so that the sequences
    /// of the other kinds outlast an outage.
    turn: usize,
    pub(super) ledger: Ledger,
    pub(super) acknowledged: [usize; KINDS.len()],
    pub(super) refused: usize,
    pub(super) unknown: usize,
}

impl Writer {
    pub(crate) fn new(node: SocketAddr) -> Writer {
        Writer {
            node,
            client: None,
            turn: 0,
            ledger: Ledger { current: KINDS.map(Sequence::new).into(), ended: Vec::new() },
            acknowledged: [0; KINDS.len()],
            refused: 0,
            unknown: 0,
        }
    }

    pub(super) fn write_while(&mut self, goes_on: impl Fn() -> bool) -> Result<(), String> {
        while goes_on() {
            let outcome = self.write(&mut |_| ())?;
            std::thread::sleep(if outcome == Outcome::Acknowledged { PAUSE } else { BACKOFF });
        }
        Ok(())
    }

    /// Gets one write of each kind acknowledged, and disconnects. `observe` sees the ledger before
    /// each write is sent, and after its reply.
    pub(crate) fn write_round(&mut self, mut observe: impl FnMut(&Ledger)) -> Result<(), String> {
        for _ in KINDS {
            let began = Instant::now();
            loop {
                match self.write(&mut observe)? {
                    Outcome::Acknowledged => break,
                    _ if began.elapsed() < PATIENCE => std::thread::sleep(BACKOFF),
                    last => {
                        let kind = KINDS[self.turn];
                        return Err(format!("{} acknowledges no {kind:?}: {last:?}", self.node));
                    }
                }
            }
        }
        self.client = None;
        Ok(())
    }

    /// Writes until every kind was refused in a row. Returns these refusals.
    ///
    /// The write that meets the fault is already in a leader's log, so it waits for a whole pause.
    pub(super) fn write_until_refused(&mut self) -> Result<Vec<String>, String> {
        let began = Instant::now();
        let mut refusals = Vec::new();
        while refusals.len() < KINDS.len() {
            match self.write(&mut |_| ())? {
                Outcome::Failed(Failure::Refused(refusal)) => {
                    refusals.push(refusal);
                    self.pass_turn();
                }
                _ if began.elapsed() < MAX_PAUSE + PATIENCE => refusals.clear(),
                last => return Err(format!("{} does not refuse writes: {last:?}", self.node)),
            }
        }
        Ok(refusals)
    }

    fn write(&mut self, observe: &mut impl FnMut(&Ledger)) -> Result<Outcome, String> {
        let Some(mut client) = self.client.take().or_else(|| Client::connect(self.node).ok())
        else {
            return Ok(Outcome::NotSent);
        };
        self.ledger.current[self.turn].is_in_doubt = true;
        observe(&self.ledger);
        let sequence = &mut self.ledger.current[self.turn];
        let (request, expected) = sequence.next_write();
        let outcome = match client.call(&request) {
            Ok(reply) => {
                compare(&reply, &expected).map_err(|why| {
                    format!("{}: a wrong reply in {sequence:?}: {why}", self.node)
                })?;
                sequence.advance();
                self.acknowledged[self.turn] += 1;
                self.client = Some(client);
                self.pass_turn();
                Outcome::Acknowledged
            }
            Err(failure) => {
                self.end_sequence(&failure);
                Outcome::Failed(failure)
            }
        };
        observe(&self.ledger);
        Ok(outcome)
    }

    fn end_sequence(&mut self, failure: &Failure) {
        let next = Sequence::new(KINDS[self.turn]);
        let mut ended = std::mem::replace(&mut self.ledger.current[self.turn], next);
        match failure {
            Failure::Refused(_) => {
                ended.is_in_doubt = false;
                self.refused += 1;
            }
            Failure::Unknown(_) => self.unknown += 1,
        }
        self.ledger.ended.push(ended);
    }

    fn pass_turn(&mut self) {
        self.turn = (self.turn + 1) % KINDS.len();
    }
}
