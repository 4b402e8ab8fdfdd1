//! Limits on items, requests and connections, with the reasons for them. Many other limits are
//! defined next to the code that enforces them. `docs/reference/limits.md` lists the limits that
//! users can encounter.
//!
//! A few terms recur below. A *port* is a node's listener for clients. A *batch* is a group of
//! consecutive requests from one connection. A *forwarder* is a load balancer, a follower or the
//! client library when it sends a batch to a server. A *session* stores the replies to recent
//! writes, so that a retried write takes effect only once. A *poll* is a read that waits at a
//! server until there is something new to report.

use std::time::Duration;

/// The maximum length of a memcached key in bytes (memcached `doc/protocol.txt`, "Keys").
pub const MAX_KEY_BYTES: usize = 250;

/// The maximum length in bytes of a key in a transaction, and therefore of a Redis client's key.
pub const MAX_LONG_KEY_BYTES: usize = 64 * 1024;

/// The longest prefix that a client may watch or track. Hot-key statistics skip longer keys.
pub const MAX_PREFIX_BYTES: usize = 4 * 1024;

/// The largest allowed `max-item-size`. An item must fit into one frame between servers, with space
/// to spare.
pub const MAX_ITEM_BYTES: usize = 8 * 1024 * 1024;

/// The maximum length of a Redis client's string in bytes, as in Redis.
pub const MAX_STRING_BYTES: usize = 512 * 1024 * 1024;

/// The maximum length of a collection element or a message in bytes.
pub const MAX_ELEMENT_BYTES: usize = 128 * 1024 * 1024;

/// The size limits that apply to a client, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeLimits {
    /// The *item size*, which is the maximum length of a value in memcached commands and in events.
    pub item: usize,
    /// The maximum length of a string in a transaction.
    pub string: usize,
    /// The maximum length of a collection element or a message.
    pub element: usize,
    /// The maximum size of a transaction.
    pub transaction: usize,
}

impl SizeLimits {
    /// Returns the limits for a client port whose value limit is `limit`. That is `max-item-size`
    /// if it is set, and [`MAX_STRING_BYTES`] otherwise.
    #[inline]
    pub const fn new(limit: usize) -> SizeLimits {
        if limit != MAX_STRING_BYTES {
            return SizeLimits {
                item: limit,
                string: limit,
                element: limit,
                transaction: MAX_PLAIN_TRANSACTION_BYTES,
            };
        }
        SizeLimits {
            item: DEFAULT_MAX_VALUE_BYTES,
            string: limit,
            element: MAX_ELEMENT_BYTES,
            transaction: MAX_TRANSACTION_BYTES,
        }
    }
}

/// The maximum overhead charged for an item in addition to its key and value. This is also the
/// overhead of an item that has its own allocation.
pub const ITEM_OVERHEAD_BYTES: u64 = 64;

/// The minimum overhead charged for an item, which covers its header, its usage data for eviction,
/// and its slot in the table.
pub const MIN_ITEM_OVERHEAD_BYTES: u64 = 28;

/// Returns the memory charged for an item whose key and value total `key_and_value` bytes.
///
/// The result depends only on the arguments, so it is the same on all replicas. It never exceeds
/// what earlier releases charge, so an upgrade cannot push a store over its memory limit.
#[inline]
pub const fn item_bytes(key_and_value: usize, expires: bool) -> u64 {
    /// The expiry time in the header, and the item's slot in the expiry index.
    const DEADLINE_BYTES: u64 = 20;
    let bytes = key_and_value as u64;
    // Add one sixteenth to account for rounding up to slot and page sizes.
    let overhead = MIN_ITEM_OVERHEAD_BYTES + bytes / 16 + if expires { DEADLINE_BYTES } else { 0 };
    bytes + if overhead < ITEM_OVERHEAD_BYTES { overhead } else { ITEM_OVERHEAD_BYTES }
}

/// The maximum number of commands in a transaction.
pub const MAX_COMMANDS: usize = 1_000_000;

/// The maximum total number of arguments in a transaction. Each condition or watched key counts as
/// one.
pub const MAX_TRANSACTION_ARGS: usize = 8 * MAX_COMMANDS;

