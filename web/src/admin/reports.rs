//! Reports for administrators: the longest queues, hot keys and slow requests.

use std::sync::Arc;

use axum::extract::State;
use base::os::terminal::escaped;
use cluster::control::Queue;
use model::transaction::Backlog;
use model::transaction::Reply::{self, Array, Bulk, Integer};
use serde_json::{Value, json};

use super::ApiResult;
use super::calls::{call, unexpected};
use crate::node::Node;

// `/api/longest`: the longest queues, each with its key. The servers' regular reports include a
// queue's key only if an operator has made that queue public.

pub(super) async fn longest(State(node): State<Arc<Node>>) -> ApiResult {
    let Reply::Array(rows) = call(&node, 0, &[b"item.longest"]).await? else {
        return Err(unexpected());
    };
    let queues: Vec<_> = rows.iter().map(queue).collect::<Option<_>>().ok_or_else(unexpected)?;
    serde_json::to_string(&queues).map_err(|_| unexpected())
}

/// Parses one row of the reply to `item.longest`.
fn queue(row: &Reply) -> Option<Queue> {
    use Reply::{Array, Bulk, Integer};
    let Array(parts) = row else { return None };
    let [Bulk(type_name), Integer(db), Bulk(key), Integer(length), rest @ ..] = &parts[..] else {
        return None;
    };
    Some(Queue {
        type_name: String::from_utf8_lossy(type_name).into_owned(),
        db: (*db).try_into().ok()?,
        key: Some(String::from_utf8_lossy(key).into_owned()),
        length: length.unsigned_abs(),
        backlog: backlog(rest),
    })
}

/// Parses the optional end of such a row, which describes the elements that wait for consumers.
fn backlog(parts: &[Reply]) -> Option<Backlog> {
    use Reply::{Bulk, Integer};
    let [Integer(waiting), Integer(secs), Integer(groups), Integer(pending), group, ..] = parts
    else {
        return None;
    };
    Some(Backlog {
        waiting: waiting.unsigned_abs(),
        undrained_secs: secs.unsigned_abs(),
        groups: groups.unsigned_abs(),
        pending: pending.unsigned_abs(),
        group: if let Bulk(name) = group {
            Some(String::from_utf8_lossy(name).into())
        } else {
            None
        },
    })
}

// Hot keys and slow requests. Both reveal keys, so they appear in no server report or metric.

/// Handles `/api/traffic`. The slow requests are this node's own, so they are returned even if no
/// server replies.
pub(super) async fn traffic(State(node): State<Arc<Node>>) -> String {
    let hot = call(&node, 0, &[b"item.hottest"]).await.and_then(|reply| match reply {
        Array(rows) => Ok(Vec::from_iter(rows.iter().filter_map(hot_key))),
        _ => Err(unexpected()),
    });
    let why_no_hot = hot.as_ref().err().map(|(_, why)| why.clone());
    let slow = Vec::from_iter(node.counters.all_slow_requests().iter().filter_map(slow_request));
    json!({ "hot": hot.unwrap_or_default(), "why_no_hot": why_no_hot, "slow": slow }).to_string()
}

fn hot_key(row: &Reply) -> Option<Value> {
    let Array(parts) = row else { return None };
    let [Integer(db), key, Integer(uses), ..] = &parts[..] else { return None };
    Some(json!({ "db": db, "key": text(key), "uses": uses }))
}

fn slow_request(entry: &Reply) -> Option<Value> {
    let Array(parts) = entry else { return None };
    let [_, Integer(at_s), Integer(took_us), Array(words), client, name] = &parts[..] else {
        return None;
    };
    Some(json!({
        "at_ms": at_s * 1000,
        "took_us": took_us,
        "words": Vec::from_iter(words.iter().map(text)),
        "client": text(client),
        "name": text(name),
    }))
}

fn text(reply: &Reply) -> Value {
    if let Bulk(bytes) = reply { json!(escaped(bytes)) } else { Value::Null }
}
