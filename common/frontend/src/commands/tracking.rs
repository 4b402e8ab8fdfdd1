//! Implements `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`, the commands that
//! control client-side caching. This module only validates and stores a connection's options. The
//! invalidations are sent by `handler/redis/caching.rs`.

use std::sync::Arc;

use model::commands::{Access, NOT_AN_INTEGER, SYNTAX_ERROR, Spec, Verb, integer};
use model::limits::MAX_PREFIX_BYTES;
use model::request::Request;
use model::transaction::{Reply, Tracked};
use protocol::TrackingMode::{Broadcast, OptIn, OptOut, Reads};
use protocol::resp::parse::Command;
use protocol::{Parsed, TrackingOptions};

use crate::introspection::Registration;

/// The maximum number of prefixes that one connection may track.
const MAX_PREFIXES: usize = 16 * 1024;

/// The state of a connection that has tracking enabled.
#[derive(Debug)]
pub(super) struct Tracking {
    pub(super) options: Arc<TrackingOptions>,
    /// Whether a `CLIENT CACHING` applies to the next command or transaction.
    pub(super) has_caching_override: bool,
    pub(super) has_broken_redirect: bool,
}

impl Tracking {
    pub(super) fn new(options: TrackingOptions, has_caching_override: bool) -> Self {
        Tracking { options: Arc::new(options), has_caching_override, has_broken_redirect: false }
    }

