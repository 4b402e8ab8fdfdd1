//! The incarnations of a folder, and how copies of a folder are recognised.
//!
//! Each start of a server on a folder is an incarnation, with a count and a random nonce. Only a
//! program that restarts itself goes on with the last one. The folder keeps its incarnations as a
//! chain. Two copies of a folder have the same chain up to the copy, and different nonces after it. A
//! folder that was reset to an earlier state lacks the newest incarnations.
//!
//! ```text
//! the original   1:a  2:b  3:c  4:d        the membership has noted 4:d
//! a copy         1:a  2:b  3:x             has no 4, or one with another nonce
//! ```
//!
//! A process makes its chain durable before it talks to any other, and shows the chain to each
//! server and load balancer. The leader notes the newest incarnation of each member in the
//! membership. A server whose chain lacks the noted incarnation is turned away: by each member, by
//! load balancers, and by itself if its own log has the note. A note that is not committed yet may
//! still be undone. It is enough to refuse a link, but not to stop a server.
//!
//! # Copies made while the noted incarnation runs
//!
//! Such a copy has the noted incarnation in its chain. So each process also reports how far its
//! disk had come when it started ([`Reached`](super::control::Reached)). If the leader knows that
//! this member has acknowledged more than that, the process is not the one that acknowledged it.
//!
//! # What is not recognised
//!
//! - A copy that has served only for the moment until the original is noted.
//! - An older state of the disk from within the newest incarnation, if the leader that received the
//!   later acknowledgements is gone or has restarted. If only the *log* is older, the server
//!   notices it itself (`server/storage/src/log_file`).

use serde::{Deserialize, Serialize};

use super::control::Incarnation;
use super::ids::ServerId;

/// Most confirmed incarnations that a folder keeps. A member whose knowledge of the membership is
/// up to this many starts old can still recognise a copy.
pub const MAX_CONFIRMED: usize = 32;

/// Most unconfirmed incarnations that a folder keeps. After that, a start draws no new incarnation.
/// Otherwise the refused starts of a copy could push out the point where it parted from the
/// original.
pub const MAX_UNCONFIRMED: usize = 16;

/// Longest chain that is examined. Of a longer one, only the newest incarnations count.
const MAX_CHAIN: usize = MAX_CONFIRMED + MAX_UNCONFIRMED;

/// Advice for fixed clusters, which no server can join. A server that has lost its files cannot
/// return to one.
pub const FIXED_WAY_ON: &str = "In a cluster without load balancers no server can join: take a \
    backup of a healthy server (`store backup`), and begin a new cluster, with load \
     balancers, from it (`store restore`)";

/// The reason why a folder must not be used as the server that it claims to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stale {
    /// Another copy of the folder has run since the copy was made.
    Copy,
    /// The folder was reset to a state before its last incarnations, or was copied then.
    Older,
}

impl Stale {
    /// Explains why the folder of this server is turned away, and what to do.
    pub fn explain(self, name: &str, id: ServerId) -> String {
        let what = match self {
            Stale::Copy => "a copy of the folder",
            Stale::Older => "an older state of the folder",
        };
        format!(
            "this folder is {what} that has since run as server {id} ({name}): it may lack writes \
             that were acknowledged there, and is turned away. Start the other one; if that is \
             lost and the other servers are healthy, move this folder away and start the server \
             again, and it joins as a new one and fetches everything from them. {FIXED_WAY_ON}"
        )
    }
}

/// Checks a folder that claims the incarnations `chain`, oldest first, against the newest one that
/// the membership has noted. Returns `None` if nothing is visibly wrong.
///
/// A noted incarnation that is older than the whole chain proves nothing. Either the membership is
/// outdated, or no later start was noted.
pub fn stale(noted: Option<Incarnation>, chain: &[Incarnation]) -> Option<Stale> {
    let noted = noted?;
    let chain = newest(chain);
    match (chain.first(), chain.last()) {
        (Some(oldest), _) if noted.count < oldest.count => None,
        (_, Some(newest)) if noted.count <= newest.count => {
            (!chain.contains(&noted)).then_some(Stale::Copy)
        }
        _ => Some(Stale::Older),
    }
}

/// The part of a chain that is examined.
pub fn newest(chain: &[Incarnation]) -> &[Incarnation] {
    &chain[chain.len().saturating_sub(MAX_CHAIN)..]
}

/// Whether the membership should note `incarnation` instead of `noted`. Counts never go back.
pub fn is_newer(incarnation: Incarnation, noted: Option<Incarnation>) -> bool {
    noted.is_none_or(|noted| noted.count < incarnation.count)
}

/// The incarnations of one folder, oldest first.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Incarnations {
    /// The last incarnations up to the newest one that this server has seen in the committed
    /// membership; at most [`MAX_CONFIRMED`].
    confirmed: Vec<Incarnation>,
    /// The incarnations after it; at most [`MAX_UNCONFIRMED`].
    unconfirmed: Vec<Incarnation>,
}

impl Incarnations {
    /// The newest incarnation.
    pub fn last(&self) -> Option<Incarnation> {
        self.unconfirmed.last().or(self.confirmed.last()).copied()
    }

    /// All incarnations, oldest first, as the folder shows them to others.
    pub fn chain(&self) -> Vec<Incarnation> {
        self.confirmed.iter().chain(&self.unconfirmed).copied().collect()
    }

    /// Begins an incarnation with this nonce. If too many are unconfirmed, it continues the newest
    /// one instead. The result must be durable before the process talks to any other.
    pub fn begin(&mut self, nonce: u64) -> Incarnation {
        let last = self.last();
        match last {
            Some(last) if self.unconfirmed.len() >= MAX_UNCONFIRMED => last,
            _ => {
                let incarnation =
                    Incarnation { count: last.map_or(1, |last| last.count + 1), nonce };
                self.unconfirmed.push(incarnation);
                incarnation
            }
        }
    }

    /// Confirms the newest incarnation, which the cluster has noted by removing it. So the next
    /// start draws another one, which is not removed, even if many were unconfirmed. Returns
    /// whether that is news.
    pub fn confirm_last(&mut self) -> bool {
        self.last().is_some_and(|incarnation| self.confirm(incarnation))
    }

    /// Confirms an incarnation that the committed membership has. Returns whether that is news.
    pub fn confirm(&mut self, incarnation: Incarnation) -> bool {
        let Some(place) = self.unconfirmed.iter().position(|known| *known == incarnation) else {
            return false;
        };
        self.confirmed.extend(self.unconfirmed.drain(..=place));
        let extra = self.confirmed.len().saturating_sub(MAX_CONFIRMED);
        self.confirmed.drain(..extra);
        true
    }
}

#[cfg(test)]
mod tests;
