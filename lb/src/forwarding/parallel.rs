//! Runs a pipeline in a spread database on several shards at once.
//!
//! Each shard gets one part with its requests. In place of the other shards' requests, the part has
//! *placeholders*, which any node answers with the same bytes. They show where the replies to one
//! *run* of consecutive requests end, in any protocol. They also keep the sequence numbers that a
//! client has assigned to its writes.
//!
//! A shard may leave the end of its part unanswered. The connection can resubmit only the end of its
//! batch, so the step must continue until all requests before the last executed write are answered.
//! All requests of a slot are in the same part, so those that are sent again stay in order.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster::forward::{Attempt, WriteIds};
use frontend::FinishedBatch;
use memchr::memmem;
use model::limits::MAX_READ_REPLY_BYTES;
use model::request::Request;
use model::response::Refusal;
use model::shards::ShardId;
use protocol::Replies;
use protocol::resp::scan::move_bytes;

use super::Shards;
use super::plan::{Route, route};
use super::task::{Ending, Running, all};

/// The maximum number of runs for which a new part reserves capacity.
const EXPECTED_RUNS: usize = 16;

/// The requests of a batch that go to one shard.
struct Part {
    version: u64,
    /// The runs, as positions in the batch.
    runs: Vec<Range<usize>>,
}

/// The replies so far. A run's replies are stored with its first request, and its other requests
/// have empty ones.
type Answers = Vec<Option<Replies>>;

