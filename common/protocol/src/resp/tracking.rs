//! `CLIENT TRACKING` and its relatives, and the bytes of invalidations and footprints.

use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use model::commands::draft::Answer;
use model::commands::{
    Access, NOT_AN_INTEGER, NOT_IN_A_TRANSACTION, SYNTAX_ERROR, Spec, Verb, integer,
};
use model::limits::MAX_LONG_KEY_BYTES;
use model::request::Request;
use model::transaction::{Footprint, Reply, ReplyForm, Tracked};

use super::dispatch::State;
use super::encode::put_number;
use super::parse::Command;
use super::scan;
use super::subscriptions::{INVALIDATIONS, put_bulk, put_push};
use crate::codec::Parsed;
use crate::replies::Replies;
use crate::tracking::TrackingMode::{Broadcast, OptIn, OptOut, Reads};
use crate::tracking::{Invalidation, TrackingOptions};

/// Most prefixes of one connection.
const MOST_PREFIXES: usize = 16 * 1024;

/// What a connection keeps while it tracks keys.
#[derive(Debug)]
pub(super) struct Tracking {
    pub(super) options: Arc<TrackingOptions>,
    /// Whether `CLIENT CACHING` holds for the next command or transaction.
    pub(super) is_exception: bool,
    pub(super) has_broken_redirect: bool,
}

impl Tracking {
    pub(super) fn new(options: TrackingOptions, is_exception: bool) -> Self {
        Tracking { options: Arc::new(options), is_exception, has_broken_redirect: false }
    }
}

/// The words after `ON` or `OFF`.
#[derive(Default)]
struct Asked<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    broadcasts: bool,
    opts_in: bool,
    opts_out: bool,
    skips_own: bool,
}

impl Asked<'_> {
    /// The options of a connection that had the `old` ones.
    fn after(self, old: Option<&TrackingOptions>) -> Result<TrackingOptions, Reply> {
        let switch = |what| {
            Reply::error(format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            ))
        };
        if !self.broadcasts && !self.prefixes.is_empty() {
            return Err(Reply::error("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if old.is_some_and(|old| (old.mode == Broadcast) != self.broadcasts) {
            return Err(switch("BCAST mode on/off"));
        }
        let mode = match (self.broadcasts, self.opts_in, self.opts_out) {
            (false, false, false) => Reads,
            (false, true, false) => OptIn,
            (false, false, true) => OptOut,
            (true, false, false) => Broadcast,
            (true, ..) => {
                return Err(Reply::error("ERR OPTIN and OPTOUT are not compatible with BCAST"));
            }
            _ => return Err(Reply::error("ERR You can't specify both OPTIN mode and OPTOUT mode")),
        };
        let old = old.cloned().unwrap_or_default();
        if matches!((old.mode, mode), (OptIn, OptOut) | (OptOut, OptIn)) {
            return Err(switch("OPTIN/OPTOUT mode"));
        }
        if old.prefixes.len() + self.prefixes.len() > MOST_PREFIXES
            || self.prefixes.iter().any(|prefix| prefix.len() > MAX_LONG_KEY_BYTES)
        {
            return Err(Reply::error(format!(
                "STORELIMIT a connection may track {MOST_PREFIXES} prefixes of {MAX_LONG_KEY_BYTES} \
                 bytes, not executed: use shorter ones"
            )));
        }
        let Asked { redirect, skips_own, .. } = self;
        let mut new = TrackingOptions { mode, redirect, skips_own, prefixes: [].into() };
        for prefix in self.prefixes {
            if let Some(other) = old.overlap(prefix) {
                return Err(overlaps(prefix, "an existing", other));
            }
            if let Some(other) = new.overlap(prefix) {
                return Err(overlaps(other, "another provided", prefix));
            }
            new.prefixes.insert(prefix.to_vec());
        }
        match mode == Broadcast && new.prefixes.is_empty() {
            true => new.prefixes = [Vec::new()].into(),
            false => new.prefixes.extend(old.prefixes),
        }
        Ok(new)
    }
}

