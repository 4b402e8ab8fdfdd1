//! Builds the requests and encodes the replies of the memcached commands that list keys. Keys are
//! listed in byte order, one page at a time.
//!
//! `ml <prefix> <flags>*` is an extension of the meta protocol. It lists the items whose keys start
//! with the prefix, or all items if the prefix is `*`. It accepts these flags:
//!
//! - `b`, `c`, `f`, `h`, `l`, `s` and `t` mean the same as for `mg`.
//! - `x` returns the expiry time as a Unix time.
//! - `N<count>` limits the number of items on the page.
//! - `C<cursor>` continues after an earlier page.
//! - `e` allows the page to end early, even with no items.
//!
//! The reply has a `KY <key> <flags>*` line for each item. A key with special bytes is sent in
//! base64, with the flag `b`. The last line is `EN`, or `EN C<cursor>` if there are more keys.
//!
//! memcached's own commands are also supported:
//!
//! - `lru_crawler metadump all` returns a line of `name=value` fields for each item.
//! - `lru_crawler mgdump all` returns an `mg <key>` line for each item.
//! - `stats cachedump 1 <count>` returns one page of `ITEM <key> [<bytes> b; <expiry> s]` lines.
//!
//! Each page is a consistent snapshot. The cursor is the key up to which all keys have been listed.
//! Any server can therefore serve the next page, and a key that exists throughout the listing
//! appears exactly once.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use model::request::{List, ListFormat};
use model::response::ItemWithUsage;

use super::meta;
use super::tokens::put_number;

/// The prefix of a page's last line when it carries a cursor.
pub(super) const CURSOR_LINE_PREFIX: &[u8] = b"EN C";

/// Builds the request for one page of a listing.
#[inline]
pub fn list(prefix: Bytes, after: Bytes, count: u32, form: ListFormat) -> List {
    let may_end_early = match &form {
        ListFormat::Keys(flags) => meta::has_flag(flags, b'e'),
        ListFormat::Metadump | ListFormat::Mgdump => true,
        ListFormat::Cachedump => false,
    };
    List { prefix, after, count, may_end_early, form }
}

/// Builds a request that lists all items.
pub(super) fn all(form: ListFormat) -> List {
    list(Bytes::new(), Bytes::new(), u32::MAX, form)
}

/// Returns an upper bound on the length of the line for an item with this key, in bytes.
pub(super) fn max_line_bytes(list: &List, key: &[u8]) -> usize {
    let encoded = key.len() * 4 / 3 + 8;
    match list.form {
        // The constant leaves space for the digits of all numeric fields.
        ListFormat::Keys(_) | ListFormat::Cachedump => 96 + encoded,
        ListFormat::Mgdump => 6 + encoded,
        ListFormat::Metadump => {
            128 + key.len() + 2 * key.iter().filter(|byte| !is_url_safe(**byte)).count()
        }
    }
}

/// Writes the line for an item. `now_ms` is the Unix time in milliseconds.
pub(super) fn write_item(list: &List, found: &ItemWithUsage<'_>, now_ms: u64, out: &mut BytesMut) {
    let item = &found.item;
    match &list.form {
        ListFormat::Keys(flags) => {
            out.put_slice(b"KY ");
            put_key(item.key, meta::has_flag(flags, b'b'), out);
            meta::put_item_flags(flags, found, out);
            if meta::has_flag(flags, b'x') {
                out.put_slice(b" x");
                put_expiry(found, out);
            }
            out.put_slice(b"\r\n");
        }
        ListFormat::Metadump => {
            out.put_slice(b"key=");
            put_escaped(item.key, out);
            out.put_slice(b" exp=");
            put_expiry(found, out);
            out.put_slice(b" la=");
            put_number(out, (now_ms / 1000).saturating_sub(found.idle_s));
            meta::put_debug_fields(found, out);
            out.put_slice(b"\n");
        }
        ListFormat::Mgdump => {
            out.put_slice(b"mg ");
            put_key(item.key, false, out);
            out.put_slice(b"\r\n");
        }
        ListFormat::Cachedump => {
            out.put_slice(b"ITEM ");
            put_key(item.key, false, out);
            out.put_slice(b" [");
            put_number(out, item.string().len());
            out.put_slice(b" b; ");
            put_number(out, item.deadline_ms / 1000);
            out.put_slice(b" s]\r\n");
        }
    }
}

/// Writes the last line of a page. `more` is the key after which the next page starts, if there is
/// one.
pub(super) fn write_end(list: &List, more: Option<&[u8]>, out: &mut BytesMut) {
    match (more, &list.form) {
        (_, ListFormat::Cachedump) | (None, ListFormat::Metadump) => out.put_slice(b"END\r\n"),
        (Some(last), _) => {
            out.put_slice(CURSOR_LINE_PREFIX);
            out.put_slice(STANDARD.encode(last).as_bytes());
            out.put_slice(b"\r\n");
        }
        (None, ListFormat::Keys(_) | ListFormat::Mgdump) => out.put_slice(b"EN\r\n"),
    }
}

