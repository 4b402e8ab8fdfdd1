//! Prints a collection for `get`: first its type and size, then its elements. Only one page of
//! elements is held in memory at a time.
//!
//! ```text
//! scores (zset, 2 members)
//!   ada=1.5
//!   bob=2
//! ```
//!
//! In JSON, each page is one line in the dump format. If there are several pages, they are numbered
//! by `part`.

use std::io::{self, Write};

use client_core::api::transaction::{Content, Found, Op};
use model::item::ItemType;

use super::console::Console;
use super::database::Database;
use super::exit::{Stop, refusal};
use super::text::{ItemLine, display_bytes};
use crate::transfer::lines::Line;
use crate::transfer::{Contents, DumpedElement, PART_BYTES, Page};

/// Prints collections for `get`.
pub(super) struct Printer<'a, 'c> {
    pub(super) json: bool,
    pub(super) with_tokens: bool,
    pub(super) console: &'a mut Console<'c>,
}

impl Printer<'_, '_> {
    /// Prints the item found under `key`, fetching its elements if `found` does not include them.
    pub(super) async fn print_collection(
        mut self,
        database: &Database,
        key: &[u8],
        found: &Found,
    ) -> Result<(), Stop> {
        match &found.content {
            Content::Hash(_) if self.json => {
                let token = self.with_tokens.then_some(found.token);
                Ok(ItemLine::from_item(key, found, token).write(self.console.stdout)?)
            }
            Content::Hash(fields) => {
                self.print_header(key, ItemType::Hash, found.token, fields.len() as i64)?;
                let out = &mut *self.console.stdout;
                Ok(fields
                    .iter()
                    .try_for_each(|(name, value)| print_element(&[name, value], out))?)
            }
            content => self.print_pages(database, key, content.item_type()).await,
        }
    }

    /// Fetches and prints a collection page by page, and warns if it changed in the meantime.
    async fn print_pages(
        &mut self,
        database: &Database,
        key: &[u8],
        item_type: ItemType,
    ) -> Result<(), Stop> {
        // Read the length and the first page in one transaction, so that they agree.
        let length = Op::command([item_type.info().length_command.as_bytes(), key]);
        let first = Page::request(key, PART_BYTES, None);
        let mut results = database.run(database.begin().then([length, first])).await?.results;
        let mut output = results.swap_remove(1);
        let mut first_token = None;
        let mut has_changed = false;
        for part in 1_u64.. {
            let page =
                Page::of(database.number(), key, output)?.filter(|it| it.item_type == item_type);
            let Some(Page {
                contents: Some(Contents::Collection(_, mut elements)),
                token,
                mut next,
                ..
            }) = page
            else {
                return Err(refusal(format!(
                    "`{}` was removed while it was read",
                    display_bytes(key)
                )));
            };

            // Each page carries the item's cas token, which changes if the collection is modified.
            has_changed = *first_token.get_or_insert(token) != token;
            // A stream's consumer groups and counters follow its entries and are not printed.
            if let Some(end) = elements.iter().position(|it| {
                item_type == ItemType::Stream && !matches!(it, DumpedElement::Entry(_))
            }) {
                elements.truncate(end);
                next = None;
            }
            if self.json {
                let page = Contents::Collection(item_type, elements);
                let part = (part > 1 || next.is_some()).then_some(part);
                let line = Line::of_page(key, &page, part, self.with_tokens.then_some(token));
                line.write(&mut *self.console.stdout)?;
            } else {
                if part == 1 {
                    self.print_header(
                        key,
                        item_type,
                        token,
                        results[0].number().unwrap_or_default(),
                    )?;
                }
                elements
                    .iter()
                    .try_for_each(|it| print_element(&element_parts(it), self.console.stdout))?;
            }
            let Some(cursor) = next else { break };
            output = database.run_one(Page::request(key, PART_BYTES, Some(&cursor))).await?;
        }
        if has_changed {
            let what = "has changed while it was read, so elements may be missing or repeated";
            writeln!(self.console.stderr, "Warning: `{}` {what}", display_bytes(key))?;
        }
        Ok(())
    }

    /// Prints the first line: the key, its token if requested, its type and its length.
    fn print_header(
        &mut self,
        key: &[u8],
        item_type: ItemType,
        token: u64,
        length: i64,
    ) -> io::Result<()> {
        let token = if self.with_tokens { format!(" {token}") } else { String::new() };
        let [one, several] = item_type.info().nouns;
        let type_name = item_type.name();
        let noun = if length == 1 { one } else { several };
        writeln!(
            self.console.stdout,
            "{}{token} ({type_name}, {length} {noun})",
            display_bytes(key)
        )
    }
}

fn print_element(parts: &[impl AsRef<[u8]>], out: &mut dyn Write) -> io::Result<()> {
    let parts: Vec<_> = parts.iter().map(|part| display_bytes(part.as_ref())).collect();
    // With an odd number of parts, the first is a standalone value or id. The remaining parts form
    // pairs.
    let (single, pairs) = parts.split_at(parts.len() % 2);
    let words = single.iter().cloned().chain(pairs.chunks(2).map(|pair| pair.join("=")));
    writeln!(out, "  {}", words.collect::<Vec<_>>().join(" "))
}

/// Returns the parts of an element: either a single value or member, or a field, member or id
/// followed by its data.
fn element_parts(element: &DumpedElement) -> Vec<&[u8]> {
    let mut words = Vec::from_iter(element.texts().into_iter().map(|text| &text[..]));
    match element {
        DumpedElement::Scored(_, score) => words.push(score.as_bytes()),
        DumpedElement::Entry(entry) => words.insert(0, entry.id.as_bytes()),
        _ => {}
    }
    words
}
