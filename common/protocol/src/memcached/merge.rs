//! Combines the replies of several shards to the parts of one memcached request.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::request::{List, ListFormat};

use super::list::{CURSOR_LINE_PREFIX, decode_cursor, write_end};
use super::texts::END_LINE;

/// The items in a shard's reply to a text `get` or `gat`.
pub struct Values(Bytes);

impl Values {
    /// Wraps a reply, which lacks its last line if the shard has left some keys for later.
    ///
    /// # Errors
    /// Returns the reply if it is an error line.
    pub fn of(reply: Bytes) -> Result<Values, Bytes> {
        match reply.is_empty() || reply.starts_with(b"VALUE ") || reply == END_LINE {
            true => Ok(Values(reply)),
            false => Err(reply),
        }
    }

    /// Removes and returns the next item if it has this key. If not, the key was a miss.
    pub fn take(&mut self, key: &[u8]) -> Option<Bytes> {
        let line = &self.0[..memchr::memchr(b'\n', &self.0)? + 1];
        let fields = line.strip_prefix(b"VALUE ")?.strip_prefix(key)?.strip_prefix(b" ")?;
        let length = fields.trim_ascii_end().split(|byte| *byte == b' ').nth(1)?;
        let bytes = line.len() + str::from_utf8(length).ok()?.parse::<usize>().ok()? + 2;
        (bytes <= self.0.remaining()).then(|| self.0.split_to(bytes))
    }

    /// Returns the line that follows the last item.
    pub fn end_line() -> &'static [u8] {
        END_LINE
    }
}

/// Merges the shards' pages of `list` into one page.
///
/// A shard whose page has a cursor may have more keys after it, so the merged page ends at the
/// lowest cursor. If a shard has replied with an error, that is the result.
pub fn merge_pages(list: &List, pages: &[BytesMut]) -> BytesMut {
    let mut items = Vec::new();
    let mut cursor: Option<Vec<u8>> = None;
    for page in pages {
        let mut lines = page.split_inclusive(|byte| *byte == b'\n');
        let last = lines.next_back().unwrap_or_default().trim_ascii_end();
        match last.strip_prefix(CURSOR_LINE_PREFIX).and_then(decode_cursor) {
            Some(after) => cursor = cursor.into_iter().chain([after.to_vec()]).min(),
            None if matches!(last, b"EN" | b"END") => {}
            None => return page.clone(),
        }
        items.extend(lines.map(|line| (key_of(list, line).unwrap_or_default(), line)));
    }
    items.retain(|(key, _)| cursor.as_ref().is_none_or(|cursor| key <= cursor));
    items.sort_unstable();
    if items.len() > list.count as usize {
        items.truncate(list.count as usize);
        cursor = items.last().map(|(key, _)| key.clone());
    }
    let mut merged = BytesMut::new();
    items.iter().for_each(|(_, line)| merged.put_slice(line));
    write_end(list, cursor.as_deref(), &mut merged);
    merged
}

/// Returns the key in a line of a page.
fn key_of(list: &List, line: &[u8]) -> Option<Vec<u8>> {
    let mut fields = line.strip_suffix(b"\r\n").unwrap_or(line).split(|byte| *byte == b' ');
    if list.form == ListFormat::Metadump {
        return Some(
            percent_encoding::percent_decode(fields.next()?.strip_prefix(b"key=")?).collect(),
        );
    }
    let key = fields.nth(1)?;
    match fields.next() {
        Some(b"b") => STANDARD.decode(key).ok(),
        _ => Some(key.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memcached::list;

    fn merged(form: ListFormat, count: u32, pages: &[&str]) -> String {
        let pages = Vec::from_iter(pages.iter().map(|page| BytesMut::from(*page)));
        let page = merge_pages(&list(Bytes::new(), Bytes::new(), count, form), &pages);
        String::from_utf8(page.to_vec()).unwrap()
    }

    #[test]
    fn merged_page_ends_at_the_lowest_cursor_or_at_the_count() {
        let form = || ListFormat::Keys(Bytes::new());
        // "Yw==" is "c", and "YSBh" is "a a".
        let pages = ["KY b\r\nKY c\r\nEN CYw==\r\n", "KY YSBh b\r\nKY d\r\nEN\r\n"];
        assert_eq!(merged(form(), 9, &pages), "KY YSBh b\r\nKY b\r\nKY c\r\nEN CYw==\r\n");
        assert_eq!(merged(form(), 2, &pages), "KY YSBh b\r\nKY b\r\nEN CYg==\r\n");
        assert_eq!(merged(form(), 9, &["EN\r\n", "KY d\r\nEN\r\n"]), "KY d\r\nEN\r\n");
        assert_eq!(merged(form(), 9, &["EN\r\n", "SERVER_ERROR x\r\n"]), "SERVER_ERROR x\r\n");
    }

    #[test]
    fn merged_metadump_is_ordered_by_the_unescaped_keys() {
        let pages = ["key=a%7B exp=-1\nEND\r\n", "key=ab exp=-1\nEND\r\n"];
        let expected = "key=ab exp=-1\nkey=a%7B exp=-1\nEND\r\n";
        assert_eq!(merged(ListFormat::Metadump, u32::MAX, &pages), expected);
    }

    #[test]
    fn values_are_taken_by_key_whatever_their_contents() {
        let reply = "VALUE ab 0 5\r\nEND\r\n\r\nVALUE a 0 1 7\r\nx\r\nEND\r\n";
        let mut values = Values::of(reply.into()).ok().unwrap();
        assert_eq!(values.take(b"a"), None);
        assert_eq!(values.take(b"ab").unwrap(), "VALUE ab 0 5\r\nEND\r\n\r\n");
        assert_eq!(values.take(b"a").unwrap(), "VALUE a 0 1 7\r\nx\r\n");
        assert_eq!(values.take(b"a"), None);
    }
}
