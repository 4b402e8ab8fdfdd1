//! Prints the results of `client txn`: a line for each, as its command alone prints it, or one JSON
//! object for all.

use std::io::{self, Write};
use std::time::SystemTime;

use serde::Serialize;
use serde_json::{Value as Json, json};

use crate::api::transaction::{Done, Found, Output, Reply};
use crate::cli::text::{ItemLine, bytes_json, content_text, reply_json, shown};
use crate::transfer::lines;

/// The commands whose results are printed in different ways.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verb {
    Get,
    Gets,
    Ttl,
    Write,
    Delete,
    Touch,
    Redis,
}

/// The operation that a result belongs to.
#[derive(Debug)]
pub(super) struct Label {
    verb: Verb,
    key: Vec<u8>,
}

impl Label {
    pub(super) fn new(verb: Verb, key: Vec<u8>) -> Self {
        Label { verb, key }
    }
}

#[derive(Serialize)]
struct All<'a> {
    outcome: &'static str,
    results: Vec<One<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum One<'a> {
    Item(Box<ItemLine<'a>>),
    Other(Json),
}

pub(super) fn results(
    done: &Done,
    labels: &[Label],
    json: bool,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut results = labels.iter().zip(&done.results).map(|(label, it)| describe(label, it));
    if !json {
        return results.try_for_each(|(text, _)| writeln!(out, "{text}"));
    }
    let outcome = if done.is_met { "met" } else { "not_met" };
    let all = All { outcome, results: results.map(|(_, json)| json).collect() };
    writeln!(out, "{}", serde_json::to_string(&all)?)
}

/// A result as text, and as JSON.
fn describe<'a>(Label { verb, key }: &'a Label, output: &'a Output) -> (String, One<'a>) {
    let with_key = |member: &str, value: Json| {
        let (name, key) = lines::name(key);
        One::Other(json!({ name: key, member: value }))
    };
    let outcome =
        |text: &str, outcome: &str| (text.to_owned(), with_key("outcome", outcome.into()));
    match (verb, output) {
        (Verb::Ttl, Output::Item(Some(found))) => {
            let seconds = found.expires.map(seconds_until);
            let text = seconds.map_or_else(|| "never".to_owned(), |seconds| seconds.to_string());
            (text, with_key("ttl", seconds.into()))
        }
        (_, Output::Item(Some(found))) => {
            let token = (*verb == Verb::Gets).then_some(found.token);
            let line = ItemLine::of(key, found, token);
            (item_text(key, found, token), One::Item(Box::new(line)))
        }
        (_, Output::Item(None) | Output::Existed(false) | Output::Value(None)) => {
            outcome(&format!("not found: {}", shown(key)), "not_found")
        }
        (Verb::Touch, Output::Existed(true)) => outcome("Touched", "touched"),
        (_, Output::Existed(true)) => outcome("Deleted", "deleted"),
        (_, Output::Stored { .. }) => outcome("Success", "stored"),
        (_, Output::Number(number)) => (number.to_string(), with_key("number", (*number).into())),
        (_, Output::Value(Some(value))) => (shown(value), with_key("value", bytes_json(value))),
        (_, Output::Reply(reply)) => {
            let json = reply_json(reply);
            let text = match reply {
                Reply::Nil => "(nil)".to_owned(),
                Reply::Status(word) => shown(word.as_bytes()),
                Reply::Bytes(value) => shown(value),
                Reply::Integer(_) | Reply::Error(_) | Reply::Array(_) | Reply::Map(_) => {
                    json.to_string()
                }
            };
            (text, One::Other(json!({ "reply": json })))
        }
    }
}

/// At least 1: as an expiry time, 0 would be never.
fn seconds_until(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::now()).map_or(0, |left| left.as_secs()).max(1)
}

fn item_text(key: &[u8], found: &Found, token: Option<u64>) -> String {
    let mut words = vec![shown(key)];
    words.extend(token.map(|token| token.to_string()));
    words.push(content_text(&found.content));
    words.join(" ")
}
