//! Exports slow requests as spans to a trace collector, using OTLP over HTTP.
//!
//! ```text
//! lb-1    slow request command="set" client=10.0.0.7:51234 took_ms=214 trace=9f3c…0011
//! srv-2   slow request command="set" node=10.0.0.1:5001    took_ms=212 trace=9f3c…0011
//! ```
//!
//! Each such log line becomes a span, and its fields become the span's attributes. All nodes log
//! the same trace id for a request, so its spans form one trace. The root span comes from the node
//! that the client connected to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use base::auth::pki::PkiFile;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use ureq::http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, TRANSFER_ENCODING,
};
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use crate::process::spawn_without_signals;

/// The capacity of the queue of unsent spans. At most ten slow requests are logged per second.
const MAX_QUEUED_SPANS: usize = 256;

/// The number of attempts after which a batch of spans is dropped. With exponential backoff, they
/// take about 40 s.
const MAX_ATTEMPTS: u32 = 7;
const MIN_BACKOFF: Duration = Duration::from_millis(500);

/// The maximum pause between attempts, even if the collector asks for a longer one.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A tracing layer that turns slow-request events into spans.
pub(super) struct Spans(SyncSender<Value>);

/// Starts exporting the spans of the node `name`, if the environment names a collector. Also
/// returns warnings about the environment variables.
pub(super) fn start(name: &str) -> (Option<Spans>, Vec<String>) {
    let get = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let (collector, warnings) = collector_of(&get, name);
    let spans = collector.and_then(|collector| {
        let (queue, waiting) = sync_channel(MAX_QUEUED_SPANS);
        spawn_without_signals("spans", move || send_all(&collector, &waiting))
            .then_some(Spans(queue))
    });
    (spans, warnings)
}

impl<S: Subscriber> Layer<S> for Spans {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // Only slow-request events have a `trace` field.
        if event.metadata().fields().field("trace").is_some() {
            let mut fields = Fields::default();
            event.record(&mut fields);
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
            // Drop the span if the queue is full because the collector is slow.
            let _ = self.0.try_send(fields.span(now.unwrap_or_default()));
        }
    }
}

/// The fields of one log event, by name.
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
    /// Builds the span of a request that was answered at `end`, measured from the Unix epoch.
    fn span(mut self, end: Duration) -> Value {
        let took = Duration::from_millis(self.0["took_ms"].as_u64().unwrap_or_default());
        let trace = match self.0.remove("trace") {
            Some(Value::String(trace)) => trace,
            // The request involved only this node, so generate a trace id.
            _ => random_id() + &random_id(),
        };
        // The root span's id is the second half of the trace id, so that every node can derive it.
        let root = trace[16..].to_owned();
        let (span, parent) = match self.0.contains_key("node") {
            true => (random_id(), root),
            false => (root, String::new()),
        };
        let attributes = self.0.iter().map(|(name, value)| match value {
            // OTLP's JSON encoding represents 64-bit integers as strings.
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

/// Returns 64 random bits as 16 hexadecimal digits.
fn random_id() -> String {
    format!("{:016x}", rand::random::<u64>().max(1))
}

/// Sends queued spans in batches until the process exits.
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
        for attempt in 1..=MAX_ATTEMPTS {
            let Err(ExportError { error, retry_after }) = send(collector, &body) else {
                is_failing = false;
                break;
            };

            // Warn only once until an export succeeds again.
            if !std::mem::replace(&mut is_failing, true) {
                let url = collector.redacted_url.as_str();
                tracing::warn!(url, %error, "the trace collector does not take spans");
            }
            if attempt == MAX_ATTEMPTS || !is_transient(&error) {
                break;
            }
            // Add jitter, so that the nodes do not all retry at once.
            let backoff =
                (MIN_BACKOFF * (1 << (attempt - 1))).mul_f64(1.0 + rand::random::<f64>() / 2.0);
            std::thread::sleep(backoff.max(retry_after.unwrap_or_default()).min(MAX_PAUSE));
        }
    }
}

/// A failed export, with the pause that the collector requested, if any.
struct ExportError {
    error: ureq::Error,
    retry_after: Option<Duration>,
}

/// Returns whether OTLP allows a retry: after status 429, 502, 503 or 504, or if there was no
/// response.
fn is_transient(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::StatusCode(status) => matches!(status, 429 | 502..=504),
        _ => true,
    }
}

