//! Tests for the driver's guarantees, one per test. They run up to three drivers on one thread,
//! with a manually advanced clock.

mod ahead;
mod batches;
mod bounds;
mod bundles;
mod cut_off;
mod deadlines;
mod early_reads;
mod expiry;
mod fields;
mod follow_ups;
mod forwarding;
mod full;
mod harness;
mod high_databases;
mod in_doubt;
mod integrity;
mod large;
mod leadership;
mod lists;
mod long;
mod mandates;
mod masses;
mod memory;
mod named;
mod notifications;
mod once;
mod pacing;
mod parts;
mod progress;
mod reads;
mod references;
mod relaying;
mod sessions;
mod statistics;
mod stopping;
mod swaps;
mod time;
mod transactions;
mod unlogged;
mod upgrade;
mod waiters;
mod watches;

use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;
use cluster::forward::WriteIds;
use frontend::{BatchOrigin, FinishedBatch};
use model::limits::{DEFAULT_MAX_VALUE_BYTES, REQUEST_DEADLINE};
use model::request::Request;
use protocol::Parsed;
use protocol::memcached::Parser;

use harness::{Cluster, Kind};

const NO_LEADER: &str = "SERVER_ERROR no leader, not executed\r\n";
const UNKNOWN: &str = "SERVER_ERROR timeout, outcome unknown\r\n";
const BUSY: &str = "SERVER_ERROR busy, not executed\r\n";
const SHUTTING_DOWN: &str = "SERVER_ERROR shutting down, not executed\r\n";

/// Durations just below and just above the request deadline.
const BEFORE_THE_DEADLINE_MS: u64 = REQUEST_DEADLINE.as_millis() as u64 - 10;
const PAST_THE_DEADLINE_MS: u64 = BEFORE_THE_DEADLINE_MS + 20;

/// Collects the result that a client receives for a batch.
#[derive(Clone, Default)]
struct Answer(Arc<Mutex<Vec<FinishedBatch>>>);

impl BatchOrigin for Answer {
    fn finish(&self, finished: FinishedBatch) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(finished);
    }
}

impl Answer {
    /// Returns the replies, or `None` if the batch is still waiting.
    fn text(&self) -> Option<String> {
        let answers = self.0.lock().unwrap();
        assert!(answers.len() <= 1, "a batch is answered once");
        answers.first().map(|finished| {
            assert!(finished.complete, "the batch was dropped without an answer");
            String::from_utf8(finished.out.clone().into_text().to_vec()).expect("text")
        })
    }

    #[track_caller]
    fn expect(&self, replies: &str) {
        assert_eq!(self.text().as_deref(), Some(replies));
    }

    #[track_caller]
    fn expect_none(&self) {
        assert_eq!(self.text(), None);
    }
}

/// Parses `text` into memcached requests.
pub(super) fn requests(text: &str) -> Vec<Request> {
    let mut parser = Parser::new(DEFAULT_MAX_VALUE_BYTES);
    let mut input = BytesMut::from(text);
    let mut requests = Vec::new();
    while let Parsed::Request(request) = parser.next(&mut input) {
        requests.push(request);
    }
    assert!(input.is_empty(), "whole requests");
    requests
}

/// Returns the write IDs from the token of the first request in `text`, if it has one.
fn ids(text: &str) -> WriteIds {
    let mut parser = Parser::new(DEFAULT_MAX_VALUE_BYTES);
    parser.next(&mut BytesMut::from(text));
    parser.ids().unwrap_or_default()
}

/// Returns a `set` command with its value.
fn set(key: &str, value: &str) -> String {
    format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())
}

/// Returns the expected reply to a `get` of one existing key.
fn hit(key: &str, value: &str) -> String {
    format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len())
}
