//! Methods for memcached's meta commands, with all of their options.
//!
//! ```no_run
//! # async fn example(cluster: store_client::Cluster) -> Result<(), store_client::Error> {
//! use store_client::{Delta, MetaCount, MetaGet};
//!
//! // A counter that starts at 1 and expires after an hour.
//! let count = MetaCount { initial: Some((1, 3600)), ..MetaCount::default() };
//! let visits = cluster.meta_count("visits", Delta::Incr(1), count).await?;
//!
//! // Only one of many clients recomputes the value before it expires.
//! let early = MetaGet { recache: Some(30), ..MetaGet::default() };
//! match cluster.meta_get("page", early).await? {
//!     Some(page) if !page.wins => println!("{} bytes, {visits:?}", page.value.len()),
//!     _ => println!("recompute the page"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! These methods accept arbitrary bytes as keys. Keys that the text protocol cannot carry are sent
//! in base64, which limits them to 186 bytes. Expiry times have the same format as in
//! [`Cluster::store`].

use std::io::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::operation::{Delta, StoreVerb};

use super::cluster::{Cluster, Outcome, unexpected_reply};
use crate::connection::protocol::{Status, TOKEN_BYTES, check_key};
use crate::connection::{Answer, Expect, Flags, Value};
use crate::error::Error;
use crate::routing::session::Call;

/// The options of [`Cluster::meta_get`].
#[derive(Clone, Copy, Default, Debug)]
pub struct MetaGet {
    /// Sets the item's expiry time.
    pub touch: Option<i64>,
    /// If the item does not exist, creates an empty item with this expiry time. This client then
    /// wins the right to compute the value (see `Item::wins`).
    pub vivify: Option<i64>,
    /// If the item expires in fewer than this many seconds, one client wins the right to recompute
    /// the value (see `Item::wins`).
    pub recache: Option<i64>,
}

/// An item's value together with its metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// The bytes stored under the key.
    pub value: Vec<u8>,
    /// The flags that were stored with the item. The store does not interpret them.
    pub flags: u32,
    /// The token to pass to a compare-and-swap.
    pub cas: u64,
    /// The time until the item expires, or `None` if it never expires.
    pub ttl: Option<Duration>,
    /// Whether the item has been read since it was stored, as far as the replying server knows.
    pub was_read: bool,
    /// The time since the item was last used.
    pub idle: Duration,
    /// Whether this client, and no other, has been chosen to recompute the value.
    pub wins: bool,
    /// Whether another client has already been chosen to recompute the value.
    pub is_claimed: bool,
    /// Whether the value was invalidated.
    pub is_stale: bool,
}

/// The options of [`Cluster::meta_set`].
#[derive(Clone, Copy, Default, Debug)]
pub struct MetaSet {
    /// The flags to store with the item. The store does not interpret them.
    pub flags: u32,
    /// The item's expiry time.
    pub exptime: i64,
    /// The cas token to give the item, instead of one assigned by the store.
    pub cas: Option<u64>,
    /// If a compare-and-swap has an outdated token, stores the value anyway and marks it as stale.
    pub invalidate: bool,
    /// If the item does not exist, `append` and `prepend` create it with this expiry time.
    pub vivify: Option<i64>,
}

/// The options of [`Cluster::meta_delete`].
#[derive(Clone, Copy, Default, Debug)]
pub struct MetaDelete {
    /// Deletes the item only if it has this cas token.
    pub compare: Option<u64>,
    /// Marks the item as stale instead of deleting it. The inner value sets a new expiry time, and
    /// `Some(None)` keeps the current one.
    pub invalidate: Option<Option<i64>>,
    /// Keeps the item but clears its value.
    pub empty: bool,
}

/// The options of [`Cluster::meta_count`].
#[derive(Clone, Copy, Default, Debug)]
pub struct MetaCount {
    /// Changes the item only if it has this cas token.
    pub compare: Option<u64>,
    /// The initial number and expiry time to store if the item does not exist.
    pub initial: Option<(u64, i64)>,
    /// Sets the item's expiry time.
    pub touch: Option<i64>,
}

