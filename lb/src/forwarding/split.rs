//! Splits a command whose keys are on several shards: `MGET`, `MSET`, `DEL`, `UNLINK`, `EXISTS` and
//! `TOUCH`, and memcached's `get` and `gat`. Each key is linearizable, but the command as a whole is
//! not atomic.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use model::commands::Spec;
use model::operation::{Operation, pack_key};
use model::request::{DeferredCount, Keys, Request};
use model::response::Refusal;
use model::shards::{ShardId, slot_of};
use model::transaction::Reply;
use protocol::memcached::merge::Values;

use super::task::{Answer, Ending, Running, all};
use super::{Directory, Shards};

/// The positions of the keys that each shard owns, and the shard's layout version.
type Shares = BTreeMap<ShardId, (u64, Vec<usize>)>;

/// Divides the keys at `positions` among their owners. Returns `None` if a key has no owner.
fn divide(directory: &Directory, keys: &[&[u8]], positions: &[usize]) -> Option<Shares> {
    let mut shares = Shares::new();
    for position in positions {
        let owner = directory.owner_of(slot_of(keys[*position]))?;
        shares.entry(owner.id).or_insert((owner.version, Vec::new())).1.push(*position);
    }
    Some(shares)
}

impl<S: Shards> Running<'_, S> {
    /// Carries out the first request, which is a Redis command.
    pub(super) async fn split(&mut self) -> Ending {
        let Some(transaction) = self.batch.requests[0].transaction().cloned() else {
            return Ending::Dropped;
        };
        let args = Vec::from_iter(transaction.lone_command().into_iter().flatten());
        let Some(spec) = Spec::of(args.iter().copied()) else { return Ending::Dropped };
        // The number of arguments for each key.
        let width = if spec.name == "mset" { 2 } else { 1 };
        if !(args.len() - 1).is_multiple_of(width) {
            return self.reply(model::commands::wrong_arity(spec.name));
        }
        let groups = Vec::from_iter(args[1..].chunks(width));
        let keys = Vec::from_iter(groups.iter().map(|group| group[0]));

        let mut pending = Vec::from_iter(0..keys.len());
        let mut values = vec![Reply::Nil; if spec.name == "mget" { keys.len() } else { 0 }];
        let mut sum = 0;
        loop {
            let shares = divide(&self.directory, &keys, &pending).unwrap_or_default();
            let mut sent = Vec::new();
            for (shard, (version, positions)) in &shares {
                let own = positions.iter().flat_map(|position| groups[*position]);
                let own = Vec::from_iter(args[..1].iter().chain(own).copied());
                let part =
                    transaction.with_command(&own).expect("a part is smaller than the whole");
                sent.push(self.send(*shard, *version, part.into()));
            }

            let mut failure = None;
            if !shares.is_empty() {
                pending.clear();
            }
            for ((shard, (_, positions)), finished) in shares.into_iter().zip(all(sent).await) {
                match self.answer_of(finished) {
                    Answer::Replied(Reply::Integer(count)) => sum += count,
                    Answer::Replied(Reply::Array(found)) => {
                        positions.iter().zip(found).for_each(|(at, value)| values[*at] = value);
                    }
                    Answer::Replied(reply) if !reply.is_error() => {}
                    answer => {
                        pending.extend(positions);
                        if failure.as_ref().is_none_or(|(_, it)| answer.is_worse_than(it)) {
                            failure = Some((shard, answer));
                        }
                    }
                }
            }
            if pending.is_empty() {
                return self.reply(match spec.name {
                    "mget" => Reply::Array(values),
                    "mset" => Reply::OK,
                    _ => Reply::Integer(sum),
                });
            }
            pending.sort_unstable();
            let has_effects = transaction.writes() && pending.len() < keys.len();
            let failure = failure.unwrap_or((self.directory.own(), Answer::GivenBack));
            if let Some(ending) = self.handle_failure(failure, has_effects).await {
                return ending;
            }
        }
    }

    /// Decides what follows a part that has failed on a shard. Returns `None`, after a wait, if the
    /// failed parts are to be sent again. `has_effects` is whether another part has taken effect.
    pub(super) async fn handle_failure(
        &mut self,
        (shard, failure): (ShardId, Answer),
        has_effects: bool,
    ) -> Option<Ending> {
        Some(match failure {
            _ if has_effects && failure.is_transient() && self.wait(true).await => return None,
            _ if has_effects => self.fail_in_part(shard, failure),
            Answer::GivenBack => Ending::GivenBack,
            Answer::Refused(why) => self.refuse(why),
            Answer::Replied(error) => self.reply(error),
        })
    }

    /// Carries out the first request, which is a `get` or `gat` of memcached's text protocol.
    ///
    /// A shard may answer only the first keys of a `get`, to limit the size of its reply. The client
    /// then gets the items up to the first key without an answer, and the rest is deferred. Repeating
    /// the part of a `gat` is harmless, because it sets the same expiry time again.
    pub(super) async fn split_get(&mut self) -> Ending {
        let request = self.batch.requests[0].clone();
        let mut keys = Vec::from_iter(request.keys_to_read());
        if let Request::Write { operation: Operation::Touch(touch), .. } = &request {
            keys = touch.keys().collect();
        }
        let Some(shares) = divide(&self.directory, &keys, &Vec::from_iter(0..keys.len())) else {
            return Ending::GivenBack;
        };
        let sent = shares.iter().map(|(shard, (version, positions))| {
            let own = positions.iter().map(|position| keys[*position]);
            self.send(*shard, *version, with_keys(&request, own))
        });

        // The first position without an answer, and the share that has the answer for each key.
        let (mut end, mut sources) = (keys.len(), vec![0; keys.len()]);
        let mut values = Vec::new();
        for ((_, positions), finished) in shares.values().zip(all(sent.collect()).await) {
            if !finished.complete {
                return Ending::Dropped;
            } else if finished.is_given_back() {
                return Ending::GivenBack;
            }
            let answered = positions.len() - finished.left().keys;
            end = positions.get(answered).map_or(end, |position| end.min(*position));
            positions.iter().for_each(|position| sources[*position] = values.len());
            match Values::of(finished.out.into_text().freeze()) {
                Ok(found) => values.push(found),
                Err(_) if request.is_write() => return self.refuse(Refusal::OutcomeUnknown),
                Err(error) => {
                    self.keep_first(1);
                    self.batch.relay(error.into());
                    return Ending::Answered;
                }
            }
        }

        let mut reply = BytesMut::new();
        for (key, source) in keys[..end].iter().zip(sources) {
            reply.put_slice(&values[source].take(key).unwrap_or_default());
        }
        reply.put_slice(Values::end_line());
        match keys.len() - end {
            0 => self.keep_first(1),
            keys => self.batch.defer(DeferredCount { requests: self.batch.requests.len(), keys }),
        }
        self.batch.relay(reply.freeze().into());
        Ending::Answered
    }
}

