//! The key browser's API for items that memcached's commands cannot see: collections, other
//! databases and long keys. Requests and responses are JSON, with keys and values in base64.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use base::telemetry::audit;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use model::item::{ItemType, is_plain_key};
use model::limits::{MAX_ITEM_BYTES, MAX_PATTERN_BYTES};
use model::transaction::{Builder, Condition, Predicate, Reply};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiResult;
use super::calls::{ApiError, call, invalid, refused, run, run_each, unexpected};
use super::collections::{self, CollectionView};
use crate::node::Node;

/// The maximum size of a request body, which holds a value and a key in base64.
pub(super) const MAX_REQUEST_BYTES: usize = 96 * 1024;

/// A page of keys ends after `PAGE_KEYS` keys or `PAGE_SCANS` calls of `SCAN`, whichever comes
/// first.
const PAGE_KEYS: usize = 100;
const PAGE_SCANS: usize = 50;

/// The body of a request to `/api/keys`, `/api/item` or `/api/change`.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct ItemQuery {
    db: u8,
    /// The key in base64 or, for a listing, the prefix.
    key: String,
    /// For a listing: a glob pattern that keys must match, instead of a prefix.
    pattern: Option<String>,
    /// The position at which to continue a listing or a collection.
    cursor: Option<String>,
    /// The approximate number of collection elements to return.
    count: Option<usize>,
    /// The CAS token that the item must have. If absent, the item must not exist.
    cas: Option<String>,
    /// Whether to change the item in whatever state it is, and ignore `cas`.
    force: bool,
    /// The new value. If absent, the item is deleted.
    value: Option<String>,
    /// The time to live of a new item.
    ttl_ms: Option<u64>,
}

impl ItemQuery {
    /// Parses a request body, and returns the query and its decoded key.
    fn parse(body: &[u8]) -> Result<(ItemQuery, Vec<u8>), ApiError> {
        let query: ItemQuery = serde_json::from_slice(body).map_err(invalid)?;
        let key = STANDARD.decode(&query.key).map_err(invalid)?;
        Ok((query, key))
    }
}

/// Decodes a base64 pattern, and checks its length.
pub(super) fn decode_pattern(text: &str) -> Result<Vec<u8>, ApiError> {
    let pattern = STANDARD.decode(text).map_err(invalid)?;
    let too_long = || invalid(format!("a pattern has at most {MAX_PATTERN_BYTES} bytes"));
    (pattern.len() <= MAX_PATTERN_BYTES).then_some(pattern).ok_or_else(too_long)
}

/// Handles `/api/keys`, which returns a page of keys in no particular order. With a pattern, it
/// returns all matching keys. With a prefix, it omits the keys that the memcached-style listing
/// command `ml` returns, because the browser gets those from `/api/read`. The last page has no
/// cursor.
pub(super) async fn keys(State(node): State<Arc<Node>>, body: Bytes) -> ApiResult {
    let (ItemQuery { db, pattern, cursor, .. }, prefix) = ItemQuery::parse(&body)?;
    let with_plain = pattern.is_some();
    let pattern = match pattern {
        Some(pattern) => decode_pattern(&pattern)?,
        None => prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect(),
    };
    let mut cursor = Bytes::from(cursor.unwrap_or("0".to_owned()));
    let mut rows = Vec::new();
    for _ in 0..PAGE_SCANS {
        let page =
            call(&node, db, &[b"scan", &cursor, b"match", &pattern, b"count", b"1000"]).await?;
        let Reply::Array(page) = page else { return Err(unexpected()) };
        let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { return Err(unexpected()) };
        rows.extend(describe(&node, db, keys, with_plain).await?);
        cursor = next.clone();
        if cursor == "0" || rows.len() >= PAGE_KEYS {
            break;
        }
    }
    let cursor = (cursor != "0").then(|| String::from_utf8_lossy(&cursor));
    Ok(json!({ "keys": rows, "cursor": cursor }).to_string())
}

