//! Enforces the user's limits on client memory: `maxmemory-clients`, `client-output-buffer-limit`
//! and `client-query-buffer-limit`.
//!
//! **Invariant.** These limits never lose a popped element. The element of a blocking pop is
//! requeued when its reply is dropped. No other pop can be undone, so a client is exempt until such
//! a reply has been written to the socket. For the same reason, a client is not disconnected while
//! it has a batch in flight, which may contain a pop. The port's own limits always apply.

use std::time::Duration;

use model::request::Request;
use model::settings::directives::OutputLimit;
use protocol::Decoder;
use protocol::memcached::Memcached;

use super::batcher::Batcher;
use crate::access::ClientLimits;
use crate::commands::RedisDecoder;
use crate::connection::{Connection, Ending, Limit};
use crate::eviction::Account;

/// Buffers up to this size never get a client disconnected. Redis has a fixed reply buffer of this
/// size, which its output limits do not count either.
const EXEMPT_BYTES: u64 = 16 * 1024;

/// The properties of a client that determine which limits apply to it.
#[derive(Default)]
pub(super) struct ClientKind {
    is_subscriber: bool,
    is_monitor: bool,
    is_no_evict: bool,
    /// Whether the client is fetching an RDB file. The file is produced only as fast as the client
    /// reads it, so it needs no limit.
    wants_rdb: bool,
    /// The size of the client's incomplete request, or `None` if `client-query-buffer-limit` does
    /// not apply.
    query_bytes: Option<usize>,
}

/// A decoder whose clients are subject to the limits.
pub(super) trait Limited: Decoder {
    fn client_kind(&self) -> ClientKind;
}

impl Limited for RedisDecoder {
    fn client_kind(&self) -> ClientKind {
        ClientKind {
            is_subscriber: self.has_subscriptions(),
            is_monitor: self.is_monitor(),
            is_no_evict: self.is_no_evict(),
            wants_rdb: self.wanted_rdb().is_some(),
            query_bytes: Some(self.query_bytes()),
        }
    }
}

impl Limited for Memcached {
    fn client_kind(&self) -> ClientKind {
        ClientKind::default()
    }
}

/// Checks one client against the limits. It has state only while a limit is set and the client has
/// buffers.
#[derive(Default)]
pub(super) struct Limiter(Option<Box<LimitState>>);

#[derive(Default)]
struct LimitState {
    account: Option<Account>,
    /// When the output reached the soft limit, if it has stayed at or above it since.
    over_soft_since: Option<Duration>,
    /// Whether the socket has been full since the output was last empty.
    is_behind: bool,
}

impl LimitState {
    fn exceeds_output_limit(
        &mut self,
        now: Duration,
        connection: &mut Connection,
        limit: OutputLimit,
        bytes: u64,
    ) -> bool {
        let reaches = |limit: u64| limit > 0 && bytes >= limit && bytes > EXEMPT_BYTES;
        self.over_soft_since =
            reaches(limit.soft_bytes).then(|| self.over_soft_since.unwrap_or(now));
        // Redis counts whole seconds, and waits until more than `soft_seconds` have passed.
        let allowed = Duration::from_secs(limit.soft_seconds.saturating_add(1));
        let deadline = self.over_soft_since.map(|since| since.saturating_add(allowed));
        reaches(limit.hard_bytes) || deadline.is_some_and(|at| connection.is_due(now, at))
    }
}

impl Limiter {
    /// Clears the state once the client has no significant buffers.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.0 = None;
    }

    /// Returns the reason to disconnect the client, if it exceeds a limit that the user has set.
    #[inline]
    pub(super) fn check(
        &mut self,
        now: Duration,
        connection: &mut Connection,
        batcher: &Batcher<impl Limited>,
        is_batch_out: bool,
    ) -> Option<Ending> {
        let Some(limits) = connection.config.access.directives.client_limits() else {
            self.reset();
            return None;
        };
        if is_batch_out {
            return None;
        }
        let limit = self.exceeded_limit(now, connection, batcher, &limits)?;
        self.reset();
        Some(Ending::OverLimit(limit))
    }

    #[inline(never)]
    fn exceeded_limit(
        &mut self,
        now: Duration,
        connection: &mut Connection,
        batcher: &Batcher<impl Limited>,
        limits: &ClientLimits,
    ) -> Option<Limit> {
        let kind = batcher.decoder.client_kind();
        // The `store` commands authenticate with the cluster key, and must work under any limit.
        let is_exempt = kind.wants_rdb
            || batcher.gate.has_cluster_key()
            || connection.outbox.has_only_copy()
            || matches!(connection.ending, Some(Ending::OverLimit(_)));
        if is_exempt {
            self.reset();
            return None;
        }
        let state = self.0.get_or_insert_default();
        let backlog_bytes = connection.inbox.backlog_bytes();
        let input_bytes =
            connection.inbox.input.len() + batcher.decoder.held_bytes() + backlog_bytes;

        // When a client does not read, Redis still runs its requests, so they do not count as query
        // buffer there. Here they wait in the backlog. To match Redis, count the backlog only while
        // it is waiting for a blocking command.
        let waiting_bytes = if connection.is_parked { backlog_bytes } else { 0 };
        let query = kind.query_bytes.zip(limits.query_bytes);
        if query.is_some_and(|(bytes, limit)| (bytes + waiting_bytes) as u64 > limit) {
            return Some(Limit::Query);
        }

        // Even small messages arrive in bursts of up to several megabytes. Count them only after a
        // full socket has shown that the client is not keeping up.
        let outbox = &connection.outbox;
        state.is_behind = outbox.is_blocked || (state.is_behind && !outbox.is_empty());
        let is_counted = state.is_behind || !(kind.is_subscriber || kind.is_monitor);
        let monitor = batcher.registration.as_ref().filter(|_| kind.is_monitor);
        let line_bytes = monitor.map_or(0, |it| it.monitored_bytes());
        let counted = |bytes: usize| if is_counted { (bytes + line_bytes) as u64 } else { 0 };
        let unsent_bytes = counted(outbox.unsent_bytes());
        let held_bytes = counted(outbox.bytes()) + input_bytes as u64;

        let limit = if kind.is_subscriber { limits.pubsub } else { limits.normal };
        if state.exceeds_output_limit(now, connection, limit.unwrap_or_default(), unsent_bytes) {
            return Some(Limit::Output);
        }

        let Some(limit) = limits.total_bytes.filter(|_| held_bytes > EXEMPT_BYTES) else {
            state.account = None;
            return None;
        };
        let memory = &connection.config.client_memory;
        let account = state.account.get_or_insert_with(|| memory.open_account());
        let waker = (!kind.is_no_evict).then_some(&connection.waker);
        account.update(held_bytes, waker, limit).then_some(Limit::Total)
    }
}

/// Returns whether any of `requests` is a non-blocking pop, which, unlike a blocking pop, cannot be
/// undone.
pub(super) fn has_irreversible_pop(requests: &[Request]) -> bool {
    requests.iter().filter_map(Request::transaction).any(|it| !it.may_block() && it.pops())
}