/// The maximum size of a transaction, which matches Redis's `client-query-buffer-limit`.
pub const MAX_TRANSACTION_BYTES: usize = 1024 * 1024 * 1024;

/// The maximum size of a transaction when `max-item-size` is set: 64 MiB, plus space for keys and
/// commands.
///
/// A node's queues count an even larger batch as only this size. A batch of this size exceeds
/// [`MAX_LARGE_IN_FLIGHT_BYTES`], so a port has only one such batch in flight at a time.
pub const MAX_PLAIN_TRANSACTION_BYTES: usize = 65 * 1024 * 1024;

/// The maximum combined size of a transaction's effects and reply, which are both stored in the
/// log. It is large enough for a `GETSET` of the longest string.
pub const MAX_EFFECTS_BYTES: usize = MAX_TRANSACTION_BYTES + MAX_TRANSACTION_BYTES / 4;

/// The maximum size of the reply to a read-only transaction: 512 MiB of values, plus space for
/// protocol overhead.
pub const MAX_READ_REPLY_BYTES: usize = 520 * 1024 * 1024;

/// The default CPU time limit for the scripts in a transaction. The default is the highest allowed
/// value, because applications expect long scripts to finish. Redis never aborts a script by
/// itself, and some job queue libraries empty an entire queue in one script.
pub const DEFAULT_SCRIPT_TIME: Duration = MAX_SCRIPT_TIME;

/// The highest configurable CPU time limit for scripts. There has to be a maximum because a write
/// must finish before its session expires. Without the session, a retry of the write could not be
/// recognized as a duplicate.
pub const MAX_SCRIPT_TIME: Duration = Duration::from_secs(60);

/// The maximum pattern length in bytes, which bounds the time that matching against a key can take.
/// The worst case is proportional to the key's length, and is about a millisecond for a 64 KiB key.
pub const MAX_PATTERN_BYTES: usize = 1024;

/// The maximum nesting depth of arrays in the reply to a command.
pub const MAX_REPLY_DEPTH: usize = 64;

/// The maximum memory used by loaded scripts, which are part of the replicated state.
pub const MAX_SCRIPTS_BYTES: u64 = 16 * 1024 * 1024;

/// The maximum total size of all function libraries, including the functions' names and
/// descriptions.
pub const MAX_LIBRARIES_BYTES: usize = 16 * 1024 * 1024;

/// The maximum length of a memcached command line in bytes, excluding its data block. This is as
/// much as memcached reads at once. A connection that sends more without a line break is closed. A
/// `get` of several keys may be longer; see [`MAX_GET_LINE_BYTES`].
pub const MAX_LINE_BYTES: usize = 16 * 1024;

/// The maximum length in bytes of a line or value from a client that has not logged in yet. As in
/// memcached, this is enough for a name and a password.
pub const MAX_LOGIN_BYTES: usize = 1024;

/// The maximum length of a `get` or `gets` line in bytes, which is enough for 4000 keys of maximum
/// length. Such a line needs no more connection memory than the largest value does.
pub const MAX_GET_LINE_BYTES: usize = DEFAULT_MAX_VALUE_BYTES;

/// The default maximum size of a value, as with memcached's `-I`.
pub const DEFAULT_MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The maximum number of requests from one connection in a batch. Without this limit, one deep
/// pipeline would delay all other connections.
pub const MAX_BATCH_REQUESTS: usize = 256;

/// The maximum total size of the requests in a batch.
pub const MAX_BATCH_BYTES: usize = 256 * 1024;

/// The maximum size at which a batch or its replies count as small. Small batches and replies do
/// not wait behind large ones.
pub const MAX_SMALL_BATCH_BYTES: usize = 4 * 1024;

/// Values of at least this size are shared with the queue of a link or connection instead of being
/// copied into it.
pub const MIN_SHARED_VALUE_BYTES: usize = 8 * 1024;

