//! Linearizable reads in one round trip from a load balancer, without relying on clocks.
//!
//! A leader may answer a read only if no newer leader had been elected when the read began.
//! Normally, it asks a majority to confirm this after the read arrives. A load balancer can obtain
//! the confirmation in parallel with the read:
//!
//! ```text
//! load balancer --- read 7, under this mandate ----> leader      answers at its commit index
//!               --- question 7: does it hold? -----> follower    confirms, or stays silent
//!               <-- the client gets the reply once both have answered
//! ```
//!
//! A *mandate* is a term together with its voters. The leader answers only if it is the leader of
//! that term, has committed an entry of that term, and those voters form its newest membership,
//! which is committed. A follower confirms only if it is one of those voters and follows a leader
//! in that term.
//!
//! # Why such a read is linearizable
//!
//! The read and the question are sent after the read began, and terms only increase. So when the
//! read began, a majority of the voters (the leader and the confirming followers) was not in a
//! later term.
//!
//! Suppose that a leader of a later term had been elected by then, and consider the first such
//! leader. Its log contained the mandate's membership, because that membership is committed. It
//! contained no newer membership, which only the answering leader could have created. It therefore
//! needed a vote in a later term from a member of that majority, which is a contradiction.
//!
//! Hence every entry that was committed when the read began was committed by the answering leader
//! or an earlier one. The leader's commit index covers those entries, and it applies them before it
//! answers.
//!
//! | Situation | Why reads stay correct |
//! | --- | --- |
//! | The leader is new, or is changing the membership | It refuses, and the read takes the normal path. |
//! | The load balancer's state is outdated | Servers compare the mandate with their own state. |
//! | A follower has served a read | Its commit index came from this leader or an earlier one. |
//! | The leader transfers leadership | Its successor needs a majority's votes like any other. |
//! | A confirmation is late or duplicated | It only counts for reads sent before its question. |
//! | A follower restarts | Its term was durable before it voted. |
//! | A follower has lost its disk | It rejoins under a new id, which is not among the voters. |
//! | A follower runs on an older copy of its directory | It follows only after the leader has accepted its link, as for a heartbeat. The mandate also covers the voters' incarnations. |
//! | A key is about to expire | The leader waits for an entry with the time, as for any read. |
//! | A read turns out to write, or to need another server | The leader refuses, as the reply may be dropped. |
//! | The followers do not reply | The leader is asked too, and confirms its term with a Raft round. |
//!
//! A read takes the normal path if it is sent to or relayed by a follower, or if the leader uses
//! leases or is the only voter.

use ring::digest::{Context, SHA256};

use crate::control::MemberRecord;
use crate::ids::ServerId;

/// A leader's term, together with the voters that could elect a successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mandate {
    /// The leader's term.
    pub term: u64,
    /// The [digest](Mandate::voter_digest) of the voters.
    pub voters: u64,
}

impl Mandate {
    /// Computes a digest of the ids and incarnations of the voters among `members`, which must be
    /// sorted by id.
    pub fn voter_digest(members: &[MemberRecord]) -> u64 {
        let mut digest = Context::new(&SHA256);
        for voter in members.iter().filter(|member| member.voter) {
            digest.update(&voter.id.0.to_le_bytes());
            digest.update(&voter.info.incarnation.map_or(0, |it| it.nonce).to_le_bytes());
        }
        u64::from_le_bytes(*digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// A server's confirmation that a question's mandate still held after the question arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Confirmation {
    /// The number of the question.
    pub number: u64,
    /// The confirming server. A follower's confirmation counts only for itself, while the leader's
    /// stands for a majority.
    pub by: ServerId,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{Incarnation, MemberInfo};
    use crate::ids::FolderId;

    fn digest(members: &[(u64, bool, u64)]) -> u64 {
        let record = |&(id, voter, nonce): &(u64, bool, u64)| {
            let peer = ([127, 0, 0, 1], 1).into();
            let incarnation = Some(Incarnation { count: 1, nonce });
            let name = String::new();
            let info = MemberInfo {
                folder: FolderId(1),
                name,
                peer,
                client: peer,
                incarnation,
                standby: false,
            };
            MemberRecord { id: ServerId(id), voter, info }
        };
        Mandate::voter_digest(&members.iter().map(record).collect::<Vec<_>>())
    }

    #[test]
    fn the_digest_covers_voters_and_their_incarnations() {
        let first = digest(&[(1, true, 7)]);
        assert_eq!(first, digest(&[(1, true, 7), (2, false, 8)]));
        assert_ne!(first, digest(&[(1, true, 7), (2, true, 8)]));
        assert_ne!(first, digest(&[(1, true, 8)]));
        assert_ne!(first, digest(&[(2, true, 7)]));
    }
}
