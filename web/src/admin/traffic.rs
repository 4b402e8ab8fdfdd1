//! Hot keys and slow requests. Both name keys, so they are in no report and no metric.

use std::sync::Arc;

use axum::extract::State;
use base::os::terminal::escaped;
use model::transaction::Reply::{self, Array, Bulk, Integer};
use serde_json::{Value, json};

use super::calls::{call, unexpected};
use crate::node::Node;

/// The slow requests are this node's own, so they are there even if no server answers.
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