/// The maximum total size of the large batches that one port's clients have in flight. Further
/// batches wait.
///
/// A leader sends at most this much unacknowledged data to a follower. Admitting more batches at
/// once would therefore not speed up replication, and each batch would only take longer. On a slow
/// network, the batches would then miss [`REQUEST_DEADLINE`].
pub const MAX_LARGE_IN_FLIGHT_BYTES: usize = 4 * 1024 * 1024;

/// The maximum number of keys read in one step, which takes a few milliseconds. A larger `get` is
/// answered in parts so that heartbeats and other clients can be served in between.
pub const MAX_KEYS_PER_STEP: usize = 10_000;

/// The maximum memory used by the replies to one batch, excluding values shared with the keystore.
/// As in memcached, a `get` that exceeds it is rejected.
pub const MAX_REPLY_BYTES: usize = 64 * 1024 * 1024;

/// The approximate size of the parts in which a forwarded batch is answered, unless a single
/// request needs more. Larger parts would delay replies to other clients on the same link.
pub const REPLY_PART_BYTES: usize = 1024 * 1024;

/// The maximum total size of the lines in one page of a key listing.
pub const MAX_PAGE_BYTES: usize = 12 * 1024 * 1024;

/// The default size of the change history, which holds 200,000 events with 100-byte values.
pub const DEFAULT_HISTORY_BYTES: u64 = 32 * 1024 * 1024;

/// The maximum size of the change history. `XINFO STREAM` examines the entire history in one step,
/// and every checkpoint contains it.
pub const MAX_HISTORY_BYTES: u64 = 1024 * 1024 * 1024;

/// The maximum number of prefixes in a watch. Every event is compared with all of them.
pub const MAX_WATCHED_PREFIXES: usize = 64;

/// The maximum total size of the prefixes in a watch, which keeps a few polls from using all of
/// [`MAX_POLLS_BYTES`].
pub const MAX_WATCHED_BYTES: usize = 16 * 1024;

/// The maximum time before a server replies to a poll. This also bounds how long it keeps a poll
/// whose client has disconnected.
pub const MAX_POLL_WAIT: Duration = Duration::from_secs(20);

/// The maximum number of polls waiting at one server.
pub const MAX_POLLS: usize = 131_072;

/// The maximum total size of the polls waiting at one server. Their prefixes account for most of
/// it.
pub const MAX_POLLS_BYTES: usize = 64 * 1024 * 1024;

/// The maximum number of keys in a blocking command. The leader examines all of them in one step.
pub const MAX_AWAITED_KEYS: usize = MAX_KEYS_PER_STEP;

/// The maximum total size of the keys in a blocking command.
pub const MAX_AWAITED_BYTES: usize = 1024 * 1024;

/// The maximum length of a channel name in bytes. It is long enough for a keyspace notification
/// about the longest key.
pub const MAX_CHANNEL_BYTES: usize = MAX_LONG_KEY_BYTES + 32;

/// The size of the ring buffer in which each server keeps the newest Pub/Sub messages for client
/// ports that lag behind.
pub const MESSAGE_RING_BYTES: usize = MAX_ENTRY_MESSAGE_BYTES + 8 * 1024 * 1024;

/// Additional space, in the message ring and for each subscriber, for messages larger than
/// [`MAX_ITEM_BYTES`].
pub const LARGE_MESSAGES_BYTES: usize = 4 * MAX_ELEMENT_BYTES;

/// The maximum total size of the Pub/Sub messages that a server keeps from one log entry. Beyond
/// this size, the server keeps only a small additional amount for each subscribed channel or
/// pattern. If a channel or pattern exceeds that amount too, its subscribers are disconnected.
pub const MAX_ENTRY_MESSAGE_BYTES: usize = 32 * 1024 * 1024;

/// The default for `slowlog-max-len`, the maximum number of entries in a node's `SLOWLOG`. It
/// matches Redis's default.
pub const MAX_SLOW_REQUESTS: usize = 128;

/// The maximum size of a subscriber's unread messages. As in Redis, a subscriber that exceeds it is
/// disconnected.
pub const MAX_UNREAD_MESSAGE_BYTES: usize = 32 * 1024 * 1024;