/// A request line that is being built.
struct Line(Vec<u8>);

/// The length of the longest key whose base64 encoding fits in 250 bytes.
pub const ENCODED_KEY_BYTES: usize = 186;

/// Rejects a key that a meta command cannot carry, either verbatim or in base64. Such keys can
/// exist, because clients of the binary protocol can store them.
pub fn check_any_key(key: &[u8]) -> Result<(), Error> {
    match (1..=ENCODED_KEY_BYTES).contains(&key.len()) {
        true => Ok(()),
        false => check_key(key),
    }
}

impl Line {
    /// Starts a line with the command, the key and, for a command that has a data block, the
    /// block's size in `bytes`.
    fn new(command: &str, key: &[u8], bytes: Option<usize>) -> Result<Self, Error> {
        check_any_key(key)?;
        let mut line = Line(Vec::with_capacity(2 * key.len() + 64 + TOKEN_BYTES));
        let is_plain = check_key(key).is_ok();
        line.0.extend_from_slice(command.as_bytes());
        line.0.push(b' ');
        match is_plain {
            true => line.0.extend_from_slice(key),
            false => line.0.extend_from_slice(STANDARD.encode(key).as_bytes()),
        }
        if let Some(bytes) = bytes {
            line.flag("", Some(bytes));
        }
        if !is_plain {
            line.push_flags("b");
        }
        Ok(line)
    }

    /// Appends the flag `letter` with `value` as its argument. Does nothing if `value` is `None`.
    fn flag(&mut self, letter: &str, value: Option<impl std::fmt::Display>) {
        if let Some(value) = value {
            // Writing to memory cannot fail.
            let _ = write!(self.0, " {letter}{value}");
        }
    }

    /// Appends one or more space-separated flags verbatim.
    fn push_flags(&mut self, words: &str) {
        self.0.push(b' ');
        self.0.extend_from_slice(words.as_bytes());
    }