    /// Handles `CLIENT TRACKING ON | OFF [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN] [OPTOUT]
    /// [NOLOOP]`. Takes the client's `old` tracking state and returns the new one.
    #[cold]
    pub(super) fn switch(
        old: Option<&Tracking>,
        command: Command<'_>,
        node: Option<&Registration>,
    ) -> Result<Option<Tracking>, Reply> {
        let mut words = command.args().skip(2);
        let switch = words.next().unwrap_or_default().to_ascii_lowercase();
        let mut arguments = TrackingArguments::default();
        while let Some(option) = words.next() {
            match &option.to_ascii_lowercase()[..] {
                b"bcast" => arguments.broadcasts = true,
                b"optin" => arguments.opts_in = true,
                b"optout" => arguments.opts_out = true,
                b"noloop" => arguments.skips_own = true,
                b"prefix" => arguments.prefixes.push(words.next().ok_or(SYNTAX_ERROR)?),
                b"redirect" if arguments.redirect.is_some() => {
                    return Err(Reply::error(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                b"redirect" => {
                    arguments.redirect =
                        Some(parse_redirect_target(node, words.next().ok_or(SYNTAX_ERROR)?)?);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        match &switch[..] {
            b"on" => {
                Ok(Some(Tracking::new(arguments.into_options(old.map(|it| &*it.options))?, false)))
            }
            b"off" => Ok(None),
            _ => Err(SYNTAX_ERROR),
        }
    }

    /// Marks the transaction parsed from `command` so that its reply reports the keys it used (its
    /// footprint), if tracking may need them.
    #[inline(never)]
    pub(super) fn track(&mut self, command: Command<'_>, parsed: &mut Parsed) {
        let spec = Spec::of(command.args());
        if spec.is_some_and(|spec| spec.base_name() == "client") {
            return;
        }

        // In `OPTIN` mode, the client caches a reply only after `CLIENT CACHING YES`. In the other
        // modes, it caches every reply except after `CLIENT CACHING NO`.
        let caches = (self.options.mode == OptIn) == std::mem::take(&mut self.has_caching_override);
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
}

/// The arguments that follow `ON` or `OFF`.
#[derive(Default)]
struct TrackingArguments<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    broadcasts: bool,
    opts_in: bool,
    opts_out: bool,
    skips_own: bool,
}

impl TrackingArguments<'_> {
    /// Validates the arguments against the connection's `old` options and returns the new options.
    fn into_options(self, old: Option<&TrackingOptions>) -> Result<TrackingOptions, Reply> {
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
        if old.prefixes.len() + self.prefixes.len() > MAX_PREFIXES
            || self.prefixes.iter().any(|prefix| prefix.len() > MAX_PREFIX_BYTES)
        {
            return Err(Reply::error(format!(
                "STORELIMIT a connection may track {MAX_PREFIXES} prefixes of {MAX_PREFIX_BYTES} \
                 bytes, not executed: use shorter ones"
            )));
        }

        // A new prefix may overlap neither an existing prefix nor another new one.
        let TrackingArguments { redirect, skips_own, .. } = self;
        let mut new = TrackingOptions { mode, redirect, skips_own, prefixes: [].into() };
        for prefix in self.prefixes {
            if let Some(other) = old.overlap(prefix) {
                return Err(overlap_error(prefix, "an existing", other));
            }
            if let Some(other) = new.overlap(prefix) {
                return Err(overlap_error(other, "another provided", prefix));
            }
            new.prefixes.insert(prefix.to_vec());
        }

        // `BCAST` without a prefix tracks the empty prefix, which matches every key.
        match mode == Broadcast && new.prefixes.is_empty() {
            true => new.prefixes = [Vec::new()].into(),
            false => new.prefixes.extend(old.prefixes),
        }
        Ok(new)
    }
}

fn overlap_error(prefix: &[u8], which: &str, other: &[u8]) -> Reply {
    let [prefix, other] = [prefix, other].map(String::from_utf8_lossy);
    Reply::error(format!(
        "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client \
         must not overlap."
    ))
}

fn flags(tracking: &Tracking) -> Vec<Reply> {
    let TrackingOptions { mode, skips_own, .. } = *tracking.options;
    let flags = [
        ("on", true),
        ("bcast", mode == Broadcast),
        ("optin", mode == OptIn),
        ("optout", mode == OptOut),
        (if mode == OptIn { "caching-yes" } else { "caching-no" }, tracking.has_caching_override),
        ("noloop", skips_own),
        ("broken_redirect", tracking.has_broken_redirect),
    ];
    flags.into_iter().filter(|flag| flag.1).map(|flag| Reply::bulk(flag.0)).collect()
}

/// Parses the client id after `REDIRECT`, and checks that this client may redirect to it.
fn parse_redirect_target(node: Option<&Registration>, id: &[u8]) -> Result<u64, Reply> {
    let id = integer(id).ok_or(NOT_AN_INTEGER)?.cast_unsigned();
    match node.is_some_and(|node| node.may_redirect_to(id)) {
        true => Ok(id),
        false => Err(Reply::error("ERR The client ID you want redirect to does not exist")),
    }
}

/// Handles `CLIENT CACHING`, `GETREDIR` and `TRACKINGINFO`. `has_queued` is true if the command
/// follows other commands in a `MULTI`.
#[cold]
pub(super) fn caching(
    tracking: Option<&mut Tracking>,
    command: Command<'_>,
    has_queued: bool,
) -> Reply {
    let redirect = |it: &Tracking| Reply::count(it.options.redirect.unwrap_or(0));
    let redirect = tracking.as_deref().map_or(Reply::Integer(-1), redirect);
    match command.arguments()[..] {
        [_, choice] => set_caching_override(tracking, choice, has_queued),
        [name] if name.eq_ignore_ascii_case(b"getredir") => redirect,
        _ => {
            let prefixes = tracking.iter().flat_map(|it| &it.options.prefixes);
            let flags = tracking.as_deref().map_or_else(|| vec![Reply::bulk("off")], flags);
            Reply::Map(vec![
                (Reply::bulk("flags"), Reply::Set(flags)),
                (Reply::bulk("redirect"), redirect),
                (Reply::bulk("prefixes"), Reply::Array(prefixes.map(Reply::bulk).collect())),
            ])
        }
    }
}

/// Handles `CLIENT CACHING YES | NO`.
fn set_caching_override(tracking: Option<&mut Tracking>, choice: &[u8], has_queued: bool) -> Reply {
    let Some(tracking) = tracking else {
        return Reply::static_error(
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
        // Ignore the opt-out in the middle of a `MULTI`. Tracking applies to a transaction as a
        // whole, so opting out here would also stop tracking the reads that are already queued.
        (b"no", OptOut) if has_queued => {}
        (b"yes", OptIn) | (b"no", OptOut) => tracking.has_caching_override = true,
        (b"yes", _) => return only("YES", "OPTIN"),
        (b"no", _) => return only("NO", "OPTOUT"),
        _ => return SYNTAX_ERROR,
    }
    Reply::OK
}