/// The memory in bytes charged for a subscription in addition to its name.
pub const SUBSCRIPTION_OVERHEAD_BYTES: usize = 256;

/// The maximum memory for one connection's subscriptions, which is enough for about 200,000 Celery
/// subscriptions.
pub const MAX_SUBSCRIBED_BYTES: usize = 64 * 1024 * 1024;

/// The maximum memory for the subscriptions of all connections to a port.
pub const MAX_PORT_SUBSCRIBED_BYTES: usize = 4 * MAX_SUBSCRIBED_BYTES;

/// The default maximum number of client connections per listener, as in Redis.
pub const DEFAULT_MAX_CONNECTIONS: usize = 10_000;

/// The default limit on the memory that slow clients may use for unread replies and partly received
/// requests. The limit is lower if the process has less than four times this much memory available.
pub const DEFAULT_MAX_BUFFER_BYTES: u64 = 1024 * 1024 * 1024;

/// The maximum total size of a connection's queued requests and unread replies, excluding its
/// newest replies. Many clients write an entire pipeline before reading, and Redis buffers the same
/// amount of their requests.
pub const MAX_PIPELINE_BYTES: usize = 1024 * 1024 * 1024;

/// The default time that a proposed request waits for its outcome. A request has a single deadline,
/// so time spent waiting for a leader also counts. The deadline is shorter than most client
/// timeouts, such as spymemcached's 2.5 s.
pub const REQUEST_DEADLINE: Duration = Duration::from_millis(2300);

/// The time without a leader after which a failover counts as an outage. During an outage, a
/// blocking command whose own timeout has passed ends instead of waiting for the next leader.
pub const MAX_FAILOVER_TIME: Duration = REQUEST_DEADLINE;

/// The longest deadline that `--answer-within` may set.
pub const MAX_REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// The minimum time allowed for a batch that had to wait behind earlier batches from the same
/// connection, provided that there is a leader.
///
/// The wait may have used up most of the batch's deadline. The batch will most likely execute
/// promptly once it is sent, so it should not fail with an unknown outcome just because the earlier
/// batches were slow.
pub const LATE_BATCH_GRACE: Duration = Duration::from_millis(500);

/// Replaces [`REQUEST_DEADLINE`] for a key listing, which examines all keys.
pub const LIST_DEADLINE: Duration = Duration::from_secs(15);

/// The maximum number of batches waiting for a leader on one node. During an election every
/// connection has one, so this must exceed any typical connection limit.
pub const MAX_PARKED_BATCHES: usize = 65_536;
/// The maximum total size of the batches waiting for a leader on one server.
pub const MAX_PARKED_BYTES: usize = 128 * 1024 * 1024;

/// The maximum total size of the requests in flight through one load balancer. It allows each of
/// the default number of connections to have a full batch of small requests in flight.
pub const MAX_ROUTED_BYTES: usize = 256 * 1024 * 1024;

/// The maximum number of unanswered writes in a session. The replicated state keeps up to this many
/// replies per session.
pub const MAX_UNANSWERED_WRITES: u64 = 65_536;

/// The idle time, on the replicated clock, after which a session for forwarded writes expires.
pub const SESSION_TTL: Duration = Duration::from_secs(5 * 60);

/// The idle time after which a forwarder stops using its session and opens a new one. This is well
/// below `SESSION_TTL`, so that a session cannot expire while a write that was sent in it is still
/// being retried.
pub const SESSION_RENEWED_AFTER: Duration = Duration::from_secs(3 * 60);

/// The time without a log entry for a session after which its next write is always logged, even if
/// the write changes nothing.
///
/// Only a log entry resets a session's idle time, and a write that changes nothing normally gets no
/// entry. The forwarder, however, counts every write as a use of the session. The session can
/// therefore be closer to expiry than the forwarder assumes, and this constant limits the
/// difference.
pub const SESSION_REFRESHED_AFTER: Duration = Duration::from_secs(60);

/// The maximum size of a frame on a UDP link. It is large enough for an entire batch of requests
/// with their values, or for a batch of log entries.
pub const MAX_FRAME_BYTES: usize = 16 * 1024 * 1024;