    /// Ends the line and appends `value` as the data block, if there is one.
    fn finish(mut self, value: Option<&[u8]>) -> Vec<u8> {
        self.0.extend_from_slice(b"\r\n");
        let mut bytes = self.0;
        if let Some(value) = value {
            bytes.extend_from_slice(value);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }
}

impl MetaGet {
    /// Builds the `mg` request for `key`, which may contain any bytes.
    #[doc(hidden)]
    pub fn call(self, key: &[u8], max_value_bytes: usize) -> Result<Call, Error> {
        let MetaGet { touch, vivify, recache } = self;
        let mut line = Line::new("mg", key, None)?;

        // Ask for the value, the client flags, the cas token, the TTL, whether the item has been
        // read, and the time since its last use.
        line.push_flags("v f c t h l");
        line.flag("T", touch);
        line.flag("N", vivify);
        line.flag("R", recache);
        let bytes = line.finish(None);
        let expect = Expect::Meta { max_value_bytes };

        // Each of these options may modify the item, which makes the request a write.
        Ok(match (touch, vivify, recache) {
            (None, None, None) => Call::read(bytes, expect),
            _ => Call::write(bytes, expect),
        })
    }
}

impl MetaSet {
    /// Builds the `ms` request for `key`, which may contain any bytes.
    #[doc(hidden)]
    pub fn call(self, verb: StoreVerb, key: &[u8], value: &[u8]) -> Result<Call, Error> {
        let mut line = Line::new("ms", key, Some(value.len()))?;

        // `c` asks for the new cas token. The `M` flag selects the mode, which defaults to set.
        line.push_flags("c");
        line.flag("F", Some(self.flags));
        line.flag("T", Some(self.exptime));
        match verb {
            StoreVerb::Set => {}
            StoreVerb::Add => line.push_flags("ME"),
            StoreVerb::Replace => line.push_flags("MR"),
            StoreVerb::Append(_) => line.push_flags("MA"),
            StoreVerb::Prepend(_) => line.push_flags("MP"),
            StoreVerb::Cas(token) => line.flag("C", Some(token)),
        }
        line.flag("E", self.cas);
        line.flag("N", self.vivify);
        if self.invalidate {
            line.push_flags("I");
        }
        Ok(write(line.finish(Some(value))))
    }
}

impl MetaDelete {
    /// Builds the `md` request for `key`, which may contain any bytes.
    #[doc(hidden)]
    pub fn call(self, key: &[u8]) -> Result<Call, Error> {
        let mut line = Line::new("md", key, None)?;
        line.flag("C", self.compare);
        if let Some(exptime) = self.invalidate {
            line.push_flags("I");
            line.flag("T", exptime);
        }
        if self.empty {
            line.push_flags("x");
        }
        Ok(write(line.finish(None)))
    }
}

/// Wraps a meta write whose reply has no value.
fn write(bytes: Vec<u8>) -> Call {
    Call::write(bytes, Expect::Meta { max_value_bytes: 0 })
}

/// Extracts the outcome and flags from the reply to a meta write. `Stored` means success.
pub fn outcome(answer: Answer) -> Result<(Outcome, Flags), Error> {
    let Answer::Meta(status, flags, _) = answer else { return Err(unexpected_reply(&answer)) };
    let outcome = match status {
        Status::Done => Outcome::Stored,
        Status::NotFound => Outcome::NotFound,
        Status::NotStored => Outcome::NotStored,
        Status::Exists => Outcome::Exists,
    };
    Ok((outcome, flags))
}

/// Extracts the item from a reply to `mg`.
pub fn item(answer: Answer) -> Result<Option<Item>, Error> {
    let Answer::Meta(status, flags, value) = answer else { return Err(unexpected_reply(&answer)) };
    match status {
        Status::Done => Ok(Some(Item {
            value,
            flags: flags.number(b'f') as u32,
            cas: flags.number(b'c'),
            ttl: ttl(&flags),
            was_read: flags.number(b'h') != 0,
            idle: Duration::from_secs(flags.number(b'l')),
            wins: flags.contains(b'W'),
            is_claimed: flags.contains(b'Z'),
            is_stale: flags.contains(b'X'),
        })),
        Status::NotFound => Ok(None),
        Status::NotStored | Status::Exists => {
            Err(unexpected_reply(&Answer::Meta(status, flags, value)))
        }
    }
}

/// Returns the time until the item expires, or `None` if it never expires.
fn ttl(flags: &Flags) -> Option<Duration> {
    // An item that never expires has the flag `t-1`, which does not parse as an unsigned number.
    flags.find(b't').map(Duration::from_secs)
}

impl Cluster {
    /// Reads an item with the `mg` command. Returns `None` if the item does not exist.
    pub async fn meta_get(
        &self,
        key: impl AsRef<[u8]>,
        how: MetaGet,
    ) -> Result<Option<Item>, Error> {
        item(self.run(how.call(key.as_ref(), self.options().max_value_bytes)?).await?)
    }

    /// Returns the time until an item expires: `None` if the item does not exist, or `Some(None)`
    /// if it never expires.
    ///
    /// Unlike [`meta_get`](Self::meta_get), this does not count as a use of the item and does not
    /// claim the right to recompute a stale item.
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Option<Duration>>, Error> {
        let request = Line::new("me", key.as_ref(), None)?.finish(None);
        let answer = self.run(Call::read(request, Expect::Meta { max_value_bytes: 0 })).await?;
        let seconds = match &answer {
            Answer::Meta(Status::NotFound, ..) => return Ok(None),
            Answer::Meta(Status::Done, flags, _) => flags.named("exp").map(str::parse::<i64>),
            _ => None,
        };
        match seconds {
            Some(Ok(-1)) => Ok(Some(None)),
            // Some versions of memcached report the remaining time as a negative number.
            Some(Ok(seconds)) => Ok(Some(Some(Duration::from_secs(seconds.unsigned_abs())))),
            _ => Err(unexpected_reply(&answer)),
        }
    }

