//! Reads a Redis item page by page, so that a huge item does not block the server.
//!
//! The item may change between two pages. Redis has no cas token that would reveal this, and
//! `WATCH` misses changes to consumer groups. An item that takes several requests is therefore read
//! repeatedly, until two complete passes give the same contents. Fields that expired in between are
//! ignored.

use base::os::time::unix_ms;
use client_core::error::Error;
use model::collections::types::{Paging, StreamId};
use model::item::ItemType;

use super::link::{Link, Reply, SourceError};
use super::replies::{self, MAX_PAGE_BYTES, elements, values};
use super::report::SkipReason;
use crate::transfer::assemble::{ItemBuilder, Purpose, STRING_PART_BYTES};
use crate::transfer::digest::{CLOCK_SKEW_MS, Digest};
use crate::transfer::element::DumpedElement;
use crate::transfer::listing::FingerprintSet;
use crate::transfer::record::Contents;
use crate::transfer::text::Text;

/// The number of elements per request in each successive pass. Later passes use larger pages,
/// because an item is less likely to change during fewer requests.
const PASS_PAGE_SIZES: [usize; 4] = [512, 512, 16 * 512, 128 * 512];

/// The maximum size of the reply to a request for a single element. `HSCAN` and `SSCAN` may return
/// several maximum-size elements even when asked for one.
const MAX_SINGLE_ELEMENT_PAGE_BYTES: usize = 16 * MAX_PAGE_BYTES;

/// The command that reports the expiry times of set members, which Redis has from 8.12 on.
pub(super) const MEMBER_EXPIRY_COMMAND: &str = "SPEXPIRETIME";

/// Returns the command that reads an entire item of this length, if the item is small enough. The
/// result is the command name and the arguments after the key. These requests are pipelined.
pub(super) fn single_page_command(
    item_type: ItemType,
    length: usize,
) -> Option<(&'static str, Vec<&'static [u8]>)> {
    match item_type.info().paging {
        Paging::Offsets if length <= STRING_PART_BYTES => Some(("GET", Vec::new())),
        _ if length > PASS_PAGE_SIZES[0] => None,
        Paging::Ranks(name, options) => Some((name, [&[&b"0"[..], b"-1"], options].concat())),
        Paging::Cursor { all, .. } => Some((all, Vec::new())),
        Paging::Offsets | Paging::Ids => None,
    }
}

/// The reason why a pass ended early.
pub(super) enum Stop {
    /// The item no longer exists.
    Gone,
    /// The item cannot be copied, and is reported with this reason.
    Skipped(SkipReason),
    /// A reply exceeded its size limit. Smaller pages may succeed.
    PageTooLarge,
    Failed(SourceError),
}

impl Stop {
    /// Classifies a reply that contains no value. The item may have been deleted or changed since
    /// it was listed.
    pub(super) fn of(reply: Reply, command: &str) -> Stop {
        match reply {
            Reply::TooLarge => Stop::PageTooLarge,
            Reply::Nil => Stop::Gone,
            Reply::Error(text) if text == "ERR no such key" => Stop::Gone,
            Reply::Error(text) if text.starts_with("WRONGTYPE") => {
                Stop::Skipped(SkipReason::Changed)
            }
            Reply::Error(text) if text.starts_with("NOGROUP") => {
                Stop::Skipped(SkipReason::KeepsChanging)
            }
            Reply::Error(text) if text.starts_with("ERR") && command == "XINFO STREAM" => {
                Stop::Skipped(SkipReason::OldRedis)
            }
            other => other.unexpected(command).into(),
        }
    }
}

impl From<SourceError> for Stop {
    fn from(error: SourceError) -> Self {
        Stop::Failed(error)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Failed(error.into())
    }
}

/// An item that is being read.
pub(super) struct PagedReader<'a> {
    pub(super) link: &'a mut Link,
    pub(super) key: &'a [u8],
    pub(super) item_type: ItemType,
    /// Whether the fields of this hash, or the members of this set, may have expiry times.
    pub(super) fields_expire: bool,
    /// The maximum size of a string or element that the cluster accepts.
    pub(super) limit: usize,
    /// The known difference between the Redis server's clock and this machine's.
    pub(super) skew_ms: u64,
    pub(super) purpose: Purpose,
}

/// One read of an item from its beginning to its end.
struct Pass<'p, 'a> {
    pages: &'p mut PagedReader<'a>,
    /// The number of elements to request per page.
    count: usize,
    requests: u64,
    gathered: ItemBuilder,
}

