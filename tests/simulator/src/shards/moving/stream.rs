//! Simulates an idempotent producer and a claiming consumer on a stream that moves between shards.
//!
//! The producer sends a message until it gets a reply, and often sends an acknowledged one again, as
//! if the reply had been lost. The consumer reads with `CLAIM`, and then acknowledges, releases or
//! forgets each entry. The rules are:
//!
//! - Every reply for a message has the same ID, and the stream has one entry for it.
//! - An entry is claimed only if it was released or has been idle for long enough.
//! - An entry that was neither acknowledged nor deleted can still be claimed at the end.

use std::collections::BTreeSet;

use bytes::Bytes;
use model::collections::types::{CollectionType, Stream, StreamId};
use model::shards::slot_of;
use model::transaction::Reply;

use super::call::{Call, Ending};
use super::late_attempt::LateAttempt;
use crate::oracle::Violation;
use crate::shards::cluster::Cluster;
use crate::shards::network::Network;
use crate::shards::request::transaction;

const KEY: &str = "{b}jobs";

/// The producer repeats only this many of its newest messages. The stream keeps exactly as many
/// receipts, and keeps them longer than a scene lasts.
const WINDOW: usize = 3;

const MIN_IDLE_MS: i64 = 400;

const ONE_ENTRY: &str = "an idempotent producer adds each message once";

#[derive(Default)]
pub(super) struct Jobs {
    /// The number of steps of the setup that have succeeded.
    setup_steps: usize,
    /// The ID of each acknowledged message, by its number.
    ids: Vec<Bytes>,
    /// The producer's command in flight, and the number of its message.
    adding: Option<(Call, usize)>,
    /// The consumer's command in flight.
    consuming: Option<Call>,
    /// The IDs for which the consumer has sent `XACK`.
    acknowledged: BTreeSet<Bytes>,
    cluster: usize,
    late_attempt: LateAttempt,
    /// Whether no further messages and reads begin.
    pub(super) is_stopping: bool,
}

impl Jobs {
    pub(super) fn is_idle(&self) -> bool {
        self.adding.is_none() && self.consuming.is_none() && self.late_attempt.is_idle()
    }

    pub(super) fn advance(&mut self, network: &mut Network) -> Result<(), Violation> {
        // After a flush or a restore, the rules no longer hold.
        if network.may_lose_data {
            return Ok(());
        }
        if self.setup_steps < 2 {
            return self.set_up(network);
        }
        self.late_attempt.advance(network, self.is_stopping)?;
        self.produce(network)?;
        self.consume(network)
    }

    fn call(&self, line: &str) -> Call {
        Call::new(transaction(&Vec::from_iter(line.split(' '))), self.cluster)
    }

    fn set_up(&mut self, network: &mut Network) -> Result<(), Violation> {
        let Some(call) = &mut self.consuming else {
            self.consuming =
                Some(
                    self.call(&match self.setup_steps {
                        0 => {
                            "EVAL redis.pcall('XGROUP','CREATE',KEYS[1],'group',0,'MKSTREAM') 1 "
                                .to_owned()
                                + KEY
                        }
                        _ => format!("XCFGSET {KEY} IDMP-DURATION 9000 IDMP-MAXSIZE {WINDOW}"),
                    }),
                );
            return Ok(());
        };
        if let Some(ending) = call.advance(network)? {
            self.setup_steps += usize::from(matches!(ending, Ending::Replied(_)));
            self.consuming = None;
        }
        Ok(())
    }

    fn send(&mut self, number: usize) {
        let line = format!("XADD {KEY} IDMP producer m{number} * job {number:060}");
        self.adding = Some((self.call(&line), number));
    }

