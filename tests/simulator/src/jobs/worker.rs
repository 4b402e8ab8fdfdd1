//! A client that waits for queue elements, using each of the blocking commands.

use bytes::Bytes;
use raft::Index;

use super::client::{Sending, name_of, words};
use super::finish::Phase;
use super::{Broken, Context, MS, Queue, Record, numbers_in};
use crate::oracle::Violation;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::Value;

/// The list to which elements are moved. No queue has its name.
const ACTIVE: &str = "k0/99";

/// A blocking command without a reply so far.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    /// The last entry before it.
    pub(super) after: Index,
    pub(super) until: Option<Micros>,
    /// See [`Broken::is_reliable`].
    pub(super) is_reliable: bool,
}

pub(super) struct Worker {
    queue: Queue,
    pub(super) wait: Option<Wait>,
    has_group: bool,
    /// The id of the last entry that it has read from a stream.
    last_id: Option<u64>,
    /// Whether it has to say that its last element is done.
    must_confirm: bool,
}

impl Worker {
    pub(super) fn new(queue: Queue) -> Self {
        Worker { queue, wait: None, has_group: false, last_id: None, must_confirm: false }
    }

    pub(super) fn queues(&self) -> &'static [Queue] {
        match self.queue {
            Queue::List => &[Queue::List],
            Queue::OtherList => &[Queue::OtherList, Queue::List],
            Queue::SortedSet => &[Queue::SortedSet],
            Queue::Group => &[Queue::Group],
            Queue::Feed => &[Queue::Feed],
        }
    }

    /// Whether it waits without a timeout.
    pub(super) fn is_patient(&self) -> bool {
        self.wait.is_some_and(|wait| wait.until.is_none())
    }

    pub(super) fn next(&mut self, rng: &mut Rng, context: &Context<'_>) -> Sending {
        let key = name_of(self.queue);
        if self.queue == Queue::Group && !self.has_group {
            return Sending::line(&format!("XGROUP CREATE {key} group 0 MKSTREAM"));
        }
        if std::mem::take(&mut self.must_confirm) {
            let lines = match self.last_id {
                Some(id) => vec![format!("XACK {key} group 0-{id}"), format!("XDEL {key} 0-{id}")],
                None => vec![format!("DEL {ACTIVE}")],
            };
            return Sending::Commands(lines.iter().map(|line| words(line)).collect());
        }
        let ms = if context.phase == Phase::Working { *rng.pick(&[0, 0, 1, 60, 900]) } else { 0 };
        let until = (ms > 0).then_some(context.when.at + ms * MS);
        let command = self.command(ms, rng, context.phase);
        let is_reliable = self.queue.is_stream() || command.contains(ACTIVE);
        self.wait = Some(Wait { after: context.when.applied, until, is_reliable });
        Sending::line(&command)
    }

    fn command(&self, ms: u64, rng: &mut Rng, phase: Phase) -> String {
        let count = self.queues().len();
        let keys = Vec::from_iter(self.queues().iter().copied().map(name_of)).join(" ");
        let seconds = format!("0.{ms:03}");
        match (self.queue, rng.below(5)) {
            (Queue::List, 0) => format!("BLMOVE {keys} {ACTIVE} LEFT RIGHT {seconds}"),
            (Queue::List, 1) => format!("BRPOPLPUSH {keys} {ACTIVE} {seconds}"),
            (Queue::List | Queue::OtherList, 2) => {
                format!("BLMPOP {seconds} {count} {keys} LEFT COUNT 2")
            }
            (Queue::List | Queue::OtherList, 3) => format!("BRPOP {keys} {seconds}"),
            (Queue::List | Queue::OtherList, _) => format!("BLPOP {keys} {seconds}"),
            (Queue::SortedSet, 0) => format!("BZMPOP {seconds} 1 {keys} MIN COUNT 2"),
            (Queue::SortedSet, 1) => format!("BZPOPMAX {keys} {seconds}"),
            (Queue::SortedSet, _) => format!("BZPOPMIN {keys} {seconds}"),
            (Queue::Group, consumer) => {
                format!("XREADGROUP GROUP group c{consumer} COUNT 1 BLOCK {ms} STREAMS {keys} >")
            }
            (Queue::Feed, 0 | 1) if phase < Phase::Filling => {
                format!("XREAD BLOCK {ms} STREAMS {keys} $")
            }
            (Queue::Feed, _) => {
                format!("XREAD BLOCK {ms} STREAMS {keys} 0-{}", self.last_id.unwrap_or(0))
            }
        }
    }

    /// Takes the last reply to its request. Returns whether that has an element.
    pub(super) fn learn(
        &mut self,
        reply: &Value,
        context: &mut Context<'_>,
    ) -> Result<bool, Violation> {
        self.has_group |= [Value::Ok, Value::error("BUSYGROUP")].contains(reply);
        let Some(wait) = self.wait.take().filter(|_| !matches!(reply, Value::Error(_))) else {
            return Ok(false);
        };
        let numbers = numbers_in(reply);
        if numbers.is_empty() {
            context.record.counts.timeouts += 1;
            if *reply != Value::Nil || wait.until.is_none_or(|until| context.when.at < until) {
                let what = format!("{reply:?} for one that waits until {:?} µs", wait.until);
                return Err(Violation::new("a waiter stays until its time is up", what));
            }
            return Ok(false);
        }
        for id in ids_in(reply) {
            if self.last_id.replace(id) >= Some(id) {
                return Err(Violation::new("a stream is read in order", format!("{reply:?}")));
            }
        }
        self.must_confirm = self.queue == Queue::Group || matches!(reply, Value::Bulk(_));
        context.record.counts.elements += numbers.len() as u64;
        if self.queue != Queue::Feed {
            context.record.popped.push(numbers);
        }
        Ok(true)
    }

    /// It gets no reply to its request.
    pub(super) fn break_off(&mut self, may_have_run: bool, record: &mut Record) {
        // A pop with a tag may begin even after the close.
        if may_have_run || self.wait.is_some_and(|wait| !wait.is_reliable) {
            self.note_lost_reply(record);
        }
        self.wait = None;
    }

    /// The reply to its pop will not come.
    pub(super) fn note_lost_reply(&self, record: &mut Record) {
        let broken =
            |Wait { after, is_reliable, .. }| Broken { queues: self.queues(), after, is_reliable };
        record.broken.extend(self.wait.map(broken));
    }
}

/// The sequence numbers of the stream's entries in a reply.
fn ids_in(reply: &Value) -> Vec<u64> {
    let number = |id: &Bytes| str::from_utf8(id.strip_prefix(b"0-")?).ok()?.parse().ok();
    match reply {
        Value::Bulk(bytes) => Vec::from_iter(number(bytes)),
        _ => reply.parts().iter().flat_map(ids_in).collect(),
    }
}