impl PagedReader<'_> {
    /// Receives an item that fits in a [single page](single_page_command). The caller has already
    /// sent the command `name`.
    pub(super) async fn receive(mut self, name: &str) -> Result<ItemBuilder, Stop> {
        let is_string = self.item_type == ItemType::String;
        let max_bytes = if is_string { self.limit.min(STRING_PART_BYTES) } else { MAX_PAGE_BYTES };
        let reply = self.link.receive(max_bytes).await?;
        let mut pass = Pass::new(&mut self, usize::MAX);
        match reply {
            Reply::Bytes(value) if is_string => pass.gathered.add(Contents::String(value))?,
            Reply::Array(parts) if !is_string => {
                pass.add(elements(pass.pages.item_type, values(parts, name)?))?;
            }
            other => return Err(Stop::of(other, name)),
        }
        Ok(pass.gathered)
    }

    /// Reads a consistent version of the item.
    pub(super) async fn read(mut self) -> Result<ItemBuilder, Stop> {
        let mut previous_digest = None;
        let mut max_count = usize::MAX;
        let mut passes = &PASS_PAGE_SIZES[..];
        while let [count, later @ ..] = passes {
            let count = max_count.min(*count);
            let mut pass = Pass::new(&mut self, count);
            match pass.run().await {
                // Repeat this pass with smaller pages, and keep later passes that small too.
                Err(Stop::PageTooLarge) if count > 1 => max_count = count.div_ceil(8),
                Err(stop) => return Err(stop),
                // The contents are consistent if they came in one reply or match the last pass.
                Ok(())
                    if pass.requests == 1
                        || previous_digest.as_ref().is_some_and(|it| pass.matches_previous(it)) =>
                {
                    return Ok(pass.gathered);
                }
                Ok(()) => (previous_digest, passes) = (Some(pass.gathered.digest), later),
            }
        }
        Err(Stop::Skipped(SkipReason::KeepsChanging))
    }
}

impl<'p, 'a> Pass<'p, 'a> {
    fn new(pages: &'p mut PagedReader<'a>, count: usize) -> Self {
        Pass {
            gathered: ItemBuilder::new(pages.item_type, pages.purpose),
            pages,
            count,
            requests: 0,
        }
    }

    fn matches_previous(&self, before: &Digest) -> bool {
        before.equals_at(&self.gathered.digest, unix_ms() + self.pages.skew_ms + CLOCK_SKEW_MS)
    }

    async fn run(&mut self) -> Result<(), Stop> {
        match self.pages.item_type.info().paging {
            Paging::Offsets => self.string().await,
            Paging::Ranks(name, options) => self.by_ranks(name, options).await,
            Paging::Cursor { scan, .. } => self.by_cursor(scan).await,
            Paging::Ids => self.stream().await,
        }
    }

    /// Sends the command `name` with the key and then `rest` as arguments.
    async fn request(&mut self, name: &str, rest: &[&[u8]]) -> Result<Vec<Reply>, Stop> {
        let mut args: Vec<_> = name.split(' ').map(str::as_bytes).collect();
        args.push(self.pages.key);
        args.extend(rest);
        self.requests += 1;
        let max_bytes =
            if self.count == 1 { MAX_SINGLE_ELEMENT_PAGE_BYTES } else { MAX_PAGE_BYTES };
        match self.pages.link.request(&args, max_bytes).await? {
            Reply::Array(parts) => Ok(parts),
            other => Err(Stop::of(other, name)),
        }
    }

    /// Adds a page of elements. Returns whether the page was full, in which case another may
    /// follow.
    fn add(&mut self, elements: Vec<DumpedElement>) -> Result<bool, Stop> {
        let limit = self.pages.limit;
        if elements.iter().flat_map(DumpedElement::texts).any(|text| text.len() > limit) {
            return Err(Stop::Skipped(SkipReason::TooLarge(limit)));
        }
        let is_full = elements.len() >= self.count;
        self.gathered.add(Contents::Collection(self.pages.item_type, elements))?;
        Ok(is_full)
    }

    async fn string(&mut self) -> Result<(), Stop> {
        let PagedReader { key, limit, .. } = *self.pages;
        for at in (0..).step_by(STRING_PART_BYTES) {
            let [first, last] = [at, at + STRING_PART_BYTES - 1].map(|at| at.to_string());
            let args = [b"GETRANGE", key, first.as_bytes(), last.as_bytes()];
            self.requests += 1;
            let bytes = match self.pages.link.request(&args, STRING_PART_BYTES).await? {
                Reply::Bytes(bytes) if at + bytes.len() > limit => {
                    Err(Stop::Skipped(SkipReason::TooLarge(limit)))
                }
                // The string was long when it was listed, so an empty reply means that the key is
                // gone.
                Reply::Bytes(bytes) if at + bytes.len() == 0 => Err(Stop::Gone),
                Reply::Bytes(bytes) => Ok(bytes),
                other => Err(Stop::of(other, "GETRANGE")),
            }?;
            let is_full = bytes.len() == STRING_PART_BYTES;
            self.gathered.add(Contents::String(bytes))?;
            if !is_full {
                break;
            }
        }
        Ok(())
    }