impl<S: Shards> Running<'_, S> {
    /// Carries out the first `end` requests, or as many of them as the shards answer.
    pub(super) async fn send_in_parallel(&mut self, mut end: usize) -> Ending {
        let mut answers: Answers = vec![None; end];
        // The refusal of a shard that is down, if the client waits through outages.
        let mut outage;
        loop {
            let parts = self.divide(&answers[..end]);
            let sent = parts.iter().map(|(shard, part)| self.send_part(*shard, part)).collect();
            let unanswered = answers.iter().filter(|it| it.is_none()).count();
            outage = None;
            for (part, finished) in parts.values().zip(all(sent).await) {
                let refusal = finished.failure.map(|it| it.writes).filter(|why| why.is_outage());
                match refusal.filter(|_| self.batch.overtime().is_some()) {
                    _ if !finished.complete => return Ending::Dropped,
                    Some(why) => outage = Some(why),
                    None => self.collect(part, finished, &mut answers),
                }
            }

            let first_gap = answers.iter().position(Option::is_none).unwrap_or(answers.len());
            let is_executed =
                |at: &usize| answers[*at].is_some() && self.batch.requests[*at].is_write();
            let Some(last_write) = (first_gap..end).rfind(is_executed) else {
                if outage.is_none() {
                    end = first_gap;
                }
                answers.truncate(first_gap);
                break;
            };
            // The run of that write may go on with other requests, whose replies are in its bytes.
            end = (last_write..end).find(|at| answers[*at].is_none()).unwrap_or(end);
            answers.truncate(end);
            let has_progressed = answers.iter().filter(|it| it.is_none()).count() < unanswered;
            if answers.iter().flatten().map(Replies::len).sum::<usize>() > MAX_READ_REPLY_BYTES {
                outage = Some(Refusal::ReplyTooLarge);
                break;
            } else if has_progressed && let Some(directory) = self.forwarder.directory() {
                self.directory = directory;
            } else if !self.wait(true).await {
                break;
            }
        }
        if end == 0 {
            return Ending::GivenBack;
        }

        self.keep_first(end);
        let failure =
            Attempt::with_ids(self.batch.ids).abandon(outage.unwrap_or(Refusal::NoLeader));
        let text_bytes = answers.iter().flatten().map(|replies| replies.text.len()).sum();
        for position in 0..end {
            match answers.get_mut(position).and_then(Option::take) {
                Some(replies) => self.batch.relay_direct(replies),
                None => self.batch.fail(position..position + 1, failure),
            }
            // Reserve only now, because the first `relay_direct` replaces the batch's empty buffer.
            if position == 0 {
                self.batch.out.text.reserve(text_bytes);
            }
        }
        Ending::Answered
    }

    /// Divides the unanswered requests among the shards. Those whose slots have no owner are left
    /// out.
    fn divide(&self, answers: &[Option<Replies>]) -> BTreeMap<ShardId, Part> {
        let mut parts = BTreeMap::<ShardId, Part>::new();
        let mut previous = None;
        for (position, request) in self.batch.requests[..answers.len()].iter().enumerate() {
            previous = match route(&self.directory, request) {
                _ if answers[position].is_some() => None,
                Route::Slot(slot) | Route::HashSlot(slot) | Route::HashSlots(slot) => {
                    self.directory.owner_of(slot).map(|owner| (owner.id, owner.version))
                }
                Route::Anywhere | Route::Shard(_) => previous.or(Some((self.directory.own(), 0))),
                Route::Several(_) => None,
            };
            let Some((shard, version)) = previous else { continue };
            let runs = || Vec::with_capacity(answers.len().div_ceil(2).min(EXPECTED_RUNS));
            let part = parts.entry(shard).or_insert_with(|| Part { version, runs: runs() });
            part.version = part.version.max(version);
            match part.runs.last_mut().filter(|run| run.end == position) {
                Some(run) => run.end += 1,
                None => part.runs.push(position..position + 1),
            }
        }
        parts
    }

    /// Returns the number of placeholders between two runs of a part.
    fn placeholders(&self, before: &Range<usize>, after: &Range<usize>) -> usize {
        if self.batch.ids.session == 0 { 1 } else { after.start - before.end }
    }

    fn send_part(&self, shard: ShardId, part: &Part) -> frontend::FinishedFuture {
        let last = &part.runs[part.runs.len() - 1];
        let mut requests = Vec::with_capacity(last.end - part.runs[0].start);
        requests.extend_from_slice(&self.batch.requests[part.runs[0].clone()]);
        for [before, run] in part.runs.array_windows() {
            let placeholder = Request::Replied(self.forwarder.placeholder.clone());
            requests.resize(requests.len() + self.placeholders(before, run), placeholder);
            requests.extend_from_slice(&self.batch.requests[run.clone()]);
        }
        let first_sequence = self.batch.ids.first_sequence + part.runs[0].start as u64;
        self.send_with_ids(
            shard,
            part.version,
            requests,
            WriteIds { first_sequence, ..self.batch.ids },
        )
    }

    /// Distributes the replies of a finished part to its runs.
    fn collect(&self, part: &Part, finished: FinishedBatch, answers: &mut Answers) {
        let FinishedBatch { requests, mut out, .. } = finished;
        let placeholder = &self.forwarder.placeholder[..];
        let (total, finder) = (out.len(), memmem::Finder::new(placeholder));
        let mut offsets = Vec::with_capacity(requests.len());
        let mut start = 0;
        for chunk in out.parts() {
            offsets.extend(finder.find_iter(chunk).map(|at| start + at));
            start += chunk.len();
        }

        // The finished part has only the requests that were answered.
        let (mut answered, mut offsets) = (requests.len(), offsets.into_iter());
        for (index, run) in part.runs.iter().enumerate() {
            let count = run.len().min(answered);
            if count == 0 {
                return;
            }
            let mut replies = Replies::default();
            let run_end = offsets.next().unwrap_or(total);
            move_bytes(run_end - (total - out.len()), &mut out, &mut replies);
            answers[run.start..][..count].fill_with(|| Some(std::mem::take(&mut replies)));

            let skipped = part.runs.get(index + 1).map_or(0, |next| self.placeholders(run, next));
            answered = answered.saturating_sub(run.len() + skipped);
            offsets.by_ref().take(skipped.saturating_sub(1)).for_each(drop);
            bytes::Buf::advance(&mut out, (skipped * placeholder.len()).min(total - run_end));
        }
    }
}
