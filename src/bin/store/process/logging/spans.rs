//! Sends slow requests to a collector of traces, by OTLP over HTTP.
//!
//! ```text
//! lb-1    slow request command="set" client=10.0.0.7:51234 took_ms=214 trace=9f3c…0011
//! srv-2   slow request command="set" node=10.0.0.1:5001    took_ms=212 trace=9f3c…0011
//! ```
//!
//! Each such line in the log becomes a span, and its fields the span's attributes. The spans of a
//! request have the same trace, as all nodes log the same name for it. The node that its client has
//! asked has the root.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use ureq::http::header::RETRY_AFTER;

use super::collector::{self, Collector};
use crate::process::spawn_without_signals;

/// Spans that wait to be sent. The log has at most ten in a second.
const MAX_WAITING: usize = 256;

/// Spans are dropped after so many requests. With pauses that double, these take about 40 s.
const ATTEMPTS: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// The longest pause that a collector can ask for.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Takes spans out of what is logged.
pub(crate) struct Spans(SyncSender<Value>);

/// Starts sending the spans of the node `name`, if the environment names a collector. Returns warnings
/// about its variables, too.
pub(crate) fn start(name: &str) -> (Option<Spans>, Vec<String>) {
    let get = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let (collector, warnings) = collector::of(&get, name);
    let spans = collector.and_then(|collector| {
        let (queue, waiting) = sync_channel(MAX_WAITING);
        spawn_without_signals("spans", move || send_all(&collector, &waiting))
            .then_some(Spans(queue))
    });
    (spans, warnings)
}

impl<S: Subscriber> Layer<S> for Spans {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // Nothing else that is logged has a trace.
        if event.metadata().fields().field("trace").is_some() {
            let mut fields = Fields::default();
            event.record(&mut fields);
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
            // If the collector is slow, spans are missing there.
            let _ = self.0.try_send(fields.span(now.unwrap_or_default()));
        }
    }
}

#[derive(Default)]
struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.0.insert(field.name().to_owned(), format!("{value:?}").into());
    }
}

impl Fields {
    /// The span of a request that was answered at `end`, since 1970.
    fn span(mut self, end: Duration) -> Value {
        let took = Duration::from_millis(self.0["took_ms"].as_u64().unwrap_or_default());
        let trace = match self.0.remove("trace") {
            Some(Value::String(trace)) => trace,
            // It has passed this node alone.
            _ => random() + &random(),
        };
        // Everybody knows the id of the root.
        let root = trace[16..].to_owned();
        let (span, parent) = match self.0.contains_key("node") {
            true => (random(), root),
            false => (root, String::new()),
        };
        let attributes = self.0.iter().map(|(name, value)| match value {
            // Integers of 64 bits are strings in this format.
            Value::Number(value) => json!({"key": name, "value": {"intValue": value.to_string()}}),
            value => json!({"key": name, "value": {"stringValue": value}}),
        });
        json!({
            "traceId": trace,
            "spanId": span,
            "parentSpanId": parent,
            "name": self.0["command"],
            "kind": 2,
            "startTimeUnixNano": end.saturating_sub(took).as_nanos().to_string(),
            "endTimeUnixNano": end.as_nanos().to_string(),
            "attributes": attributes.collect::<Vec<_>>(),
        })
    }
}

/// 64 random bits as 16 hexadecimal digits.
fn random() -> String {
    format!("{:016x}", rand::random::<u64>().max(1))
}

/// Sends spans until the process ends.
fn send_all(collector: &Collector, waiting: &Receiver<Value>) {
    let attribute = |(key, value)| json!({"key": key, "value": {"stringValue": value}});
    let resource: Vec<_> = collector.resource.iter().map(attribute).collect();
    let mut is_failing = false;
    while let Ok(first) = waiting.recv() {
        let spans: Vec<_> = [first].into_iter().chain(waiting.try_iter()).collect();
        let body = json!({"resourceSpans": [{
            "resource": {"attributes": resource},
            "scopeSpans": [{"scope": {"name": "store"}, "spans": spans}],
        }]});
        let body = body.to_string();
        for attempt in 1..=ATTEMPTS {
            let Err(Unsent { error, retry_after }) = send(collector, &body) else {
                is_failing = false;
                break;
            };
            if !std::mem::replace(&mut is_failing, true) {
                let url = collector.shown.as_str();
                tracing::warn!(url, %error, "the collector of traces does not take spans");
            }
            if attempt == ATTEMPTS || !is_transient(&error) {
                break;
            }
            // With jitter, so that the nodes do not all return at once.
            let backoff =
                (FIRST_PAUSE * (1 << (attempt - 1))).mul_f64(1.0 + rand::random::<f64>() / 2.0);
            std::thread::sleep(backoff.max(retry_after.unwrap_or_default()).min(LONGEST_PAUSE));
        }
    }
}

/// Why spans were not taken, and how long the collector asks to wait.
struct Unsent {
    error: ureq::Error,
    retry_after: Option<Duration>,
}

/// Whether OTLP lets the request be repeated: after these four statuses, or without an answer.
fn is_transient(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::StatusCode(status) => matches!(status, 429 | 502..=504),
        _ => true,
    }
}

fn send(collector: &Collector, body: &str) -> Result<(), Unsent> {
    let mut request = collector.agent.post(&collector.url).content_type("application/json");
    for (name, value) in &collector.headers {
        request = request.header(name, value);
    }
    let answer = request.send(body).map_err(|error| Unsent { error, retry_after: None })?;
    if answer.status().is_success() {
        return Ok(());
    }
    let retry_after = answer.headers().get(RETRY_AFTER).and_then(|it| pause(it.to_str().ok()?));
    Err(Unsent { error: ureq::Error::StatusCode(answer.status().as_u16()), retry_after })
}

/// Reads `Retry-After`: seconds, or a date.
fn pause(text: &str) -> Option<Duration> {
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let until = jiff::fmt::rfc2822::parse(text).ok()?.timestamp();
        until.duration_since(jiff::Timestamp::now()).try_into().ok()
    })
}
