//! Encodes responses for memcached clients, in the form that each request asks for.
//!
//! The node that executes a request calls [`encode`]. Text and meta requests get their final reply
//! lines. Binary requests get an intermediate *typed* form, which the `binary` module converts into
//! frames on the node that the client is connected to.

use bytes::{BufMut, BytesMut};
use model::limits::REPLY_PART_BYTES;
use model::operation::{Fetch, MAX_DIGITS, Operation, Outcome, put_fields};
use model::request::{AckFormat, ItemFormat, Request};
use model::response::{Hit, Refusal, Response, Statistics};
use model::transaction::Reply;

use super::binary::{put_item, put_outcome};
use super::refusals::line_of;
use super::statuses::put_outcome_line;
use super::texts::{END_LINE, ERROR, OK, RESET, STATS_DETAIL_USAGE, VERSION_REPLY};
use super::tokens::put_line;
use super::{discovery, list, meta};
use crate::replies::Replies;

/// The maximum length of a `VALUE` line, excluding its key.
const VALUE_LINE_BYTES: usize = 64;

/// See [`Protocol::encode`](crate::Protocol::encode). This is always inlined because each call site
/// passes a single kind of response.
#[inline(always)]
pub(super) fn encode(request: &Request, response: Response<'_>, out: &mut Replies) {
    match response {
        Response::Item(hit) => item(request, hit, out),
        Response::Miss => miss(request, &mut out.text),
        Response::End => {
            if form_of(request) != ItemFormat::Typed {
                out.text.put_slice(END_LINE);
            }
        }
        Response::Written { outcome, cas, item } => {
            encode_write_result(request, outcome, cas, item, out);
        }
        Response::Replied(reply) if *reply == model::commands::draft::OTHER_SHARD => {
            put_line(line_of(Refusal::OtherShard), &mut out.text);
        }
        Response::Replied(reply) => encode_transaction_reply(reply, out),
        Response::Listed { found, now_ms } => {
            if let Request::List(list) = request {
                list::write_item(list, found, now_ms, &mut out.text);
            }
        }
        Response::PageEnd(more) => {
            if let Request::List(list) = request {
                list::write_end(list, more, &mut out.text);
            }
        }
        Response::Statistics(values) => statistics(values, &mut out.text),
        Response::CountersReset => put_line(RESET, &mut out.text),
        Response::Servers(servers) => discovery::write_get_servers(servers, &mut out.text),
        Response::Voters { version, servers } => {
            discovery::write_config_cluster(version, servers, &mut out.text);
        }
        Response::Done | Response::Refused(_) if request.noreply() => {}
        Response::Done => encode_done(request, &mut out.text),
        Response::Unsupported => put_line(ERROR, &mut out.text),
        Response::BadArguments => put_line(STATS_DETAIL_USAGE, &mut out.text),
        Response::Refused(why) => put_line(line_of(why), &mut out.text),
    }
}

/// Returns the form of the items in the reply to a `get` or `gat`.
#[inline]
fn form_of(request: &Request) -> ItemFormat {
    if let Request::Get { form, .. } = request {
        *form
    } else if let Request::Write { confirm: AckFormat::Typed, .. } = request {
        ItemFormat::Typed
    } else if let Request::Write { operation: Operation::Touch(touch), .. } = request
        && touch.fetch == Fetch::ItemsWithCas
    {
        ItemFormat::LinesWithCas
    } else {
        ItemFormat::Lines
    }
}

#[inline]
fn item(request: &Request, hit: Hit<'_>, out: &mut Replies) {
    let item = &hit.found.item;
    if let Request::MetaGet { flags, debug, .. } = request {
        return match debug {
            true => meta::write_debug_line(flags, item.key, hit.found, &mut out.text),
            false => meta_item(flags, hit, false, out),
        };
    }
    let form = form_of(request);
    if form == ItemFormat::Typed {
        put_item(item, &mut out.text);
        return out.put_value(hit);
    }
    let cas = (form == ItemFormat::LinesWithCas).then_some(item.cas);
    out.text.reserve(VALUE_LINE_BYTES + item.key.len());
    write_value_line(&mut out.text, item.key, item.flags, cas, item.string().len());
    out.put_value(hit);
    out.text.put_slice(b"\r\n");
}