    async fn by_ranks(&mut self, name: &str, options: &[&[u8]]) -> Result<(), Stop> {
        for first in (0..).step_by(self.count) {
            let [first, last] = [first, first + self.count - 1].map(|rank| rank.to_string());
            let args = [&[first.as_bytes(), last.as_bytes()], options].concat();
            let page = values(self.request(name, &args).await?, name)?;
            if !self.add(elements(self.pages.item_type, page))? {
                break;
            }
        }
        Ok(())
    }

    async fn by_cursor(&mut self, name: &str) -> Result<(), Stop> {
        let mut cursor = b"0".to_vec();
        let count = self.count.to_string();
        let mut known = FingerprintSet::default();
        loop {
            let reply = self.request(name, &[&cursor, b"COUNT", count.as_bytes()]).await?;
            let (next, page) = replies::parse_scan_reply(Reply::Array(reply), name)?;
            let mut page = elements(self.pages.item_type, page);
            // A scan repeats elements while the table shrinks, which happens when fields expire.
            page.retain(|element| known.insert(element.texts()[0]));
            match self.pages.item_type {
                _ if page.is_empty() || !self.pages.fields_expire => {}
                ItemType::Hash => self.add_expiries(&mut page).await?,
                _ => self.reject_expiring_members(&page).await?,
            }
            self.add(page)?;
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Requests the expiry times of `elements` with the command `name`.
    async fn expiry_times(
        &mut self,
        name: &str,
        keyword: &[u8],
        elements: &[DumpedElement],
    ) -> Result<Vec<Reply>, Stop> {
        let count = elements.len().to_string();
        let mut args = vec![keyword, count.as_bytes()];
        args.extend(elements.iter().map(|element| &element.texts()[0][..]));
        self.request(name, &args).await
    }

    /// Skips the set if any of these members has a TTL, because it would never expire in the store.
    async fn reject_expiring_members(&mut self, members: &[DumpedElement]) -> Result<(), Stop> {
        let times = self.expiry_times(MEMBER_EXPIRY_COMMAND, b"MEMBERS", members).await?;
        match times.iter().any(|time| matches!(time, Reply::Integer(0..))) {
            true => Err(Stop::Skipped(SkipReason::MemberTtls)),
            false => Ok(()),
        }
    }

    /// Fills in the expiry times of these hash fields, and drops fields that no longer exist.
    async fn add_expiries(&mut self, fields: &mut Vec<DumpedElement>) -> Result<(), Stop> {
        let mut times = self.expiry_times("HPEXPIRETIME", b"FIELDS", fields).await?.into_iter();
        fields.retain_mut(|field| match (field, times.next()) {
            (DumpedElement::Field(.., expires_ms), Some(Reply::Integer(at_ms @ -1..))) => {
                *expires_ms = at_ms.try_into().ok();
                true
            }
            // The field has been removed since the page was read.
            _ => false,
        });
        Ok(())
    }

    /// Reads a stream. The first request returns all of a small stream. For a large one, it returns
    /// only the first entries and each group's first pending entries, and further requests fetch
    /// the rest.
    async fn stream(&mut self) -> Result<(), Stop> {
        let count = self.count.to_string();
        let info = self.request("XINFO STREAM", &[b"FULL", b"COUNT", count.as_bytes()]).await?;
        let stream = replies::stream(&info).ok_or_else(|| Reply::Nil.unexpected("XINFO"))?;
        let mut page = stream.entries;
        while let Some(from) = self.add_stream_page(page)? {
            let all = self.request("XRANGE", &[&from, b"+", b"COUNT", count.as_bytes()]).await?;
            page = replies::entries(&all).ok_or_else(|| Reply::Nil.unexpected("XRANGE"))?;
        }
        for replies::GroupInfo { name, with_consumers, pending: mut page } in stream.groups {
            self.add(with_consumers)?;
            while let Some(from) = self.add_stream_page(page)? {
                page = self.pending(&name, &from).await?;
            }
        }
        self.add(stream.metadata).map(drop)
    }

    async fn pending(&mut self, group: &Text, from: &[u8]) -> Result<Vec<DumpedElement>, Stop> {
        let count = self.count.to_string();
        let all = self.request("XPENDING", &[group, from, b"+", count.as_bytes()]).await?;
        let now_ms = unix_ms();
        let pending = replies::pending(group, &all, |idle_ms| now_ms.saturating_sub(idle_ms));
        Ok(pending.ok_or_else(|| Reply::Nil.unexpected("XPENDING"))?)
    }

    /// Adds a page of elements that have ids. Returns the id at which the next page starts, if
    /// there may be one.
    fn add_stream_page(&mut self, page: Vec<DumpedElement>) -> Result<Option<Vec<u8>>, Stop> {
        let after = |id: &str| Some(StreamId::parse(id)?.next()?.to_string().into_bytes());
        let next = match page.last() {
            Some(DumpedElement::Entry(entry)) => after(&entry.id),
            Some(DumpedElement::Pending(pending)) => after(&pending.id),
            _ => None,
        };
        let is_full = self.add(page)?;
        Ok(next.filter(|_| is_full))
    }
}