/// The maximum total size of the values that one frame returns for a forwarded batch. The rest of
/// the frame is reserved for short replies, of which there is at most one per request.
pub const MAX_FORWARDED_REPLY_BYTES: usize = MAX_FRAME_BYTES - MAX_BATCH_REQUESTS * 4096 - 64;

/// The maximum size of a *long frame*, which is sent in pieces. It is large enough for the largest
/// transaction, even when other requests precede it.
pub const MAX_LONG_FRAME_BYTES: usize = MAX_TRANSACTION_BYTES + 2 * MAX_FRAME_BYTES;

/// The maximum total size of the long frames queued for one link.
pub const MAX_LONG_QUEUE_BYTES: usize = 2 * MAX_LONG_FRAME_BYTES;

/// The maximum number of bytes queued on one lane, which is one of the independent streams of a
/// link between two nodes. Further frames are rejected.
pub const MAX_LANE_QUEUE_BYTES: usize = 44 * 1024 * 1024;

/// The maximum number of addresses that a load balancer returns when a client asks which servers to
/// use (`get-servers`). The load balancer's job is to choose servers for the client, so it returns
/// only its first few choices instead of every server.
pub const MAX_DISCOVERY_LINES: usize = 5;

/// The interval at which a server reports to its load balancers.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for a probe. When a server that has not joined a cluster yet registers with a load
/// balancer, the load balancer *probes* it by connecting to its advertised address. `addsrv` waits
/// longer than this for the registration.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A load balancer takes a server out of its rotation after this time without a report.
pub const SERVER_SILENCE_TIMEOUT: Duration = Duration::from_millis(1000);

/// The time without a report from a load balancer after which the leader lists that load balancer
/// as silent.
///
/// The load balancer applies the same limit: if it has not reached a leader for this long, it stops
/// reporting a master to Sentinel clients. An election takes less time, so it triggers neither
/// rule.
pub const LB_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a shard that has just started holds its clients' requests if another shard does not
/// reply. That shard might know that a restored copy has taken this one's place.
pub const SHARD_START_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before a load balancer reports that it cannot reach the leader. During a failover,
/// followers may briefly name a leader that the load balancer has not heard from yet.
pub const LEADER_UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// A certificate counts as expiring soon if it expires within this time.
pub const CERT_EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 60 * 60);

const _: () = assert!(
    SESSION_REFRESHED_AFTER.as_secs()
        + SESSION_RENEWED_AFTER.as_secs()
        + 4 * MAX_REQUEST_DEADLINE.as_secs()
        < SESSION_TTL.as_secs()
);
const _: () = assert!(MAX_UNANSWERED_WRITES > 16 * MAX_BATCH_REQUESTS as u64);
const _: () = assert!(MAX_PARKED_BATCHES >= 6 * DEFAULT_MAX_CONNECTIONS);
const _: () = assert!(MAX_LINE_BYTES > MAX_KEY_BYTES + 128);
const _: () = assert!(MAX_FRAME_BYTES > DEFAULT_MAX_VALUE_BYTES + 2 * MAX_BATCH_BYTES);
const _: () = assert!(MAX_PAGE_BYTES < MAX_FORWARDED_REPLY_BYTES);
const _: () = assert!(MAX_LANE_QUEUE_BYTES >= 2 * MAX_FRAME_BYTES);
const _: () = assert!(MAX_PARKED_BYTES > MAX_PLAIN_TRANSACTION_BYTES + MAX_BATCH_BYTES);

/// The maximum number of pops in doubt that a cluster keeps. Beyond this, the leader drops the
/// oldest.
///
/// A blocking pop is *in doubt* if the client's node never reported whether the reply was
/// delivered. The cluster keeps the popped elements so that they are not lost. A node that dies
/// leaves at most one such pop for each busy worker that was connected to it.
pub const MAX_IN_DOUBT_POPS: usize = 100_000;

/// The maximum total size of the keys and elements of all pops in doubt.
pub const MAX_IN_DOUBT_BYTES: usize = 1024 * 1024 * 1024;
