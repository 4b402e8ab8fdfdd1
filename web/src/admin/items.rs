//! The key browser's way to the items that memcached's commands do not see: hashes, other databases,
//! long keys. Requests and answers are JSON, with keys and values in base64.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use common::telemetry::audit;
use model::collections::Entries;
use model::operation::{DATABASES, ItemType, is_plain_key};
use model::request::Request;
use model::transaction::{Builder, Condition, Reply, ReplyForm, Shape, Test, Transaction};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Answer, MAX_ITEM_BYTES};
use crate::node::Node;

/// Most bytes of a request: a value and a key in base64.
pub(super) const MAX_REQUEST_BYTES: usize = 96 * 1024;

/// A page of keys ends when it has so many, or after so many `SCAN`s.
const PAGE_KEYS: usize = 100;
const PAGE_SCANS: usize = 50;

/// Of a hash, so many fields are shown, and so many bytes of each name and value.
const SHOWN_FIELDS: usize = 1000;
const SHOWN_BYTES: usize = 1024;

pub(super) type Failure = (StatusCode, String);

/// A request to any of the three paths.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct Asked {
    db: u8,
    /// For a listing, the prefix.
    key: String,
    cursor: Option<String>,
    /// The cas token that the item must have. Without one, there must be no item.
    cas: Option<String>,
    /// The new value. Without one, the item is deleted.
    value: Option<String>,
    /// The time to live of a new item.
    ttl_ms: Option<u64>,
}

impl Asked {
    /// The request and its key.
    fn parse(body: &[u8]) -> Result<(Asked, Vec<u8>), Failure> {
        let asked: Asked = serde_json::from_slice(body).map_err(invalid)?;
        check_database(asked.db)?;
        let key = STANDARD.decode(&asked.key).map_err(invalid)?;
        Ok((asked, key))
    }
}

pub(super) fn check_database(db: u8) -> Result<(), Failure> {
    let unknown = || invalid(format!("the databases are 0 to {}", DATABASES - 1));
    (db < DATABASES).then_some(()).ok_or_else(unknown)
}

pub(super) fn invalid(why: impl std::fmt::Display) -> Failure {
    (StatusCode::BAD_REQUEST, format!("The request is invalid: {why}.\n"))
}

pub(super) fn refused(text: &[u8]) -> Failure {
    let text = String::from_utf8_lossy(text.trim_ascii_end());
    let text = text.trim_start_matches("SERVER_ERROR ").trim_start_matches("ERR ");
    (StatusCode::SERVICE_UNAVAILABLE, format!("The store says: {text}.\n"))
}

pub(super) fn unexpected() -> Failure {
    (StatusCode::BAD_GATEWAY, "The store's answer cannot be read.\n".to_owned())
}

/// Runs commands in one transaction. Returns their replies, or `None` if a condition is not met.
async fn run(node: &Node, db: u8, commands: &Builder) -> Result<Option<Vec<Reply>>, Failure> {
    let body = commands.body(Shape::Exec, db);
    let transaction = Transaction::new(body, ReplyForm::Packed, MAX_ITEM_BYTES).map_err(invalid)?;
    match send(node, transaction).await? {
        Reply::Array(replies) => Ok(Some(replies)),
        Reply::NilArray => Ok(None),
        Reply::Error(text) => Err(refused(&text)),
        _ => Err(unexpected()),
    }
}

/// Sends a transaction, and returns its reply.
pub(super) async fn send(node: &Node, transaction: Transaction) -> Result<Reply, Failure> {
    let answer = node.call(Request::Transaction(transaction)).await;
    let answer =
        answer.ok_or((StatusCode::SERVICE_UNAVAILABLE, "There is no answer.\n".to_owned()))?;
    let block = answer.strip_prefix(b"TXN ").ok_or_else(|| refused(&answer))?;
    let packed = block.splitn(2, |byte| *byte == b'\n').nth(1);
    packed.and_then(|packed| Reply::decode(packed.strip_suffix(b"\r\n")?)).ok_or_else(unexpected)
}

/// A page of the keys with a prefix that `ml` does not list, in no order. The last page has no
/// cursor.
pub(super) async fn keys(State(node): State<Arc<Node>>, body: Bytes) -> Answer {
    let (Asked { db, cursor, .. }, prefix) = Asked::parse(&body)?;
    let pattern = Vec::from_iter(prefix.iter().flat_map(|byte| [b'\\', *byte]).chain([b'*']));
    let (mut cursor, mut rows) = (Bytes::from(cursor.unwrap_or("0".to_owned())), Vec::new());
    for _ in 0..PAGE_SCANS {
        let mut scan = Builder::default();
        scan.then(&[b"scan", &*cursor, b"match", &pattern, b"count", b"1000"]);
        let page = match run(&node, db, &scan).await?.and_then(|mut replies| replies.pop()) {
            Some(Reply::Array(page)) => page,
            Some(Reply::Error(text)) => return Err(refused(&text)),
            _ => return Err(unexpected()),
        };
        let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { return Err(unexpected()) };
        rows.extend(describe(&node, db, keys).await?);
        cursor = next.clone();
        if cursor == "0" || rows.len() >= PAGE_KEYS {
            break;
        }
    }
    let cursor = (cursor != "0").then(|| String::from_utf8_lossy(&cursor));
    Ok(json!({ "keys": rows, "cursor": cursor }).to_string())
}

