//! Prints a collection for `get`: its type and size, then its elements. Only one page of them is in
//! memory at a time.
//!
//! ```text
//! scores (zset, 2 members)
//!   ada=1.5
//!   bob=2
//! ```
//!
//! In JSON, each page is a line with the members of a dump. Several are numbered by `part`.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::operation::ItemType;
use serde_json::Value as Json;

use super::console::Console;
use super::database::{Database, refusal};
use super::exit::Stop;
use super::text::{ItemLine, shown};
use crate::api::transaction::{Content, Found, Op, Output, Reply, TransactionError};
use crate::transfer::lines;

/// The size of a page. It arrives within one attempt, also over a slow network.
const PAGE_BYTES: &[u8] = b"262144";

/// A value or a member. Or a field, a member or an id, followed by what belongs to it.
type Element = Vec<Vec<u8>>;

/// A reply to `item.page`.
struct Page {
    elements: Vec<Element>,
    token: u64,
    next: Option<Vec<u8>>,
}

impl Page {
    fn of(key: &[u8], item_type: ItemType, output: Output) -> Result<Self, Stop> {
        let gone = || refusal(format!("`{}` was removed while it was read", shown(key)));
        let Output::Reply(Reply::Array(parts)) = output else { return Err(gone()) };
        let Ok([Reply::Bytes(name), Reply::Array(elements), _, Reply::Integer(token), _, next]) =
            <[_; 6]>::try_from(parts)
        else {
            return Err(TransactionError::misfit().into());
        };
        if name != item_type.name().as_bytes() {
            return Err(gone());
        }
        let (mut elements, mut next): (Vec<_>, _) =
            (elements.into_iter().map(values_of).collect(), bytes_of(next));
        if item_type == ItemType::Stream {
            // The consumer groups follow the entries.
            let is_entry = |element: &Element| element.first().is_some_and(|it| it == b"entry");
            next = next.filter(|_| elements.iter().all(is_entry));
            elements.retain(is_entry);
            elements.iter_mut().for_each(|element| drop(element.remove(0)));
        }
        Ok(Page { elements, token: token.cast_unsigned(), next })
    }
}

/// The parts of an element without its numbers, such as the deadline of a field.
fn values_of(element: Reply) -> Element {
    let Reply::Array(parts) = element else { return Vec::new() };
    parts.into_iter().filter_map(bytes_of).collect()
}

fn bytes_of(reply: Reply) -> Option<Vec<u8>> {
    if let Reply::Bytes(bytes) = reply { Some(bytes) } else { None }
}

/// The command that counts the elements of a type, and the words for one of them and for several.
fn names(item_type: ItemType) -> (&'static str, &'static str, &'static str) {
    match item_type {
        ItemType::String => ("strlen", "byte", "bytes"),
        ItemType::Hash => ("hlen", "field", "fields"),
        ItemType::List => ("llen", "element", "elements"),
        ItemType::Set => ("scard", "member", "members"),
        ItemType::SortedSet => ("zcard", "member", "members"),
        ItemType::Stream => ("xlen", "entry", "entries"),
    }
}

/// How `get` prints collections.
pub(super) struct Printer<'a, 'c> {
    pub(super) json: bool,
    pub(super) with_tokens: bool,
    pub(super) console: &'a mut Console<'c>,
}

impl Printer<'_, '_> {
    /// Prints the item that was found under `key`, and reads its elements unless it has them.
    pub(super) async fn collection(
        mut self,
        database: &Database,
        key: &[u8],
        found: &Found,
    ) -> Result<(), Stop> {
        match &found.content {
            Content::Hash(_) if self.json => {
                let token = self.with_tokens.then_some(found.token);
                Ok(ItemLine::of(key, found, token).write(self.console.stdout)?)
            }
            Content::Hash(fields) => {
                self.head(key, ItemType::Hash, found.token, fields.len() as i64)?;
                let out = &mut *self.console.stdout;
                Ok(fields
                    .iter()
                    .try_for_each(|(name, value)| print_element(&[name, value], out))?)
            }
            content => self.pages(database, key, content.item_type()).await,
        }
    }

