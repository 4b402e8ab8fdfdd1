//! Records the replies that a writer received, and checks that a node's data matches them exactly.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use super::client::{Client, Request};
use super::kinds::{Kind, Read, Write, array};

/// The writes of one kind to one set of keys.
#[derive(Clone, Debug)]
pub(super) struct Sequence {
    kind: &'static dyn Kind,
    /// All its keys begin with this.
    pub(super) key: String,
    /// How many writes are known to have taken effect.
    pub(super) executed: usize,
    /// Whether the next write was sent, and its outcome is unknown.
    pub(super) is_in_doubt: bool,
}

impl Sequence {
    pub(super) fn new(kind: &'static dyn Kind) -> Sequence {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let key = format!("{kind:?}-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        Sequence { kind, key, executed: 0, is_in_doubt: false }
    }

    pub(super) fn next_write(&self) -> Write {
        self.kind.write(&self.key, self.executed)
    }

    /// Notes that the next write has taken effect.
    pub(super) fn advance(&mut self) {
        self.executed += 1;
        self.is_in_doubt = false;
    }

    /// The earlier state is tried first, as a write in doubt may take effect between the two reads.
    pub(super) fn check(&mut self, client: &mut Client) -> Result<(), String> {
        let Err(without) = self.holds(client, self.executed) else { return Ok(()) };
        if !self.is_in_doubt {
            return Err(format!("{self:?}: {without}"));
        }
        self.holds(client, self.executed + 1).map_err(|with| {
            format!("{self:?}: the write is neither absent ({without}) nor whole ({with})")
        })?;
        self.advance();
        Ok(())
    }

    /// Checks in one transaction that the keys are as so many writes leave them.
    fn holds(&self, client: &mut Client, writes: usize) -> Result<(), String> {
        let reads = if writes == 0 { self.absence() } else { self.kind.reads(&self.key, writes) };
        let (commands, replies): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
        let found = client.call(&Request::Multi(commands));
        compare(&found.map_err(|failure| format!("a read fails: {failure:?}"))?, &array(replies))
    }

    /// Reads that show that no key of the first write exists.
    fn absence(&self) -> Vec<Read> {
        let reads = self.kind.reads(&self.key, 1);
        let words = reads.iter().flat_map(|(command, _)| command.split(' '));
        let keys = words.filter(|word| word.starts_with(&self.key));
        keys.map(|key| (format!("EXISTS {key}"), ":0".to_owned())).collect()
    }
}

/// Replies may be long, so the error shows only where they begin to differ.
pub(super) fn compare(found: &str, expected: &str) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let equal = found.chars().zip(expected.chars()).take_while(|(a, b)| a == b).count();
    let from = equal.saturating_sub(40);
    let excerpt = |reply: &str| reply.chars().skip(from).take(160).collect::<String>();
    Err(format!("found `{}`, expected `{}`, at offset {from}", excerpt(found), excerpt(expected)))
}

/// All sequences of a writer.
#[derive(Clone, Default, Debug)]
pub(crate) struct Ledger {
    /// One for each kind.
    pub(super) current: Vec<Sequence>,
    pub(super) ended: Vec<Sequence>,
}

impl Ledger {
    /// Checks all keys at each node.
    pub(crate) fn check(&mut self, nodes: &[SocketAddr]) -> Result<(), String> {
        for &node in nodes {
            let mut client = Client::connect(node).map_err(|error| format!("{node}: {error}"))?;
            for sequence in self.current.iter_mut().chain(&mut self.ended) {
                sequence.check(&mut client).map_err(|why| format!("{node}: {why}"))?;
            }
        }
        Ok(())
    }

    /// Whether a write is under way.
    pub(crate) fn is_writing(&self) -> bool {
        self.current.iter().any(|sequence| sequence.is_in_doubt)
    }

    /// Whether a write is under way that takes several log entries.
    pub(crate) fn is_writing_series(&self) -> bool {
        self.current.iter().any(|sequence| sequence.is_in_doubt && sequence.kind.is_series())
    }
}