/// If `page` is not the last page of a dump, removes its cursor line and returns the request for
/// the next page.
pub(super) fn next_page(list: &List, page: &mut BytesMut) -> Option<List> {
    let line = page.strip_suffix(b"\r\n")?;
    let start = memchr::memrchr(b'\n', line).map_or(0, |end| end + 1);
    let after = decode_cursor(line[start..].strip_prefix(CURSOR_LINE_PREFIX)?)?;
    page.truncate(start);
    Some(List { after, ..list.clone() })
}

/// Decodes the key in a cursor.
pub(super) fn decode_cursor(text: &[u8]) -> Option<Bytes> {
    STANDARD.decode(text).ok().map(Bytes::from)
}

/// Writes the item's expiry time in Unix seconds, or -1 if it never expires.
fn put_expiry(found: &ItemWithUsage<'_>, out: &mut BytesMut) {
    match found.item.deadline_ms {
        0 => out.put_slice(b"-1"),
        at => put_number(out, at / 1000),
    }
}

/// Writes a key as one word, in base64 if necessary.
fn put_key(key: &[u8], encode: bool, out: &mut BytesMut) {
    if encode || key.iter().any(|byte| matches!(byte, 0 | b' ' | b'\r' | b'\n')) {
        out.put_slice(STANDARD.encode(key).as_bytes());
        out.put_slice(b" b");
    } else {
        out.put_slice(key);
    }
}

fn is_url_safe(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Writes a key with URL percent-encoding.
fn put_escaped(key: &[u8], out: &mut BytesMut) {
    for &byte in key {
        if is_url_safe(byte) {
            out.put_u8(byte);
        } else {
            const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
            let digit = |half: u8| DIGITS[usize::from(half)];
            out.put_slice(&[b'%', digit(byte >> 4), digit(byte & 15)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::item::{ItemView, Marks};

    fn item(key: &[u8]) -> ItemWithUsage<'_> {
        let marks = Marks::default();
        let item = ItemView {
            key,
            flags: 7,
            cas: 9,
            deadline_ms: 50_000,
            marks,
            value: b"value",
            ..ItemView::default()
        };
        ItemWithUsage { item, was_read: true, idle_s: 3, ttl_s: Some(40) }
    }

    fn written(form: ListFormat, keys: &[&[u8]], more: bool) -> String {
        let list = all(form);
        let mut out = BytesMut::new();
        for key in keys {
            let before = out.len();
            write_item(&list, &item(key), 10_000, &mut out);
            assert!(out.len() - before <= max_line_bytes(&list, key));
        }
        write_end(&list, keys.last().copied().filter(|_| more), &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn items_are_written_in_each_form() {
        let keys: [&[u8]; 2] = [b"a/%c", b"\0\x01 "];
        let flags = |flags: &'static str| ListFormat::Keys(Bytes::from_static(flags.as_bytes()));
        for (form, expected) in [
            (flags(""), "KY a/%c\r\nKY AAEg b\r\nEN\r\n"),
            (flags(" s N5 t c"), "KY a/%c s5 t40 c9\r\nKY AAEg b s5 t40 c9\r\nEN\r\n"),
            (flags(" b f"), "KY YS8lYw== b f7\r\nKY AAEg b f7\r\nEN\r\n"),
            (flags(" x e s"), "KY a/%c s5 x50\r\nKY AAEg b s5 x50\r\nEN\r\n"),
            (ListFormat::Mgdump, "mg a/%c\r\nmg AAEg b\r\nEN\r\n"),
            (ListFormat::Cachedump, "ITEM a/%c [5 b; 50 s]\r\nITEM AAEg b [5 b; 50 s]\r\nEND\r\n"),
            (
                ListFormat::Metadump,
                "key=a%2F%25c exp=50 la=7 cas=9 fetch=yes cls=1 size=9\n\
                 key=%00%01%20 exp=50 la=7 cas=9 fetch=yes cls=1 size=8\nEND\r\n",
            ),
        ] {
            assert_eq!(written(form, &keys, false), expected);
        }
    }

    #[test]
    fn dump_continues_after_an_empty_page() {
        for after in [&b""[..], b"a"] {
            let list = List { after: after.into(), ..all(ListFormat::Metadump) };
            let mut page = BytesMut::new();
            write_end(&list, Some(after), &mut page);
            assert_eq!(next_page(&list, &mut page).as_ref(), Some(&list));
            assert!(page.is_empty());
        }
    }

    #[test]
    fn next_page_resumes_after_the_last_key() {
        for form in [ListFormat::Metadump, ListFormat::Mgdump] {
            let list = all(form.clone());
            for keys in [&[&b"a"[..], b"b\r\nEN"][..], &[b"EN"]] {
                let mut page = BytesMut::from(&written(form.clone(), keys, true)[..]);
                let next = next_page(&list, &mut page).unwrap();
                assert_eq!(next.after, keys[keys.len() - 1]);
                write_end(&list, None, &mut page);
                assert_eq!(page, written(form.clone(), keys, false).as_bytes());
                assert_eq!(next_page(&list, &mut page), None);
            }
        }
    }
}
