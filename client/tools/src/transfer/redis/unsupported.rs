//! Finds data in a running Redis server that the store cannot represent, and that `TYPE` does not
//! reveal. A copy would otherwise drop them silently.

use super::info::Info;
use super::link::{Link, Reply, SourceError};
use super::replies::{MAX_PAGE_BYTES, parse_scan_reply};
use super::report::{Left, describe_key, escape_truncated};

/// Returns whether the server has a command, which must require arguments. Redis checks the number
/// of arguments before the permissions, and does not count the attempt as a call.
pub(super) async fn has_command(link: &mut Link, name: &str) -> Result<bool, SourceError> {
    let reply = link.request_line(name).await?;
    Ok(matches!(reply, Reply::Error(text) if text.contains("wrong number of arguments")))
}

/// Records the search indexes of Redis's and Valkey's search modules in `left`.
pub(super) async fn find_search_indexes(
    link: &mut Link,
    left: &mut Left,
) -> Result<(), SourceError> {
    let (names, is_denied) = match link.request_line("FT._LIST").await? {
        Reply::Array(names) => (names, false),
        Reply::Error(text) if text.starts_with("NOPERM") => (Vec::new(), true),
        Reply::TooLarge => (vec![Reply::TooLarge], false),
        _ => return Ok(()),
    };
    // Valkey lists only the indexes of the selected database, but counts those of all.
    let counted = match Info::fetch(link, &[b"modules", b"search"]).await {
        Err(SourceError::Refused(_)) => None,
        info => info?.number("search_number_of_indexes"),
    };
    let count = counted.unwrap_or(0).max(names.len() as u64);
    let what = match names.first() {
        Some(Reply::Bytes(name)) => {
            format!("{count} search indexes, such as `{}`", escape_truncated(name))
        }
        _ if count > 0 => format!("{count} search indexes"),
        _ if is_denied && counted.is_none() => {
            "any search indexes, which the user needs +ft._list to list".to_owned()
        }
        _ => return Ok(()),
    };
    left.record_unsupported(format!(
        "{what}: the store has no FT commands, and keeps only the keys"
    ));
    Ok(())
}

/// Records in `left` whether `BLESS` protects keys of the selected database `db` from eviction.
pub(super) async fn find_protected_keys(
    link: &mut Link,
    db: u8,
    left: &mut Left,
) -> Result<(), SourceError> {
    let mut cursor = b"0".to_vec();
    loop {
        let reply =
            link.request(&[b"BLESS", b"SCAN", &cursor, b"NO-EVICT"], MAX_PAGE_BYTES).await?;
        // A provider may have disabled the command, and then no key has the flag.
        if matches!(&reply, Reply::Error(text) if text.starts_with("ERR unknown")) {
            return Ok(());
        }
        let (next, keys) = parse_scan_reply(reply, "BLESS SCAN")?;
        if let Some(key) = keys.first() {
            left.record_unsupported(format!(
                "the NO-EVICT flag of keys such as {}: the store has no BLESS command",
                describe_key(db, key)
            ));
        }
        if next == b"0" || !keys.is_empty() {
            return Ok(());
        }
        cursor = next;
    }
}