fn send(collector: &Collector, body: &str) -> Result<(), ExportError> {
    let mut request = collector.agent.post(&collector.url).content_type("application/json");
    for (name, value) in &collector.headers {
        request = request.header(name, value);
    }
    let answer = request.send(body).map_err(|error| ExportError { error, retry_after: None })?;
    if answer.status().is_success() {
        return Ok(());
    }
    let retry_after =
        answer.headers().get(RETRY_AFTER).and_then(|it| parse_retry_after(it.to_str().ok()?));
    Err(ExportError { error: ureq::Error::StatusCode(answer.status().as_u16()), retry_after })
}

/// Parses a `Retry-After` header, which is either a number of seconds or a date.
fn parse_retry_after(text: &str) -> Option<Duration> {
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let until = jiff::fmt::rfc2822::parse(text).ok()?.timestamp();
        until.duration_since(jiff::Timestamp::now()).try_into().ok()
    })
}

// Parsing of OpenTelemetry's environment variables, which say where and how to send spans.
//
// These variables are often set for an entire machine and meant for other programs, so an invalid
// one causes a warning, never an error. They may contain passwords, so warnings never echo a value.

/// The specification's default timeout for a request to the collector.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection settings of a trace collector.
pub(super) struct Collector {
    /// The URL without user and password. Its path or query may still be secret.
    pub(super) url: Uri,
    /// The scheme, host and port, which are safe to log.
    pub(super) redacted_url: String,
    pub(super) headers: HeaderMap,
    /// The resource attributes that describe this node.
    pub(super) resource: BTreeMap<String, String>,
    pub(super) agent: ureq::Agent,
}

/// Returns the collector that the environment variables configure for the node `name`, and warnings
/// about the variables. `get` reads a variable.
fn collector_of(
    get: &dyn Fn(&str) -> Option<String>,
    name: &str,
) -> (Option<Collector>, Vec<String>) {
    let mut variables = Variables { get, warnings: Vec::new() };
    let collector = variables.collector(name).unwrap_or_else(|why| {
        variables.warnings.push(format!("no traces are sent: {why}"));
        None
    });
    (collector, variables.warnings)
}

/// A reader of the `OTEL_*` environment variables, which collects warnings about invalid values.
struct Variables<'a> {
    get: &'a dyn Fn(&str) -> Option<String>,
    warnings: Vec<String>,
}