fn overlaps(prefix: &[u8], which: &str, other: &[u8]) -> Reply {
    let [prefix, other] = [prefix, other].map(String::from_utf8_lossy);
    Reply::error(format!(
        "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client \
         must not overlap."
    ))
}

impl State {
    /// `CLIENT TRACKING ON | OFF [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN] [OPTOUT] [NOLOOP]`
    #[cold]
    pub(super) fn set_tracking(&mut self, command: Command<'_>) -> Answer {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        let mut words = command.words().skip(2);
        let switch = words.next().unwrap_or_default().to_ascii_lowercase();
        let mut asked = Asked::default();
        while let Some(option) = words.next() {
            match &option.to_ascii_lowercase()[..] {
                b"bcast" => asked.broadcasts = true,
                b"optin" => asked.opts_in = true,
                b"optout" => asked.opts_out = true,
                b"noloop" => asked.skips_own = true,
                b"prefix" => asked.prefixes.push(words.next().ok_or(SYNTAX_ERROR)?),
                b"redirect" if asked.redirect.is_some() => {
                    return Err(Reply::error(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                b"redirect" => {
                    asked.redirect = Some(self.target(words.next().ok_or(SYNTAX_ERROR)?)?);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let old = self.tracking.as_ref().map(|it| &*it.options);
        self.tracking = match &switch[..] {
            b"on" => Some(Tracking::new(asked.after(old)?, false)),
            b"off" => None,
            _ => return Err(SYNTAX_ERROR),
        };
        Ok(Reply::OK)
    }

    fn target(&self, id: &[u8]) -> Result<u64, Reply> {
        let id = integer(id).ok_or(NOT_AN_INTEGER)?.cast_unsigned();
        match self.node()?.may_redirect_to(id) {
            true => Ok(id),
            false => Err(Reply::error("ERR The client ID you want redirect to does not exist")),
        }
    }

    /// `CLIENT CACHING`, `GETREDIR` and `TRACKINGINFO`.
    #[cold]
    pub(super) fn caching(&mut self, command: Command<'_>) -> Reply {
        let redirect = |it: &Tracking| Reply::count(it.options.redirect.unwrap_or(0));
        let redirect = self.tracking.as_ref().map_or(Reply::Integer(-1), redirect);
        match command.arguments()[..] {
            [_, choice] => self.make_exception(choice),
            [name] if name.eq_ignore_ascii_case(b"getredir") => redirect,
            _ => {
                let prefixes = self.tracking.iter().flat_map(|it| &it.options.prefixes);
                let flags = self.tracking.as_ref().map_or_else(|| vec![Reply::bulk("off")], flags);
                Reply::Map(vec![
                    (Reply::bulk("flags"), Reply::Set(flags)),
                    (Reply::bulk("redirect"), redirect),
                    (Reply::bulk("prefixes"), Reply::Array(prefixes.map(Reply::bulk).collect())),
                ])
            }
        }
    }

    fn make_exception(&mut self, choice: &[u8]) -> Reply {
        let Some(tracking) = &mut self.tracking else {
            return Reply::fixed_error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
                 or OPTOUT mode enabled",
            );
        };
        let only = |choice, mode| {
            Reply::error(format!(
                "ERR CLIENT CACHING {choice} is only valid when tracking is enabled in {mode} mode."
            ))
        };
        match (&choice.to_ascii_lowercase()[..], tracking.options.mode) {
            // A transaction is tracked as a whole, and its earlier reads must be.
            (b"no", OptOut) if self.queue.as_ref().is_some_and(|it| it.commands() > 0) => {}
            (b"yes", OptIn) | (b"no", OptOut) => tracking.is_exception = true,
            (b"yes", _) => return only("YES", "OPTIN"),
            (b"no", _) => return only("NO", "OPTOUT"),
            _ => return SYNTAX_ERROR,
        }
        Reply::OK
    }

    /// Asks for the footprint of the transaction that a command has become, if that may matter.
    #[inline(never)]
    pub(super) fn track(&mut self, command: Command<'_>, parsed: &mut Parsed) {
        let Some(tracking) = self.tracking.as_mut().filter(|_| self.queue.is_none()) else {
            return;
        };
        let spec = Spec::of(command.words());
        if spec.is_some_and(|spec| spec.first_word() == "client") {
            return;
        }
        let caches = (tracking.options.mode == OptIn) == std::mem::take(&mut tracking.is_exception);
        let uses_keys = spec.is_some_and(|spec| match spec.verb {
            Some(verb) => verb == Verb::Exec,
            None => !spec.keys.is_empty() || (spec.access == Access::Write && !spec.publishes()),
        });
        if let Parsed::Request(Request::Transaction(transaction)) = parsed
            && uses_keys
            && !transaction.may_block()
            && !transaction.is_standalone()
            && (caches || transaction.needs().entry)
        {
            transaction.track(if caches { Tracked::Reads } else { Tracked::Changes });
        }
    }

    /// See [`Codec::put_invalidation`](crate::Codec::put_invalidation).
    pub(super) fn put_invalidation(
        &mut self,
        it: &Invalidation,
        is_redirected: bool,
        out: &mut BytesMut,
    ) {
        let is_resp3 = self.profile.form == ReplyForm::Resp3;
        if let Invalidation::Undeliverable(id) = it {
            self.tracking.iter_mut().for_each(|it| it.has_broken_redirect = true);
            if is_resp3 {
                put_push(2, "tracking-redir-broken", true, out);
                put_number(b':', *id, out);
            }
            return self.show();
        }
        if is_resp3 {
            put_push(2, "invalidate", true, out);
        } else if is_redirected && self.subscription_counts() != [0; 3] {
            put_push(3, "message", false, out);
            put_bulk(INVALIDATIONS, out);
        } else {
            return;
        }
        if let Invalidation::Keys(keys) = it {
            put_number(b'*', keys.len(), out);
            keys.iter().for_each(|key| put_bulk(key, out));
        } else {
            out.put_slice(if is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
        }
    }
}

fn flags(tracking: &Tracking) -> Vec<Reply> {
    let TrackingOptions { mode, skips_own, .. } = *tracking.options;
    let flags = [
        ("on", true),
        ("bcast", mode == Broadcast),
        ("optin", mode == OptIn),
        ("optout", mode == OptOut),
        (if mode == OptIn { "caching-yes" } else { "caching-no" }, tracking.is_exception),
        ("noloop", skips_own),
        ("broken_redirect", tracking.has_broken_redirect),
    ];
    flags.into_iter().filter(|flag| flag.1).map(|flag| Reply::bulk(flag.0)).collect()
}

/// Removes the footprints from the replies to these requests. `None` if one is malformed.
pub fn take_footprints(requests: &[Request], replies: &mut Replies) -> Option<Vec<Footprint>> {
    let mut footprints = Vec::new();
    let mut bare = replies.successor();
    let answered =
        requests.iter().filter(|it| !matches!(it, Request::Replied(it) if it.is_empty()));
    for (request, length) in answered.zip(scan::lengths(replies)) {
        let later_bytes = replies.len().checked_sub(length)?;
        let is_tracked = request.transaction().is_some_and(|it| it.tracked() != Tracked::Nothing);
        if is_tracked && replies.chunk().starts_with(b"*") {
            take_count(replies).filter(|parts| *parts == 2)?;
            let bytes = take_count(replies).filter(|bytes| bytes + 2 <= replies.len())?;
            footprints.push(Footprint::decode(&replies.copy_to_bytes(bytes + 2))?);
        }
        scan::pass_on(replies.len().checked_sub(later_bytes)?, replies, &mut bare);
    }
    scan::pass_on(replies.len(), replies, &mut bare);
    *replies = bare;
    Some(footprints)
}

/// Takes the first line of an array or a bulk string, and returns its number.
fn take_count(replies: &mut Replies) -> Option<usize> {
    let line = std::iter::from_fn(|| replies.try_get_u8().ok()).take_while(|byte| *byte != b'\n');
    let mut digits = line.filter(u8::is_ascii_digit).map(|digit| u32::from(digit - b'0'));
    digits
        .try_fold(0_u32, |count, digit| count.checked_mul(10)?.checked_add(digit))
        .map(|it| it as usize)
}
