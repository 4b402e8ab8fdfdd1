//! The measured queues with all their keys. Reports have only the public ones.

use std::sync::Arc;

use axum::extract::State;
use cluster::control::Queue;
use model::transaction::{Backlog, Reply};

use super::Answer;
use super::calls::{call, unexpected};
use crate::node::Node;

pub(super) async fn longest(State(node): State<Arc<Node>>) -> Answer {
    let Reply::Array(rows) = call(&node, 0, &[b"item.longest"]).await? else {
        return Err(unexpected());
    };
    let queues: Vec<_> = rows.iter().map(queue).collect::<Option<_>>().ok_or_else(unexpected)?;
    serde_json::to_string(&queues).map_err(|_| unexpected())
}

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