    /// Returns the items stored under `keys` and sets their expiry time. Missing keys are omitted.
    pub async fn gat(&self, exptime: i64, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Value>, Error> {
        let how = MetaGet { touch: Some(exptime), ..MetaGet::default() };
        let limit = self.options().max_value_bytes;
        let calls = keys.iter().map(|key| how.call(key.as_ref(), limit));
        let answers = self.run_all(calls.collect::<Result<_, _>>()?).await?;
        let mut values = Vec::new();
        for (key, answer) in keys.iter().zip(answers) {
            if let Some(Item { flags, cas, value, .. }) = item(answer?)? {
                values.push(Value { key: key.as_ref().to_vec(), flags, cas: Some(cas), value });
            }
        }
        Ok(values)
    }

    /// Stores an item with the `ms` command. Returns the outcome and the item's new cas token.
    ///
    /// The token is `None` if the item was stored by an earlier attempt whose reply was lost,
    /// because the item may have changed since then.
    pub async fn meta_set(
        &self,
        verb: StoreVerb,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        how: MetaSet,
    ) -> Result<(Outcome, Option<u64>), Error> {
        self.check_size(value.as_ref())?;
        let call = how.call(verb, key.as_ref(), value.as_ref())?;
        let answer = self.run(call).await;
        let answer = answer.map_err(|error| error.of_value(value.as_ref().len()))?;
        let (outcome, flags) = outcome(answer)?;
        Ok((outcome, flags.find(b'c').filter(|token| *token != 0)))
    }

    /// Deletes an item with the `md` command. Returns [`Outcome::Stored`] on success.
    pub async fn meta_delete(
        &self,
        key: impl AsRef<[u8]>,
        how: MetaDelete,
    ) -> Result<Outcome, Error> {
        outcome(self.run(how.call(key.as_ref())?).await?).map(|(outcome, _)| outcome)
    }

    /// Increments or decrements a number with the `ma` command and returns the new value. Returns
    /// `None` if the item does not exist or its token does not match `how.compare`.
    pub async fn meta_count(
        &self,
        key: impl AsRef<[u8]>,
        delta: Delta,
        how: MetaCount,
    ) -> Result<Option<u64>, Error> {
        let mut line = Line::new("ma", key.as_ref(), None)?;
        line.push_flags("v");
        match delta {
            Delta::Incr(by) => line.flag("D", Some(by)),
            Delta::Decr(by) => {
                line.push_flags("MD");
                line.flag("D", Some(by));
            }
        }
        line.flag("C", how.compare);
        line.flag("T", how.touch);
        if let Some((number, exptime)) = how.initial {
            line.flag("J", Some(number));
            line.flag("N", Some(exptime));
        }
        let expect = Expect::Meta { max_value_bytes: 64 };
        match self.run(Call::write(line.finish(None), expect)).await? {
            Answer::Meta(Status::Done, flags, value) => {
                // memcached may pad a number with spaces when it becomes shorter.
                match crate::connection::protocol::parse_number(value.trim_ascii_end()) {
                    Some(number) => Ok(Some(number)),
                    None => Err(unexpected_reply(&Answer::Meta(Status::Done, flags, value))),
                }
            }
            Answer::Meta(..) => Ok(None),
            other => Err(unexpected_reply(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use fake_server::{Fake, clock, reply};

    use super::*;
    use crate::routing::router::Options;

    /// Returns a server that sends `answers` in order, and a client for it.
    fn scripted(answers: &'static [&'static str]) -> (Fake, Cluster) {
        let mut answers = answers.iter();
        let server = Fake::start(move |_, _| reply(answers.next().unwrap()));
        let cluster = Cluster::with_servers(vec![server.address], Options::default());
        (server, cluster)
    }

    /// The server would reject the request line and might then parse the value as commands.
    #[test]
    fn request_line_rejects_unencodable_keys() {
        let line = |key: &[u8]| Line::new("ms", key, Some(9)).map(|line| line.finish(None));
        assert_eq!(line(b"a\xff").unwrap(), b"ms a\xff 9\r\n");
        assert_eq!(line(b"a b").unwrap(), b"ms YSBi 9 b\r\n");
        assert!(line(&[b' '; 186]).is_ok_and(|line| line.len() == 3 + 248 + 2 + 2 + 2));
        for key in [&b""[..], &[b' '; 187], &[b'k'; 251]] {
            assert!(matches!(line(key), Err(Error::InvalidKey { .. })), "{key:?}");
        }
        assert!(line(&[b'k'; 250]).is_ok());
    }

    #[tokio::test]
    async fn meta_get_returns_item_with_metadata() {
        clock::start();
        let (server, cluster) = scripted(&[
            "VA 3 f7 c9 t60 h1 l2 W\r\na\r\n\r\n",
            "VA 0 f0 c1 t-1 h0 l0 X Z\r\n\r\n",
            "EN\r\n",
        ]);
        let item = cluster.meta_get("a", MetaGet::default()).await.unwrap().unwrap();
        assert_eq!((item.value.as_slice(), item.flags, item.cas), (&b"a\r\n"[..], 7, 9));
        assert_eq!((item.ttl, item.idle.as_secs()), (Some(Duration::from_secs(60)), 2));
        assert!(item.was_read && item.wins && !item.is_stale && !item.is_claimed);
        let early = MetaGet { recache: Some(30), vivify: Some(60), touch: None };
        let item = cluster.meta_get(b"\x00\xff", early).await.unwrap().unwrap();
        assert!(item.ttl.is_none() && item.is_stale && item.is_claimed && !item.was_read);
        assert_eq!(cluster.meta_get("none", MetaGet::default()).await, Ok(None));
        let lines = ["mg a v f c t h l", "mg AP8= b v f c t h l N60 R30", "mg none v f c t h l"];
        assert_eq!(server.log(), lines);
    }

    #[tokio::test]
    async fn meta_set_reports_value_too_large_for_server() {
        clock::start();
        let (_server, cluster) = scripted(&["SERVER_ERROR object too large for cache\r\n"]);
        let stored = cluster.meta_set(StoreVerb::Set, "a", "12", MetaSet::default()).await;
        assert_eq!(stored, Err(Error::TooLarge { bytes: 2, limit: None }));
    }

    #[tokio::test]
    async fn meta_writes_encode_their_options() {
        clock::start();
        let (server, cluster) =
            scripted(&["HD c12\r\n", "EX\r\n", "HD\r\n", "NF\r\n", "VA 2\r\n41\r\n", "NF\r\n"]);
        let how = MetaSet { flags: 7, exptime: 60, vivify: Some(5), ..MetaSet::default() };
        let stored = cluster.meta_set(StoreVerb::APPEND, "a", "xy", how).await;
        assert_eq!(stored, Ok((Outcome::Stored, Some(12))));
        let how = MetaSet { cas: Some(3), invalidate: true, ..MetaSet::default() };
        let stored = cluster.meta_set(StoreVerb::Cas(2), "a", "", how).await;
        assert_eq!(stored, Ok((Outcome::Exists, None)));
        let how = MetaDelete { compare: Some(12), invalidate: Some(Some(30)), empty: true };
        assert_eq!(cluster.meta_delete("a", how).await, Ok(Outcome::Stored));
        let how = MetaDelete::default();
        assert_eq!(cluster.meta_delete("a", how).await, Ok(Outcome::NotFound));
        let how = MetaCount { initial: Some((1, 60)), touch: Some(9), compare: None };
        assert_eq!(cluster.meta_count("n", Delta::Decr(1), how).await, Ok(Some(41)));
        let how = MetaCount { compare: Some(4), ..MetaCount::default() };
        assert_eq!(cluster.meta_count("n", Delta::Incr(2), how).await, Ok(None));
        let lines = [
            "ms a 2 c F7 T60 MA N5",
            "ms a 0 c F0 T0 C2 E3 I",
            "md a C12 I T30 x",
            "md a",
            "ma n v MD D1 T9 J1 N60",
            "ma n v D2 C4",
        ];
        assert_eq!(server.log(), lines);
    }
}