    async fn pages(
        &mut self,
        database: &Database,
        key: &[u8],
        item_type: ItemType,
    ) -> Result<(), Stop> {
        let length = Op::command([names(item_type).0.as_bytes(), key]);
        let first = Op::command([b"item.page", key, PAGE_BYTES]);
        let mut results = database.run(database.begin().then([length, first])).await?.results;
        let mut page = Page::of(key, item_type, results.swap_remove(1))?;
        let (token, has_parts) = (page.token, page.next.is_some());
        if !self.json {
            self.head(key, item_type, token, results[0].number().unwrap_or_default())?;
        }
        for part in 1_u64.. {
            let out = &mut *self.console.stdout;
            if self.json {
                let (member, key) = lines::name(key);
                let mut members = vec![format!(r#""{member}":{key}"#)];
                members.extend(has_parts.then(|| format!(r#""part":{part}"#)));
                members.push(json_member(item_type, &page.elements));
                members.extend(self.with_tokens.then(|| format!(r#""cas":{}"#, page.token)));
                writeln!(out, "{{{}}}", members.join(","))?;
            } else {
                page.elements.iter().try_for_each(|element| print_element(element, out))?;
            }
            let Some(cursor) = &page.next else { break };
            let next = Op::command([b"item.page", key, PAGE_BYTES, cursor]);
            page = Page::of(key, item_type, database.one(next).await?)?;
        }
        if page.token != token {
            let what = "has changed while it was read, so elements may be missing or repeated";
            writeln!(self.console.stderr, "Warning: `{}` {what}", shown(key))?;
        }
        Ok(())
    }

    fn head(&mut self, key: &[u8], item_type: ItemType, token: u64, length: i64) -> io::Result<()> {
        let token = if self.with_tokens { format!(" {token}") } else { String::new() };
        let (_, one, several) = names(item_type);
        let (type_name, noun) = (item_type.name(), if length == 1 { one } else { several });
        writeln!(self.console.stdout, "{}{token} ({type_name}, {length} {noun})", shown(key))
    }
}

fn print_element(parts: &[impl AsRef<[u8]>], out: &mut dyn Write) -> io::Result<()> {
    let parts: Vec<_> = parts.iter().map(|part| shown(part.as_ref())).collect();
    // A value or an id stands alone. All other parts are pairs.
    let (single, pairs) = parts.split_at(parts.len() % 2);
    let words = single.iter().cloned().chain(pairs.chunks(2).map(|pair| pair.join("=")));
    writeln!(out, "  {}", words.collect::<Vec<_>>().join(" "))
}

/// The member that a dump has for these elements. If one text is not UTF-8, all are in base64,
/// except for scores and ids.
fn json_member(item_type: ItemType, elements: &[Element]) -> String {
    let is_base64 = elements.iter().flatten().any(|part| str::from_utf8(part).is_err());
    let plain = |bytes: &[u8]| Json::from(String::from_utf8_lossy(bytes));
    let text = |bytes: &[u8]| if is_base64 { STANDARD.encode(bytes).into() } else { plain(bytes) };
    let pairs = |parts: &[Vec<u8>]| {
        let pairs = parts.as_chunks().0.iter();
        let pairs = pairs.map(|[name, value]| format!("{}:{}", text(name), text(value)));
        pairs.collect::<Vec<_>>().join(",")
    };
    let all = elements.iter().map(|element| match (item_type, &element[..]) {
        (ItemType::SortedSet, [member, score]) => format!("{}:{}", text(member), plain(score)),
        (ItemType::Stream, [id, fields @ ..]) => {
            format!(r#"{{"id":{},"fields":{{{}}}}}"#, plain(id), pairs(fields))
        }
        (_, [value]) => text(value).to_string(),
        (_, field) => pairs(field),
    });
    let all = all.collect::<Vec<_>>().join(",");
    let value = match item_type {
        ItemType::Hash | ItemType::SortedSet => format!("{{{all}}}"),
        ItemType::Stream => format!(r#"{{"entries":[{all}]}}"#),
        ItemType::String | ItemType::List | ItemType::Set => format!("[{all}]"),
    };
    format!(r#""{}{}":{value}"#, item_type.name(), if is_base64 { "_base64" } else { "" })
}