/// Leaves out the items that memcached's commands see, and those that are gone by now.
async fn describe(node: &Node, db: u8, keys: &[Reply]) -> Result<Vec<Value>, Failure> {
    let keys = Vec::from_iter(keys.iter().filter_map(|key| match key {
        Reply::Bulk(key) => Some(&**key),
        _ => None,
    }));
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut questions = Builder::default();
    for key in &keys {
        for name in ["type", "strlen", "pttl"] {
            questions.then(&[name.as_bytes(), key]);
        }
    }
    let replies = run(node, db, &questions).await?.ok_or_else(unexpected)?;
    let rows = keys.iter().zip(replies.chunks(3)).filter_map(|(key, replies)| {
        let [Reply::Status(name), length, Reply::Integer(ttl_ms @ -1..)] = replies else {
            return None;
        };
        let bytes = if let Reply::Integer(bytes) = length { Some(bytes) } else { None };
        let is_plain = name == ItemType::String.name() && is_plain_key(db, key);
        let (key, name) = (STANDARD.encode(key), String::from_utf8_lossy(name));
        (!is_plain).then(|| json!({ "key": key, "type": name, "bytes": bytes, "ttl_ms": ttl_ms }))
    });
    Ok(rows.collect())
}

/// An item, or `null`.
pub(super) async fn item(State(node): State<Arc<Node>>, body: Bytes) -> Answer {
    let (Asked { db, .. }, key) = Asked::parse(&body)?;
    let mut questions = Builder::default();
    questions.then(&[&b"item.get"[..], &key]);
    questions.then(&[&b"pttl"[..], &key]);
    let replies = run(&node, db, &questions).await?.ok_or_else(unexpected)?;
    let (item, ttl_ms) = match &replies[..] {
        [Reply::Array(item), Reply::Integer(ttl_ms)] => (item, ttl_ms),
        [Reply::Nil, _] => return Ok(Value::Null.to_string()),
        [Reply::Error(text), _] => return Err(refused(text)),
        _ => return Err(unexpected()),
    };
    let [Reply::Bulk(name), Reply::Bulk(value), Reply::Integer(flags), Reply::Integer(cas), _] =
        &item[..]
    else {
        return Err(unexpected());
    };
    let mut shown = json!({
        "type": String::from_utf8_lossy(name),
        "bytes": value.len(),
        "flags": flags,
        "cas": cas.cast_unsigned().to_string(),
        "ttl_ms": ttl_ms,
    });
    if name == ItemType::Hash.name() {
        let cut = |bytes: &[u8]| STANDARD.encode(&bytes[..bytes.len().min(SHOWN_BYTES)]);
        let field = |(name, value): (&[u8], &[u8])| json!({ "name": cut(name), "value": cut(value), "bytes": value.len() });
        shown["fields"] = Entries(value).pairs().take(SHOWN_FIELDS).map(field).collect();
        shown["field_count"] = Entries(value).pairs().count().into();
    } else {
        shown["value"] = STANDARD.encode(value).into();
    }
    Ok(shown.to_string())
}

/// Creates, changes or deletes an item, unless somebody else has changed it.
pub(super) async fn change(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
    body: Bytes,
) -> Answer {
    let (Asked { db, cas, value, ttl_ms, .. }, key) = Asked::parse(&body)?;
    let cas = cas.map(|cas| cas.parse()).transpose().map_err(invalid)?;
    let value = value.map(|value| STANDARD.decode(value)).transpose().map_err(invalid)?;
    let ttl_ms = ttl_ms.map(|ms| ms.to_string());
    let words: Vec<&[u8]> = match (&value, &ttl_ms) {
        (None, _) => vec![b"del", &key],
        (Some(value), None) => vec![b"set", &key, value, b"keepttl"],
        (Some(value), Some(ms)) => vec![b"set", &key, value, b"px", ms.as_bytes()],
    };
    let mut commands = Builder::default();
    commands.when(Condition { db, key: &key, test: cas.map_or(Test::Missing, Test::Token) });
    commands.then(&words);
    let [name, shown] = [words[0], &key].map(String::from_utf8_lossy);
    audit::note("http", from, &format!("{name} {shown} in database {db}"));
    let conflict = |why: &str| Err((StatusCode::CONFLICT, format!("{why}\n")));
    match run(&node, db, &commands).await?.as_deref() {
        Some([Reply::Error(text)]) => Err(refused(text)),
        Some(_) => Ok("It is done.\n".to_owned()),
        None if cas.is_none() => conflict("There is an item with this key already."),
        None => conflict("Somebody has changed this item meanwhile. Open it again."),
    }
}
