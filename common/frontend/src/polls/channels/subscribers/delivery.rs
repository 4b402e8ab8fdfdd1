//! Delivers messages to subscribers. Consecutive messages of one channel form a *run*, which is
//! encoded once per RESP version and shared by all of the channel's subscribers.

use bytes::{Bytes, BytesMut};
use model::commands::draft::subject;
use model::commands::glob;
use model::limits::MAX_ITEM_BYTES;
use model::message::{Audience, Message, Messages};
use protocol::resp::encode::put_message_head;

use super::{FeedId, Subscribers};

/// The work budget of one delivery step, expressed as the number of bytes that could be copied in
/// the same time.
pub(in crate::polls::channels) const STEP_BYTES: usize = 4 * 1024 * 1024;

/// The size at which a run is cut off.
const RUN_BYTES: usize = 128 * 1024;

/// The cost of one lookup, or of posting one piece to one client, expressed in copied bytes.
const PIECE_BYTES: usize = 64;

/// The maximum framing overhead that RESP adds to a message.
const FRAMING_BYTES: usize = 48;

impl Subscribers {
    /// Delivers `first` and the messages of `later` that belong to its run. Returns the work done,
    /// in bytes. If matching the patterns exceeds one step, `next_pattern` records where to resume
    /// with the same message.
    pub(in crate::polls::channels) fn fan_out<'a>(
        &mut self,
        (feed, encoded): (FeedId, &'a Bytes),
        first: Message<'a>,
        later: &mut Messages<'a>,
        next_pattern: &mut Option<Bytes>,
    ) -> usize {
        let [channels, patterns, shards] = &self.routes;
        let is_shard = first.audience == Audience::Shard;
        let mut work_bytes = PIECE_BYTES;

        // Collect the routes: the channel's own subscribers, unless this call resumes an earlier
        // one, and those of each matching pattern.
        let from = next_pattern.take();
        let named = if is_shard { shards } else { channels }.get(first.channel);
        let mut routes = Vec::from_iter(named.filter(|_| from.is_none()).map(|ids| (None, ids)));
        for (pattern, ids) in
            patterns.range(from.clone().unwrap_or_default()..).take_while(|_| !is_shard)
        {
            if work_bytes >= STEP_BYTES {
                *next_pattern = Some(pattern.clone());
                break;
            }
            work_bytes += PIECE_BYTES;
            if glob::matches_channel(pattern, first.channel, &mut work_bytes) {
                routes.push((Some(&pattern[..]), ids));
                work_bytes += first.channel.len() + first.payload.len();
            }
        }
        // With several matching routes, deliver one message at a time, so that a client gets all
        // copies of a message before the next. Do the same while an adopted client may already have
        // this message, because the check below looks only at the first message of a run.
        let is_new_to_all = self.latest_arrival.get(&feed).is_none_or(|latest| first.id > *latest);
        let run = match routes.len() {
            0 => return work_bytes,
            1 if from.is_none() && next_pattern.is_none() && is_new_to_all => {
                take_run(first, later)
            }
            _ => vec![first],
        };

        // Encode the run once per route and RESP version. Skip clients that got it from the
        // previous process, or whose user's prefix excludes it.
        let subject = subject(first.channel, first.payload);
        for (pattern, ids) in routes {
            let mut pieces: [Option<Vec<Bytes>>; 2] = [None, None];
            for id in ids {
                let client = &mut self.clients[*id];
                let is_new =
                    client.dismissal.is_none() && first.id > client.inherited_position(feed);
                if is_new && subject.starts_with(&client.prefix) {
                    let pieces = pieces[usize::from(client.is_resp3)]
                        .get_or_insert_with(|| encode(encoded, &run, pattern, client.is_resp3));
                    pieces.iter().for_each(|it| client.post(it.clone(), it.len() / ids.len()));
                }
            }
            work_bytes += PIECE_BYTES * ids.len();
            work_bytes += pieces.iter().flatten().flatten().map(Bytes::len).sum::<usize>();
        }
        work_bytes
    }
}

/// Returns `first` and the following messages that have the same recipients, up to about
/// `RUN_BYTES`.
fn take_run<'a>(first: Message<'a>, later: &mut Messages<'a>) -> Vec<Message<'a>> {
    let address = |it: &Message<'a>| (it.audience, it.channel, subject(it.channel, it.payload));
    let end = later.0.len().saturating_sub(RUN_BYTES);
    let mut run = vec![first];
    while later.0.len() > end
        && let Some(next) = later.next_if(|next| address(next) == address(&first))
    {
        run.push(next);
    }
    run
}

/// Encodes a run for its subscribers. Large payloads are shared with `encoded` instead of copied.
fn encode(
    encoded: &Bytes,
    run: &[Message<'_>],
    pattern: Option<&[u8]>,
    is_resp3: bool,
) -> Vec<Bytes> {
    let added = FRAMING_BYTES + pattern.map_or(0, <[u8]>::len);
    let is_large = |it: &Message<'_>| it.payload.len() > MAX_ITEM_BYTES;
    let copied = run.iter().filter(|it| !is_large(it));
    let bytes = copied.map(|it| added + it.channel.len() + it.payload.len()).sum();
    let mut pieces = Vec::new();
    let mut out = BytesMut::with_capacity(bytes);
    for message in run {
        put_message_head(message, pattern, is_resp3, &mut out);
        match is_large(message) {
            true => pieces.extend([out.split().freeze(), encoded.slice_ref(message.payload)]),
            false => out.extend_from_slice(message.payload),
        }
        out.extend_from_slice(b"\r\n");
    }
    pieces.push(out.freeze());
    pieces
}