    fn produce(&mut self, network: &mut Network) -> Result<(), Violation> {
        let Some((call, number)) = &mut self.adding else {
            if !self.is_stopping && network.rng.chance(60) {
                let age = network.rng.below(WINDOW as u64 + 1) as usize;
                self.send(self.ids.len().saturating_sub(age));
            }
            return Ok(());
        };
        let Some(ending) = call.advance(network)? else { return Ok(()) };
        let number = *number;
        self.cluster = call.cluster;
        self.adding = None;
        match (ending, self.ids.get(number)) {
            (Ending::Unknown, _) => self.send(number),
            (Ending::Replied(Reply::Bulk(id)), None) => self.ids.push(id),
            (Ending::Replied(Reply::Bulk(id)), Some(first)) if id == first => {}
            (Ending::Replied(reply), first) => {
                let what = format!("message {number} got {first:?}, and then {reply:?}");
                return Err(Violation::new(ONE_ENTRY, what));
            }
        }
        Ok(())
    }

    fn consume(&mut self, network: &mut Network) -> Result<(), Violation> {
        let Some(call) = &mut self.consuming else {
            if !self.is_stopping && network.rng.chance(30) {
                let options = format!("c{} COUNT 1 CLAIM {MIN_IDLE_MS}", network.rng.below(2));
                let line = format!("XREADGROUP GROUP group {options} STREAMS {KEY} >");
                self.consuming = Some(self.call(&line));
            }
            return Ok(());
        };
        let Some(ending) = call.advance(network)? else { return Ok(()) };
        self.consuming = None;
        let Ending::Replied(reply) = ending else { return Ok(()) };
        let Some((id, idle_ms, deliveries)) = entry_of(&reply) else { return Ok(()) };
        if deliveries > 0 && idle_ms < MIN_IDLE_MS {
            let what = format!("{id:?} was idle for {idle_ms} ms");
            return Err(Violation::new("only idle and released entries are claimed", what));
        }
        let text = id.escape_ascii().to_string();
        self.consuming = match network.rng.below(4) {
            0 => None,
            1 => Some(self.call(&format!("XNACK {KEY} group FAIL IDS 1 {text}"))),
            _ => {
                self.acknowledged.insert(id);
                Some(self.call(&format!("XACK {KEY} group {text}")))
            }
        };
        Ok(())
    }

    /// Checks the stream at the shard that holds it, once all commands have ended.
    pub(super) fn check_stream(&self, network: &Network) -> Result<(), Violation> {
        let holds = |it: &&Cluster| it.layout().is_some_and(|it| it.holds(slot_of(KEY.as_bytes())));
        let keystore =
            network.clusters.iter().find(holds).expect("every slot is served").keystore();
        let item = keystore.get_in(0, KEY.as_bytes());
        let stream = Stream::of(item.map_or_default(|item| item.collection()));
        let all = StreamId::MIN..=StreamId::MAX;
        let ids: Vec<_> = stream.range(all.clone()).map(|entry| entry.id.to_string()).collect();
        if self.ids != ids {
            return Err(Violation::new(ONE_ENTRY, format!("{ids:?} instead of {:?}", self.ids)));
        }
        let Some(group) = stream.group(b"group") else { return Ok(()) };
        let claimable: BTreeSet<_> = stream.delivered_until(&group, u64::MAX / 2).collect();
        let pending: BTreeSet<_> =
            stream.pending_range(&group, None, all).map(|it| it.id).collect();
        let is_open = |id: &StreamId| !self.acknowledged.contains(id.to_string().as_bytes());
        let delivered = stream.range(StreamId::MIN..=group.last_id).map(|entry| entry.id);
        if claimable != pending || !delivered.filter(is_open).all(|id| pending.contains(&id)) {
            let what = format!("{claimable:?} can be claimed, and {pending:?} are pending");
            return Err(Violation::new("an unacknowledged entry can be claimed", what));
        }
        Ok(())
    }
}

/// Returns the ID, the idle time and the delivery count of the first entry in a reply.
fn entry_of(reply: &Reply) -> Option<(Bytes, i64, i64)> {
    match reply {
        Reply::Array(parts) => match &parts[..] {
            [Reply::Bulk(id), _, Reply::Integer(idle_ms), Reply::Integer(deliveries)] => {
                Some((id.clone(), *idle_ms, *deliveries))
            }
            _ => parts.iter().find_map(entry_of),
        },
        Reply::Map(streams) => streams.iter().find_map(|(_, entries)| entry_of(entries)),
        _ => None,
    }
}