impl Answer {
    /// Returns whether this failure should be reported rather than `other`. An unknown outcome comes
    /// first, and then a failure that another attempt cannot mend.
    pub(super) fn is_worse_than(&self, other: &Answer) -> bool {
        let rank = |answer: &Answer| match answer {
            Answer::Refused(Refusal::OutcomeUnknown | Refusal::SessionOver) => 3,
            Answer::Refused(_) | Answer::Replied(_) => 2 - u8::from(answer.is_transient()),
            Answer::GivenBack => 0,
        };
        rank(self) > rank(other)
    }

    /// Returns whether the part was not executed, and may succeed if it is sent again.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Answer::GivenBack => true,
            Answer::Refused(why) => why.is_outage(),
            Answer::Replied(_) => false,
        }
    }
}

/// Returns the `get` or `gat` with other keys.
fn with_keys<'k>(request: &Request, keys: impl Iterator<Item = &'k [u8]>) -> Request {
    let mut packed = BytesMut::new();
    keys.for_each(|key| pack_key(key, &mut packed));
    let mut part = request.clone();
    if let Request::Get { keys, .. } = &mut part {
        *keys = Keys::packed(packed.freeze());
    } else if let Request::Write { operation: Operation::Touch(touch), .. } = &mut part {
        touch.keys = packed.freeze();
    }
    part
}