impl Variables<'_> {
    /// Returns a variable's trimmed value. An empty variable is treated as unset.
    fn value(&self, name: &str) -> Option<String> {
        (self.get)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the variable name and value of an exporter option. The variable for traces takes
    /// precedence over the general one.
    fn option(&self, option: &str) -> Option<(String, String)> {
        let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{option}"));
        names.into_iter().find_map(|name| self.value(&name).map(|value| (name, value)))
    }

    fn collector(&mut self, name: &str) -> Result<Option<Collector>, String> {
        let Some((variable, endpoint)) = self.option("ENDPOINT") else { return Ok(None) };
        if self.is_switched_off() {
            return Ok(None);
        }
        let (url, login) =
            parse_endpoint(&endpoint, !variable.contains("TRACES")).ok_or_else(|| {
                format!(
                    "{variable} is not an address for OTLP over HTTP: write it like \
                 http://127.0.0.1:4318, with %-escapes in a password"
                )
            })?;
        if let Some((variable, protocol)) = self.option("PROTOCOL")
            && !protocol.to_ascii_lowercase().starts_with("http/")
        {
            self.warnings.push(format!("{variable} is ignored: spans are sent as http/json"));
        }
        let mut headers = self.headers();
        if let Some(login) = login {
            headers.entry(AUTHORIZATION).or_insert(login);
        }
        let config = ureq::Agent::config_builder()
            .tls_config(self.tls()?)
            .timeout_global(self.timeout())
            .http_status_as_error(false)
            // Do not follow redirects, because the headers are meant only for this collector.
            .max_redirects(0);
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let redacted_url = format!("{}://{authority}", url.scheme_str().unwrap_or_default());
        let resource = self.resource(name);
        let agent = config.build().new_agent();
        Ok(Some(Collector { url, redacted_url, headers, resource, agent }))
    }

    fn is_switched_off(&mut self) -> bool {
        let word = |name| self.value(name).map(|value| value.to_ascii_lowercase());
        let disabled = word("OTEL_SDK_DISABLED");
        let sampler = word("OTEL_TRACES_SAMPLER");
        let exporters = word("OTEL_TRACES_EXPORTER").unwrap_or_else(|| "otlp".to_owned());
        if !matches!(disabled.as_deref(), None | Some("true" | "false")) {
            self.warnings.push("OTEL_SDK_DISABLED is ignored: write true or false".to_owned());
        }
        let is_wanted = exporters.split(',').any(|exporter| exporter.trim() == "otlp");
        if !is_wanted && exporters != "none" {
            self.warnings
                .push("no traces are sent: OTEL_TRACES_EXPORTER does not include otlp".to_owned());
        }
        !is_wanted
            || disabled.as_deref() == Some("true")
            || matches!(sampler.as_deref(), Some("always_off" | "parentbased_always_off"))
    }

    fn headers(&mut self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let Some((variable, list)) = self.option("HEADERS") else { return headers };
        for (number, pair) in (1..).zip(pairs(&list)) {
            let is_added = pair.is_some_and(|(name, value)| {
                let (Ok(name), Ok(value)) =
                    (HeaderName::try_from(name), HeaderValue::try_from(value))
                else {
                    return false;
                };
                ![CONTENT_TYPE, CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name)
                    && headers.try_insert(name, value).is_ok()
            });
            if !is_added {
                self.warnings.push(format!(
                    "header {number} of {variable} is ignored: write them like api-key=abc,team=x%20y"
                ));
            }
        }
        headers
    }

    fn resource(&mut self, name: &str) -> BTreeMap<String, String> {
        let own = [("service.name", "store"), ("service.instance.id", name)];
        let mut resource =
            BTreeMap::from(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let list = self.value("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
        match pairs(&list).collect::<Option<Vec<_>>>() {
            Some(attributes) => resource.extend(attributes),
            None => self.warnings.push(
                "OTEL_RESOURCE_ATTRIBUTES is ignored: write it like team=cache,zone=a".to_owned(),
            ),
        }
        resource
            .extend(self.value("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        resource
    }

    /// Returns the request timeout, or `None` for no limit.
    fn timeout(&mut self) -> Option<Duration> {
        let Some((variable, text)) = self.option("TIMEOUT") else { return Some(DEFAULT_TIMEOUT) };
        let Ok(ms) = text.parse::<u32>() else {
            self.warnings.push(format!("{variable} is ignored: write milliseconds, like 10000"));
            return Some(DEFAULT_TIMEOUT);
        };
        (ms > 0).then(|| Duration::from_millis(ms.into()))
    }

    /// Returns the variable name of an option, and the contents of the file that it names.
    fn file(&self, option: &str) -> Result<Option<(String, Vec<u8>)>, String> {
        let Some((variable, path)) = self.option(option) else { return Ok(None) };
        // Accept only regular files, because reading a pipe or a device might never finish.
        let read = std::fs::metadata(&path).and_then(|found| match found.is_file() {
            true => PkiFile::read(path.as_ref())
                .map(|file| file.pem().to_vec())
                .map_err(std::io::Error::other),
            false => Err(std::io::Error::other("it is not a regular file")),
        });
        let pem =
            read.map_err(|error| format!("the file of {variable} cannot be read: {error}"))?;
        Ok(Some((variable, pem)))
    }

    fn certificates(&self, option: &str) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
        let Some((variable, pem)) = self.file(option)? else { return Ok(None) };
        match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
            Ok(found) if !found.is_empty() => Ok(Some(found)),
            _ => Err(format!("the file of {variable} has no certificates in PEM")),
        }
    }

    /// Builds the TLS configuration. Unless a CA certificate is configured, the collector's
    /// certificate must be trusted by the system.
    fn tls(&self) -> Result<TlsConfig, String> {
        let provider = Arc::new(base::auth::tls_provider());
        let converted = |all: &[CertificateDer<'_>]| -> Vec<_> {
            all.iter().map(|one| Certificate::from_der(one).to_owned()).collect()
        };
        let roots = self.certificates("CERTIFICATE")?;
        let roots = roots.map_or(RootCerts::PlatformVerifier, |roots| {
            RootCerts::new_with_certs(&converted(&roots))
        });
        let own = match (self.certificates("CLIENT_CERTIFICATE")?, self.file("CLIENT_KEY")?) {
            (None, None) => None,
            (Some(chain), Some((variable, pem))) => {
                // Check that the key matches the certificate, because the HTTP library would
                // otherwise panic.
                let fits = PrivateKeyDer::from_pem_slice(&pem)
                    .is_ok_and(|key| CertifiedKey::from_der(chain.clone(), key, &provider).is_ok());
                let key = PrivateKey::from_pem(&pem).ok().filter(|_| fits).ok_or_else(|| {
                    format!(
                        "the file of {variable} has no unencrypted key for the client's certificate"
                    )
                })?;
                Some(ClientCert::new_with_certs(&converted(&chain), key))
            }
            _ => {
                return Err(
                    "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and _CLIENT_KEY".to_owned()
                );
            }
        };
        let tls = TlsConfig::builder().root_certs(roots).client_cert(own);
        Ok(tls.unversioned_rustls_crypto_provider(provider).build())
    }
}

/// Splits an endpoint into the URL for spans and an `Authorization` header for any user and
/// password in it. If `is_base` is true, the endpoint serves all signals, and the path for traces
/// is appended.
fn parse_endpoint(endpoint: &str, is_base: bool) -> Option<(Uri, Option<HeaderValue>)> {
    let (scheme, rest) = endpoint.split_once("://")?;
    let scheme = ["http", "https"].into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // The `@` may end a password that contains a slash. Reject the endpoint, because the first part
    // of the login would be taken for the host and logged.
    if rest.contains('@') && authority.contains(':') {
        return None;
    }
    let (login, host) =
        authority.rsplit_once('@').map_or((None, authority), |(login, host)| (Some(login), host));
    let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    let url: Uri = match is_base {
        true => format!("{scheme}://{host}{}/v1/traces{query}", path.trim_end_matches('/')),
        false => format!("{scheme}://{host}{path}{query}"),
    }
    .parse()
    .ok()?;
    let name = url.host().filter(|name| !name.is_empty())?;

    // Reject a host that is followed by something other than a valid port.
    if name != host && url.port().is_none() {
        return None;
    }
    let login = login.and_then(|login| {
        let mut login: Vec<u8> = percent_decode_str(login).collect();
        if !login.contains(&b':') {
            login.push(b':');
        }
        HeaderValue::try_from(format!("Basic {}", STANDARD.encode(login))).ok()
    });
    Some((url, login))
}

/// Parses a list such as `a=1,b=x%20y`. Yields `None` for each malformed pair.
fn pairs(list: &str) -> impl Iterator<Item = Option<(String, String)>> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8().ok().map(String::from);
    list.split(',').filter(|part| !part.trim().is_empty()).map(move |part| {
        let (name, value) = part.split_once('=')?;
        Some((decoded(name).filter(|name| !name.is_empty())?, decoded(value)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the given variables without sending anything. `_X` is short for
    /// `OTEL_EXPORTER_OTLP_X`.
    fn read(set: &[(&str, &str)]) -> (Option<Collector>, String) {
        let get = |name: &str| {
            let short = name.trim_prefix("OTEL_EXPORTER_OTLP");
            let mut all = [("_ENDPOINT", "http://c:4318")].into_iter().chain(set.iter().copied());
            all.rfind(|(name, _)| *name == short).map(|(_, value)| value.to_owned())
        };
        let (collector, warnings) = collector_of(&get, "srv-1");
        let warnings = warnings.join("\n");
        assert!(!warnings.contains("hush"), "{warnings}");
        (collector, warnings)
    }

    #[test]
    fn only_the_general_endpoint_gets_the_path_for_traces() {
        for (variable, value, url) in [
            ("_ENDPOINT", " HTTPS://c/ ", "https://c/v1/traces"),
            ("_ENDPOINT", "http://[::1]:1/a/?key=hush", "http://[::1]:1/a/v1/traces?key=hush"),
            ("_ENDPOINT", "http://me:hu@sh@c", "http://c/v1/traces"),
            ("_TRACES_ENDPOINT", "http://t/hush/", "http://t/hush/"),
            ("_TRACES_ENDPOINT", "http://t", "http://t/"),
            ("_TRACES_ENDPOINT", "", "http://c:4318/v1/traces"),
        ] {
            let collector = read(&[(variable, value)]).0.unwrap();
            assert_eq!(collector.url.to_string(), url);
            assert!(
                url.starts_with(&collector.redacted_url)
                    && !collector.redacted_url.contains("hush")
            );
        }
    }

    #[test]
    fn variable_that_disables_traces_is_reported_if_it_may_be_a_mistake() {
        for (variable, value, is_named) in [
            ("_ENDPOINT", "", false),
            ("OTEL_SDK_DISABLED", "True", false),
            ("OTEL_TRACES_EXPORTER", "none", false),
            ("OTEL_TRACES_SAMPLER", "always_off", false),
            ("OTEL_TRACES_EXPORTER", "zipkin", true),
            ("_ENDPOINT", "127.0.0.1:4317", true),
            ("_ENDPOINT", "grpc://me:hush@c", true),
            ("_ENDPOINT", "http://", true),
            ("_ENDPOINT", "http://me:hush", true),
            ("_ENDPOINT", "http://hush:1/hush@c", true),
            ("_TRACES_ENDPOINT", "http://c/hush hush", true),
            ("_CERTIFICATE", "/no/such/hush", true),
            ("_CERTIFICATE", "/", true),
            ("_CERTIFICATE", "Cargo.toml", true),
            ("_CLIENT_KEY", "Cargo.toml", true),
        ] {
            let (collector, warnings) = read(&[(variable, value)]);
            assert!(collector.is_none(), "{variable}={value}");
            assert_eq!(warnings.contains(variable), is_named, "{variable}={value}: {warnings}");
        }
    }

    #[test]
    fn other_bad_variables_are_ignored_with_a_warning() {
        for (variable, value) in [
            ("OTEL_SDK_DISABLED", "1"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=x,hush"),
            ("_TIMEOUT", "10s"),
            ("_TRACES_TIMEOUT", "-1"),
            ("_PROTOCOL", "grpc"),
            ("_HEADERS", "Authorization: hush"),
            ("_HEADERS", "a=hush%0d%0ab: 1"),
            ("_HEADERS", "content-length=1"),
        ] {
            let (collector, warnings) = read(&[(variable, value)]);
            let collector = collector.unwrap();
            assert!(warnings.contains(variable), "{variable}={value}: {warnings}");
            assert!(collector.headers.is_empty() && collector.resource["service.name"] == "store");
            assert_eq!(collector.agent.config().timeouts().global, Some(DEFAULT_TIMEOUT));
        }
    }

    #[test]
    fn the_more_specific_variable_wins() {
        let (collector, warnings) = read(&[
            ("_ENDPOINT", "http://me:hush@c"),
            ("_HEADERS", "general=1"),
            ("_TRACES_HEADERS", " Authorization = Bearer%20a==, b=%2C ,"),
            ("_TIMEOUT", "5"),
            ("_TRACES_TIMEOUT", "0"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=x,zone=a%20b"),
            ("OTEL_SERVICE_NAME", "cache"),
        ]);
        let Collector { headers, resource, agent, .. } = collector.unwrap();
        assert_eq!((headers.len(), warnings.as_str()), (2, ""));
        assert!(headers["authorization"] == "Bearer a==" && headers["b"] == ",", "{headers:?}");
        assert_eq!(resource.into_values().collect::<Vec<_>>(), ["srv-1", "cache", "a b"]);
        assert_eq!(agent.config().timeouts().global, None);
    }

    #[test]
    fn a_client_certificate_needs_its_own_key() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, pem: String| {
            std::fs::write(dir.path().join(name), pem).unwrap();
            dir.path().join(name).display().to_string()
        };
        let [own, other] =
            [(); 2].map(|()| rcgen::generate_simple_self_signed(["c".to_owned()]).unwrap());
        let certificate = write("certificate", own.cert.pem());
        for (key, fits) in [(own.signing_key, true), (other.signing_key, false)] {
            let key = write("key", key.serialize_pem());
            let set = [
                ("_CERTIFICATE", &*certificate),
                ("_CLIENT_CERTIFICATE", &certificate),
                ("_CLIENT_KEY", &key),
            ];
            let (collector, warnings) = read(&set);
            let has_it =
                collector.is_some_and(|it| it.agent.config().tls_config().client_cert().is_some());
            assert_eq!((has_it, warnings.is_empty()), (fits, fits), "{warnings}");
        }
    }
}
