//! Turns messages into mail. Consecutive messages of one channel are a *run*. That is encoded once for
//! each protocol, and all of its subscribers share the bytes.

use bytes::{Bytes, BytesMut};
use model::commands::draft::subject;
use model::commands::glob;
use model::limits::MAX_ITEM_BYTES;
use model::operation::{Audience, Message, Messages};
use protocol::resp::put_message_head;

use super::subscribers::Subscribers;

/// The work of one step of delivery, as bytes that could be copied in that time.
pub(super) const STEP_BYTES: usize = 4 * 1024 * 1024;

/// A run ends after so many bytes.
const RUN_BYTES: usize = 128 * 1024;

/// A lookup, or a piece for one client, takes about as long as copying so many bytes.
const PIECE_BYTES: usize = 64;

/// The most that the protocol adds to a message.
const FRAMING_BYTES: usize = 48;

impl Subscribers {
    /// Delivers a message, and those of `later` that belong to its run. Returns the work in bytes.
    /// If the patterns take more than a step, `next_pattern` says where to go on with the same message.
    pub(super) fn fan_out<'a>(
        &mut self,
        encoded: &'a Bytes,
        first: Message<'a>,
        later: &mut Messages<'a>,
        next_pattern: &mut Option<Bytes>,
    ) -> usize {
        let [channels, patterns, shards] = &self.routes;
        let is_shard = first.audience == Audience::Shard;
        let mut work_bytes = PIECE_BYTES;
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
        // A client on several routes gets all copies of one message before the next.
        let run = match routes.len() {
            0 => return work_bytes,
            1 if from.is_none() && next_pattern.is_none() && first.id > self.latest_arrival => {
                take_run(first, later)
            }
            _ => vec![first],
        };
        let subject = subject(first.channel, first.payload);
        for (pattern, ids) in routes {
            let mut pieces: [Option<Vec<Bytes>>; 2] = [None, None];
            for id in ids {
                let client = &mut self.clients[*id];
                let is_new = client.dismissal.is_none() && first.id > client.after;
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

/// The bytes for the subscribers. They share large payloads with the `encoded` messages.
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
    let (mut pieces, mut out) = (Vec::new(), BytesMut::with_capacity(bytes));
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
