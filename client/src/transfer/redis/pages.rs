//! Reads a collection of a Redis page by page, so that a huge one does not stop it.
//!
//! Redis has no token that tells of a change, and `WATCH` misses those of consumer groups. So a
//! collection that takes several requests is read until two passes find the same.

use common::os::time::unix_ms;
use model::collections::types::StreamId;
use model::operation::ItemType;

use super::left::Reason;
use super::link::{Link, Reply, SourceError};
use super::replies::{self, MAX_PAGE_BYTES, elements, values};
use crate::error::Error;
use crate::transfer::element::Element;
use crate::transfer::text::Text;
use crate::transfer::whole::Gathered;

/// The elements that one request asks for at first.
pub(super) const PAGE_ELEMENTS: usize = 512;

/// The same in each pass. A collection that fits into one page cannot be torn.
const PASSES: [usize; 4] = [PAGE_ELEMENTS, PAGE_ELEMENTS, 16 * PAGE_ELEMENTS, 128 * PAGE_ELEMENTS];

/// Why a pass ends early.
pub(super) enum Stop {
    Gone,
    Left(Reason),
    PageTooLarge,
    Failed(SourceError),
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

/// A collection that is being read.
pub(super) struct Pages<'a> {
    pub(super) link: &'a mut Link,
    pub(super) key: &'a [u8],
    pub(super) item_type: ItemType,
    /// Whether fields of hashes may expire.
    pub(super) fields_expire: bool,
    /// The size of the largest element that the cluster takes.
    pub(super) limit: usize,
}

struct Pass<'p, 'a> {
    pages: &'p mut Pages<'a>,
    count: usize,
    requests: u64,
    gathered: Gathered,
}

impl Pages<'_> {
    /// The collection as it was at one moment.
    pub(super) async fn read(mut self) -> Result<Gathered, Stop> {
        let (mut before, mut most, mut passes) = (None, usize::MAX, &PASSES[..]);
        while let [count, later @ ..] = passes {
            let (count, gathered) = (most.min(*count), Gathered::new(self.item_type));
            let mut pass = Pass { pages: &mut self, count, requests: 0, gathered };
            match pass.run().await {
                Err(Stop::PageTooLarge) if count > 1 => most = count.div_ceil(8),
                Err(stop) => return Err(stop),
                Ok(()) if pass.requests == 1 || before == Some(pass.gathered.digest) => {
                    return Ok(pass.gathered);
                }
                Ok(()) => (before, passes) = (Some(pass.gathered.digest), later),
            }
        }
        Err(Stop::Left(Reason::KeepsChanging))
    }
}

impl Pass<'_, '_> {
    async fn run(&mut self) -> Result<(), Stop> {
        match self.pages.item_type {
            ItemType::List => self.by_ranks("LRANGE", &[]).await,
            ItemType::SortedSet => self.by_ranks("ZRANGE", &[b"WITHSCORES"]).await,
            ItemType::Set => self.by_cursor("SSCAN").await,
            ItemType::Stream => self.stream().await,
            ItemType::Hash | ItemType::String => self.by_cursor("HSCAN").await,
        }
    }

    /// Sends a command, in which the key follows `name`.
    async fn ask(&mut self, name: &str, rest: &[&[u8]]) -> Result<Vec<Reply>, Stop> {
        let mut words: Vec<_> = name.split(' ').map(str::as_bytes).collect();
        words.push(self.pages.key);
        words.extend(rest);
        self.requests += 1;
        match self.pages.link.ask(&words, MAX_PAGE_BYTES).await? {
            Reply::Array(parts) => Ok(parts),
            Reply::TooLarge => Err(Stop::PageTooLarge),
            Reply::Nil => Err(Stop::Gone),
            Reply::Error(text) if text == "ERR no such key" => Err(Stop::Gone),
            Reply::Error(text) if text.starts_with("WRONGTYPE") => Err(Stop::Left(Reason::Changed)),
            Reply::Error(text) if text.starts_with("NOGROUP") => {
                Err(Stop::Left(Reason::KeepsChanging))
            }
            Reply::Error(text) if text.starts_with("ERR") && name == "XINFO STREAM" => {
                Err(Stop::Left(Reason::OldRedis))
            }
            other => Err(other.unexpected(name).into()),
        }
    }

