//! Simulates the load balancer that relays the messages of a slot move from the source's leader to
//! the target shard, and the target's answers back.

use bytes::Bytes;
use model::commands::{NEXT_MESSAGE, RECEIVE_MESSAGE, answer_in};
use model::transaction::Reply;
use raft::Time;
use replica::requests::Now;

use super::call::{Network, request};
use crate::rng::Rng;
use crate::shards::cluster::Pending;

/// The number of old messages that can turn up again.
const MAX_STRAYS: usize = 8;

#[derive(Clone)]
struct Letter {
    ticket: Bytes,
    /// The position of the target among the shards.
    to: usize,
    message: Bytes,
    data: Bytes,
}

#[derive(Default)]
pub(super) struct Courier {
    /// The request in flight, with the ticket of the message if it is a delivery.
    pending: Option<(Pending, Option<Bytes>)>,
    /// The ticket and the answer for the next poll.
    answer: [Bytes; 2],
    /// Until when the shard cannot reach the others.
    cut_off_until: Time,
    strays: Vec<Letter>,
}

impl Courier {
    pub(super) fn cut_off(&mut self, now: Now, rng: &mut Rng) {
        self.cut_off_until = now.mono_us + rng.between(50_000, 700_000);
    }

    /// Takes a step for the shard at position `own`. `shards` are the numbers of the shards' clusters.
    pub(super) fn advance(
        &mut self,
        network: &mut Network,
        shards: [usize; 3],
        own: usize,
        has_faults: bool,
    ) {
        let Network { now, rng, clusters, .. } = network;
        let has_export = clusters[shards[own]].layout().is_some_and(|it| it.moves.export.is_some());
        let mut submit = |shard: usize, args: [&[u8]; 3], rng: &mut Rng| {
            clusters[shards[shard]].submit(*now, request(&args), rng)
        };
        if has_faults && !self.strays.is_empty() && rng.chance(10) {
            let Letter { to, message, data, .. } = rng.pick(&self.strays);
            submit(*to, [RECEIVE_MESSAGE.as_bytes(), message, data], rng);
        }
        if let Some((pending, ticket)) = &self.pending {
            let Some(reply) = pending.poll_packed() else { return };
            let ticket = ticket.clone();
            self.pending = None;
            let is_lost = now.mono_us < self.cut_off_until || (has_faults && rng.chance(30));
            match (reply.filter(|_| !is_lost), ticket) {
                (Some(reply), Some(ticket)) => self.answer = [ticket, answer_in(reply)],
                (Some(reply), None) => {
                    let Some(letter) = Letter::in_reply(&reply) else { return };
                    let args = [RECEIVE_MESSAGE.as_bytes(), &letter.message, &letter.data];
                    self.pending =
                        submit(letter.to, args, rng).map(|it| (it, Some(letter.ticket.clone())));
                    self.strays.insert(rng.below(self.strays.len() as u64 + 1) as usize, letter);
                    self.strays.truncate(MAX_STRAYS);
                    return;
                }
                (None, _) => return,
            }
        }
        if has_export {
            let [ticket, answer] = std::mem::take(&mut self.answer);
            self.pending =
                submit(own, [NEXT_MESSAGE.as_bytes(), &ticket, &answer], rng).map(|it| (it, None));
        }
    }
}

impl Letter {
    fn in_reply(reply: &Reply) -> Option<Letter> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bulk(ticket), Reply::Integer(to), Reply::Bulk(message), Reply::Bulk(data)] =
            &parts[..]
        else {
            panic!("{reply:?} is not a message");
        };
        let [ticket, message, data] = [ticket, message, data].map(Bytes::clone);
        Some(Letter { ticket, to: *to as usize - 1, message, data })
    }
}