/// Returns a row with the type, size and TTL of each key. Omits items that no longer exist and,
/// unless `with_plain` is true, those that memcached's commands can see.
async fn describe(
    node: &Node,
    db: u8,
    keys: &[Reply],
    with_plain: bool,
) -> Result<Vec<Value>, ApiError> {
    let keys = Vec::from_iter(keys.iter().filter_map(|key| match key {
        Reply::Bulk(key) => Some(&**key),
        _ => None,
    }));
    let transactions = Vec::from_iter(keys.iter().map(|key| {
        let mut commands = Builder::default();
        for name in ["type", "strlen", "pttl"] {
            commands.then(&[name.as_bytes(), key]);
        }
        commands
    }));
    let replies = run_each(node, db, &transactions).await?;
    let rows = keys.iter().zip(&replies).filter_map(|(key, replies)| {
        // A TTL of -2 means that the key no longer exists. `STRLEN` fails for a collection.
        let [Reply::Status(name), length, Reply::Integer(ttl_ms @ -1..)] = &replies[..] else {
            return None;
        };
        let bytes = if let Reply::Integer(bytes) = length { Some(bytes) } else { None };
        let is_plain = name == ItemType::String.name() && is_plain_key(db.into(), key);
        let encoded = STANDARD.encode(key);
        let name = String::from_utf8_lossy(name);
        let row = || json!({ "key": encoded, "type": name, "bytes": bytes, "ttl_ms": ttl_ms });
        (with_plain || !is_plain).then(|| (*key, row()))
    });
    let mut rows = Vec::from_iter(rows);
    let rows_by_key = rows.iter_mut().map(|(key, row)| (*key, row)).collect();
    collections::add_lengths(node, db, rows_by_key).await?;
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

/// Handles `/api/item`, which returns an item or `null`. A collection includes a page of its
/// elements.
pub(super) async fn item(State(node): State<Arc<Node>>, body: Bytes) -> ApiResult {
    let (ItemQuery { db, cursor, count, .. }, key) = ItemQuery::parse(&body)?;
    check_length(&node, db, &key).await?;
    let mut commands = Builder::default();
    commands.then(&[&b"item.get"[..], &key]);
    commands.then(&[&b"pttl"[..], &key]);
    let replies = run(&node, db, &commands).await?.ok_or_else(unexpected)?;
    let (item, ttl_ms) = match &replies[..] {
        [Reply::Array(item), Reply::Integer(ttl_ms)] => (item, ttl_ms),
        [Reply::Nil, _] => return Ok(Value::Null.to_string()),
        [Reply::Error(text), _] => return Err(refused(text)),
        _ => return Err(unexpected()),
    };
    let [Reply::Bulk(name), value, Reply::Integer(flags), Reply::Integer(cas), ..] = &item[..]
    else {
        return Err(unexpected());
    };
    let value = if let Reply::Bulk(value) = value { &value[..] } else { &[] };
    let mut shown = match collections::parse_collection_type(name) {
        None => json!({ "bytes": value.len(), "value": STANDARD.encode(value) }),
        Some(item_type) => {
            let browsed = CollectionView { node: &node, db, key: &key, item_type };
            browsed.to_json(value, cursor.as_deref(), count).await?
        }
    };
    shown["type"] = String::from_utf8_lossy(name).into();
    shown["flags"] = (*flags).into();
    shown["cas"] = cas.cast_unsigned().to_string().into();
    shown["ttl_ms"] = (*ttl_ms).into();
    Ok(shown.to_string())
}

/// Rejects a string that is so large that it would stall this node and the browser.
async fn check_length(node: &Node, db: u8, key: &[u8]) -> Result<(), ApiError> {
    let mut command = Builder::default();
    command.then(&[b"strlen", key]);
    match run(node, db, &command).await?.as_deref() {
        Some(&[Reply::Integer(bytes)]) if bytes > MAX_ITEM_BYTES as i64 => Err((
            StatusCode::UNPROCESSABLE_ENTITY,
            format!("This string has {bytes} bytes, too many to show. Read it with a client.\n"),
        )),
        _ => Ok(()),
    }
}

/// Handles `/api/change`, which creates, updates or deletes an item unless someone else has changed
/// it and the change is not forced.
pub(super) async fn change(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
    body: Bytes,
) -> ApiResult {
    let (ItemQuery { db, cas, force, value, ttl_ms, .. }, key) = ItemQuery::parse(&body)?;
    let cas = cas.map(|cas| cas.parse()).transpose().map_err(invalid)?;
    let value = value.map(|value| STANDARD.decode(value)).transpose().map_err(invalid)?;
    let ttl_ms = ttl_ms.map(|ms| ms.to_string());
    let args: Vec<&[u8]> = match (&value, &ttl_ms) {
        (None, _) => vec![b"del", &key],
        (Some(value), None) => vec![b"set", &key, value, b"keepttl"],
        (Some(value), Some(ms)) => vec![b"set", &key, value, b"px", ms.as_bytes()],
    };
    let mut commands = Builder::default();
    if !force {
        let test = cas.map_or(Predicate::Missing, Predicate::Token);
        commands.when(Condition { db, key: &key, test });
    }
    commands.then(&args);
    let name = String::from_utf8_lossy(args[0]);
    let shown = super::key_for_log(&node, &key);
    audit::record("http", from, &format!("{name} {shown} in database {db}"));
    let conflict = |why: &str| Err((StatusCode::CONFLICT, format!("{why}\n")));
    match run(&node, db, &commands).await?.as_deref() {
        Some([Reply::Error(text)]) => Err(refused(text)),
        Some(_) => Ok("It is done.\n".to_owned()),
        None if cas.is_none() => conflict("This key exists already."),
        None => conflict("This key has changed since you opened it."),
    }
}