    /// Returns whether the elements are a full page, after which there may be another.
    fn add(&mut self, elements: Vec<Element>) -> Result<bool, Stop> {
        let limit = self.pages.limit;
        if !replies::fit(&elements, limit) {
            return Err(Stop::Left(Reason::TooLarge(limit)));
        }
        let is_full = elements.len() >= self.count;
        self.gathered.extend(elements)?;
        Ok(is_full)
    }

    async fn by_ranks(&mut self, name: &str, options: &[&[u8]]) -> Result<(), Stop> {
        for first in (0..).step_by(self.count) {
            let [first, last] = [first, first + self.count - 1].map(|rank| rank.to_string());
            let words = [&[first.as_bytes(), last.as_bytes()], options].concat();
            let page = values(self.ask(name, &words).await?, name)?;
            if !self.add(elements(self.pages.item_type, page))? {
                break;
            }
        }
        Ok(())
    }

    async fn by_cursor(&mut self, name: &str) -> Result<(), Stop> {
        let (mut cursor, count) = (b"0".to_vec(), self.count.to_string());
        loop {
            let reply = self.ask(name, &[&cursor, b"COUNT", count.as_bytes()]).await?;
            let (next, page) = replies::page(Reply::Array(reply), name)?;
            let mut page = elements(self.pages.item_type, page);
            if self.pages.item_type == ItemType::Hash && self.pages.fields_expire {
                self.add_expiries(&mut page).await?;
            }
            self.add(page)?;
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    async fn add_expiries(&mut self, fields: &mut Vec<Element>) -> Result<(), Stop> {
        if fields.is_empty() {
            return Ok(());
        }
        let count = fields.len().to_string();
        let mut words: Vec<&[u8]> = vec![b"FIELDS", count.as_bytes()];
        words.extend(fields.iter().map(|field| &field.texts()[0][..]));
        let mut times = self.ask("HPEXPIRETIME", &words).await?.into_iter();
        fields.retain_mut(|field| match (field, times.next()) {
            (Element::Field(.., expires_ms), Some(Reply::Integer(at_ms @ -1..))) => {
                *expires_ms = at_ms.try_into().ok();
                true
            }
            // It is gone since the page was read.
            _ => false,
        });
        Ok(())
    }

    /// One request has all of a small stream, and the beginning of each list of a large one.
    async fn stream(&mut self) -> Result<(), Stop> {
        let count = self.count.to_string();
        let info = self.ask("XINFO STREAM", &[b"FULL", b"COUNT", count.as_bytes()]).await?;
        let stream = replies::stream(&info).ok_or_else(|| Reply::Nil.unexpected("XINFO"))?;
        let mut page = stream.entries;
        while let Some(from) = self.add_until(page)? {
            let all = self.ask("XRANGE", &[&from, b"+", b"COUNT", count.as_bytes()]).await?;
            page = replies::entries(&all).ok_or_else(|| Reply::Nil.unexpected("XRANGE"))?;
        }
        for replies::GroupInfo { name, with_consumers, pending: mut page } in stream.groups {
            self.add(with_consumers)?;
            while let Some(from) = self.add_until(page)? {
                page = self.pending(&name, &from).await?;
            }
        }
        self.add(vec![stream.past]).map(drop)
    }

    async fn pending(&mut self, group: &Text, from: &[u8]) -> Result<Vec<Element>, Stop> {
        let count = self.count.to_string();
        let all = self.ask("XPENDING", &[group, from, b"+", count.as_bytes()]).await?;
        let now_ms = unix_ms();
        let pending = replies::pending(group, &all, |idle_ms| now_ms.saturating_sub(idle_ms));
        Ok(pending.ok_or_else(|| Reply::Nil.unexpected("XPENDING"))?)
    }

    /// Adds a page of elements with ids. Returns the id at which the next page begins, if any.
    fn add_until(&mut self, page: Vec<Element>) -> Result<Option<Vec<u8>>, Stop> {
        let after = |id: &str| {
            let (ms, sequence) = id.split_once('-')?;
            let next =
                StreamId { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? }.next()?;
            Some(next.to_string().into_bytes())
        };
        let next = match page.last() {
            Some(Element::Entry(entry)) => after(&entry.id),
            Some(Element::Pending(pending)) => after(&pending.id),
            _ => None,
        };
        let is_full = self.add(page)?;
        Ok(next.filter(|_| is_full))
    }
}
