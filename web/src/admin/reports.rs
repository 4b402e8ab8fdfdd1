//! Reports for administrators: the longest queues, hot keys and slow requests.
//!
//! With shards, the body of a request is the number of a shard, or empty for all shards. Keys are
//! in base64.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::State;
use base::os::terminal::escaped;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use model::shards::{MAX_SHARDS, ShardId};
use model::transaction::Backlog;
use model::transaction::Reply::{self, Array, Bulk, Integer};
use serde_json::{Value, json};

use super::ApiResult;
use super::calls::{ApiError, call, call_shard, invalid, unexpected};
use crate::node::Node;

/// The maximum number of hot keys in a report.
const MAX_HOT_KEYS: usize = 20;

/// The rows that the shards have returned for a report.
#[derive(Default)]
struct Rows {
    /// The rows of all shards. Each has the field `shard`, which is `null` without shards.
    rows: Vec<Value>,
    /// The shards that have not returned their rows, each with the reason.
    failures: Vec<(Option<ShardId>, String)>,
}

/// Runs `command` on the shards that `choice` names, and converts each row of their replies with
/// `parse`.
async fn collect(
    node: &Node,
    choice: &str,
    command: &'static [u8],
    parse: fn(&Reply) -> Option<Value>,
) -> Result<Rows, ApiError> {
    let choice = Some(choice.trim()).filter(|choice| !choice.is_empty());
    let choice = choice.map(str::parse::<ShardId>).transpose().map_err(invalid)?;
    let shards = node.status().await.map_or_default(|status| status.shards);
    let chosen = shards.iter().filter(|shard| choice.is_none_or(|id| id == shard.id));
    let mut chosen = Vec::from_iter(chosen.map(|shard| (Some(shard.id), shard.is_own)));
    match choice {
        Some(id) if chosen.is_empty() => return Err(invalid(format!("there is no shard {id}"))),
        None if chosen.is_empty() => chosen.push((None, true)),
        _ => {}
    }
    let replies = stream::iter(chosen).map(|(shard, is_own)| async move {
        match shard.filter(|_| !is_own) {
            Some(other) => (shard, call_shard(node, other, &[command]).await),
            None => (shard, call(node, 0, &[command]).await),
        }
    });
    let mut all = Rows::default();
    for (shard, reply) in replies.buffered(MAX_SHARDS).collect::<Vec<_>>().await {
        let rows = reply.and_then(|reply| match reply {
            Array(rows) => {
                rows.iter().map(parse).collect::<Option<Vec<_>>>().ok_or_else(unexpected)
            }
            _ => Err(unexpected()),
        });
        match rows {
            Ok(mut rows) => {
                rows.iter_mut().for_each(|row| row["shard"] = json!(shard));
                all.rows.append(&mut rows);
            }
            Err((_, why)) => all.failures.push((shard, why.trim_end().to_owned())),
        }
    }
    Ok(all)
}

/// Handles `/api/longest`, which returns the longest queues, each with its key. The servers'
/// regular reports include a queue's key only if an operator has made that queue public.
pub(super) async fn longest(State(node): State<Arc<Node>>, choice: String) -> ApiResult {
    let Rows { rows, failures } = collect(&node, &choice, b"item.longest", queue).await?;
    Ok(json!({ "queues": rows, "failures": failures }).to_string())
}

/// Parses one row of the reply to `item.longest`.
fn queue(row: &Reply) -> Option<Value> {
    let Array(parts) = row else { return None };
    let [Bulk(type_name), Integer(db), Bulk(key), Integer(length), rest @ ..] = &parts[..] else {
        return None;
    };
    Some(json!({
        "type": String::from_utf8_lossy(type_name),
        "db": db,
        "key": STANDARD.encode(key),
        "length": length,
        "backlog": backlog(rest),
    }))
}

/// Parses the optional end of such a row, which describes the elements that wait for consumers.
fn backlog(parts: &[Reply]) -> Option<Backlog> {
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
pub(super) async fn traffic(State(node): State<Arc<Node>>, choice: String) -> ApiResult {
    let Rows { rows: mut hot, failures } =
        collect(&node, &choice, b"item.hottest", hot_key).await?;
    hot.sort_by_key(|row| Reverse(row["uses"].as_i64()));
    hot.truncate(MAX_HOT_KEYS);
    let slow = Vec::from_iter(node.counters.all_slow_requests().iter().filter_map(slow_request));
    Ok(json!({ "hot": hot, "failures": failures, "slow": slow }).to_string())
}

fn hot_key(row: &Reply) -> Option<Value> {
    let Array(parts) = row else { return None };
    let [Integer(db), Bulk(key), Integer(uses), ..] = &parts[..] else { return None };
    Some(json!({ "db": db, "key": STANDARD.encode(key), "uses": uses }))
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