/// Writes the reply to an `mg` that found an item. See [`meta::write_item`].
fn meta_item(flags: &[u8], hit: Hit<'_>, wins: bool, out: &mut Replies) {
    if meta::write_item(flags, hit.found.item.key, hit.found, wins, &mut out.text) {
        out.put_value(hit);
        out.text.put_slice(b"\r\n");
    }
}

#[inline]
fn miss(request: &Request, out: &mut BytesMut) {
    if let Request::MetaGet { key, flags, .. } = request {
        meta::write_miss(flags, key, out);
    } else if form_of(request) == ItemFormat::Typed {
        put_outcome(Outcome::NotFound, None, out);
    }
}

#[inline(always)]
fn encode_write_result(
    request: &Request,
    outcome: Outcome,
    cas: Option<u64>,
    item: Option<Hit<'_>>,
    out: &mut Replies,
) {
    let Request::Write { operation, confirm } = request else { return };
    match (confirm, item) {
        (AckFormat::Nothing, _) => {}
        (AckFormat::Outcome, _) => put_outcome_line(outcome, &mut out.text),
        (AckFormat::Typed, _) => put_outcome(outcome, cas, &mut out.text),
        (AckFormat::TooLarge, _) => put_line(line_of(Refusal::TooLarge), &mut out.text),
        (AckFormat::Meta(flags), Some(hit)) if outcome.returns_item() => {
            meta_item(flags, hit, outcome == Outcome::Won, out);
        }
        (AckFormat::Meta(flags), _) => {
            let found = item.map(|hit| *hit.found);
            meta::write_outcome(operation, flags, outcome, cas.is_some(), found, &mut out.text);
        }
    }
}

/// Writes the reply to `txn`: a line with the length, followed by a data block with the encoded
/// reply.
fn encode_transaction_reply(reply: &Reply, out: &mut Replies) {
    let plain = reply.limit_as_plain_error();
    let reply = plain.as_ref().unwrap_or(reply);

    // Leave large values out of the block and record their offsets, to avoid copying them.
    let mut block = Vec::new();
    let mut large = Vec::new();
    reply.encode_with(&mut block, &mut |value, block| match value.len() > REPLY_PART_BYTES {
        true => large.push((block.len(), value.clone())),
        false => block.put_slice(value),
    });
    let bytes = block.len() + large.iter().map(|(_, value)| value.len()).sum::<usize>();
    put_line(&format!("TXN {bytes}"), &mut out.text);
    let mut from = 0;
    for (at, value) in large {
        out.text.put_slice(&block[std::mem::replace(&mut from, at)..at]);
        out.append(value);
    }
    out.text.put_slice(&block[from..]);
    out.text.put_slice(b"\r\n");
}

/// Writes the reply to a request that succeeded without returning data from the store.
fn encode_done(request: &Request, out: &mut BytesMut) {
    match request {
        Request::Version => put_line(VERSION_REPLY, out),
        Request::Answered { reply, .. } => put_line(reply, out),
        Request::Replied(reply) => out.put_slice(reply),
        Request::Quit => {}
        Request::Verbosity { .. }
        | Request::Stats { .. }
        | Request::Discover { .. }
        | Request::Get { .. }
        | Request::MetaGet { .. }
        | Request::List(_)
        | Request::Transaction(_)
        | Request::Poll(_)
        | Request::Write { .. } => put_line(OK, out),
    }
}

fn statistics(values: &Statistics, out: &mut BytesMut) {
    for (name, value) in values.iter() {
        for part in ["STAT ", name, " "] {
            out.put_slice(part.as_bytes());
        }
        put_line(value, out);
    }
    out.put_slice(END_LINE);
}

/// Writes a `VALUE` line. The caller must write the value and a line end after it.
fn write_value_line(out: &mut impl BufMut, key: &[u8], flags: u32, cas: Option<u64>, bytes: usize) {
    /// Space for three numbers, each preceded by a space, and a line ending.
    const NUMBERS_BYTES: usize = 3 * (1 + MAX_DIGITS) + 2;
    out.put_slice(b"VALUE ");
    out.put_slice(key);
    put_fields::<NUMBERS_BYTES>(out, |out| {
        let numbers = [Some(flags.into()), Some(bytes as u64), cas];
        for number in numbers.into_iter().flatten() {
            out.put_u8(b' ');
            out.put_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        out.put_slice(b"\r\n");
    });
}
