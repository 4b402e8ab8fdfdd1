//! A bucket of Amazon S3, or of a service with its protocol.
//!
//! The library for that is asynchronous, but repositories are used on threads that may wait. So each
//! open bucket has a runtime of its own, and the server's main loop has no part in it.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path as Key;
use object_store::{
    ClientOptions, GetOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
};
use storage::files::{self, File};
use tokio::runtime::{Builder, Runtime};

use super::Names;
use super::location::{AWAY, Files, is_away};

/// Larger files are uploaded in parts, and read in ranges, of this size.
const PART_BYTES: u64 = 8 * 1024 * 1024;

/// A file has at most this many parts.
const MOST_PARTS: u64 = 10_000;

/// The first range is small, as some readers only want the head of a backup.
const FIRST_BYTES: u64 = 64 * 1024;

/// A request is repeated so many times, in some seconds. The leader repeats whole backups.
const RETRIES: usize = 5;

/// The pause before all of these are tried again, while the timeout lasts.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The answer of a service is cut to so many characters.
const SHOWN_CHARACTERS: usize = 300;

/// What the library's messages have before the status of an answer.
const STATUS: &str = "status code: ";

/// The kind of error when a service does not send the range of a file that it was asked for.
const NO_RANGE: io::ErrorKind = io::ErrorKind::InvalidInput;

/// What operators can do something about, by a part of the library's message. The rest of that is
/// long, with the answer of the service as XML.
const EXPLAINED: &[(&str, &str)] = &[
    ("NoSuchBucket", "there is no such bucket"),
    ("InvalidAccessKeyId", "the service does not know this AWS_ACCESS_KEY_ID"),
    ("SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY is wrong"),
    ("AccessDenied", "this user may not do that, or AWS_ACCESS_KEY_ID is wrong"),
    ("redirect without LOCATION", "the bucket is in another region: set AWS_REGION"),
    // Machines of Amazon have credentials there.
    ("http://169.254.", "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set"),
];

#[derive(Clone)]
pub(super) struct Bucket {
    runtime: Arc<Runtime>,
    settings: AmazonS3Builder,
    store: AmazonS3,
    prefix: String,
    timeout: Duration,
}

impl Bucket {
    /// Opens a bucket. All settings but its name come from the environment.
    pub(super) fn open(bucket: &str, prefix: &str, timeout: Duration) -> anyhow::Result<Bucket> {
        // If there is a provider already, it is the same.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let settings = AmazonS3Builder::from_env();
        let is_plain = check(&settings)?;
        let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };
        let settings = settings
            .with_bucket_name(bucket)
            .with_allow_http(is_plain)
            // Some services cannot delete several files at once.
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            .with_http_connector(Connector)
            .with_retry(retry);
        // Buckets with Object Lock refuse uploads without a checksum.
        let store = match settings.get_config_value(&AmazonS3ConfigKey::Checksum) {
            Some(_) => settings.clone(),
            None => settings.clone().with_checksum_algorithm(Checksum::SHA256),
        };
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build()?);
        Ok(Bucket { runtime, settings, store: store.build()?, prefix: prefix.to_owned(), timeout })
    }

    fn key(&self, name: &str) -> Key {
        Key::from(format!("{}/{name}", self.prefix))
    }

    /// Waits for the answer to a request, which may be sent several times.
    fn wait<T>(&self, request: impl AsyncFn() -> object_store::Result<T>) -> io::Result<T> {
        let mut failing_since = None;
        loop {
            match self.runtime.block_on(request()).map_err(explained) {
                Err(error)
                    if is_away(&error)
                        && failing_since.get_or_insert_with(Instant::now).elapsed()
                            < self.timeout =>
                {
                    std::thread::sleep(AGAIN_AFTER);
                }
                answer => return answer,
            }
        }
    }

    /// Reads at most `bytes` of a file, from the offset `at`.
    fn range(&self, key: &Key, at: u64, bytes: u64) -> io::Result<(Bytes, Version)> {
        let (read, version) = self.wait(async || {
            let options =
                GetOptions { range: Some((at..at + bytes).into()), ..GetOptions::default() };
            let answer = self.store.get_opts(key, options).await?;
            let version = Version { size: answer.meta.size, tag: answer.meta.e_tag.clone() };
            Ok((answer.bytes().await?, version))
        })?;
        match read.len() as u64 == bytes.min(version.size.saturating_sub(at)) {
            true => Ok((read, version)),
            false => Err(io::Error::new(AWAY, "the service has sent only a part of its answer")),
        }
    }

    fn upload(&self, store: &AmazonS3, side: &Path, key: &Key) -> io::Result<()> {
        let mut file = File::open(side)?;
        let bytes = file.len()?;
        self.runtime.block_on(async {
            if bytes <= PART_BYTES {
                let whole = part(&mut file, bytes)?;
                return store.put(key, whole.into()).await.map(drop).map_err(explained);
            }
            let mut upload = store.put_multipart(key).await.map_err(explained)?;
            let sent = send(&mut file, bytes, upload.as_mut()).await;
            if sent.is_err() {
                // Otherwise the bucket keeps the parts unseen.
                let _ = upload.abort().await;
            }
            sent
        })
    }
}

/// Refuses settings with which the library would panic. They may be secret, so they are not repeated.
/// Returns whether the service is reached without TLS.
fn check(settings: &AmazonS3Builder) -> anyhow::Result<bool> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
    let value = |key| settings.get_config_value(&key);
    let consists_of = |text: &str, others: &[u8]| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
    };
    for (key, name) in [(AccessKeyId, "AWS_ACCESS_KEY_ID"), (Token, "AWS_SESSION_TOKEN")] {
        let is_text = !value(key).unwrap_or_default().contains(char::is_control);
        ensure!(is_text, "{name} has a line break or another control character");
    }
    let region = value(Region).unwrap_or_default();
    ensure!(consists_of(&region, b"-_.:"), "AWS_REGION is not a name like eu-central-1");
    let Some(endpoint) = value(S3Endpoint).or_else(|| value(Endpoint)) else { return Ok(false) };
    let url = reqwest::Url::parse(&endpoint).ok().filter(|url| {
        ["http", "https"].contains(&url.scheme())
            && endpoint.to_ascii_lowercase().starts_with(&format!("{}://", url.scheme()))
            && !endpoint.contains(":///")
            && consists_of(&endpoint, b"-_.:/[]~%@!$&'()*+,;=")
    });
    let url = url.context("AWS_ENDPOINT_URL is not an address like https://s3.example.com:9000")?;
    Ok(url.scheme() == "http")
}

/// Shortens an error, and finds its kind. Only an answer of the service says something about a file.
fn explained(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    let known = EXPLAINED.iter().find(|(part, _)| text.contains(part)).map(|(_, why)| *why);
    let answer = text.split_once(STATUS).map(|(_, answer)| answer);
    let kind = match (&error, answer.and_then(|answer| answer.get(..3)?.parse().ok())) {
        (object_store::Error::NotFound { .. }, _) => io::ErrorKind::NotFound,
        (_, Some(400 | 501)) => io::ErrorKind::Unsupported,
        (_, Some(416)) => NO_RANGE,
        (_, None) if text.contains("non-partial response") => NO_RANGE,
        (_, Some(408 | 429 | 500..) | None) if known.is_none() => AWAY,
        _ => io::ErrorKind::Other,
    };
    let why = match (known, answer) {
        (Some(why), _) => why.to_owned(),
        (None, Some(answer)) => {
            let (status, body) = answer.split_once(':').unwrap_or((answer, ""));
            let detail =
                error_in_listing(body).map_or(String::new(), |detail| format!(" ({detail})"));
            format!("the service answers {status}{detail}")
        }
        (None, None) => anyhow::Error::new(error).root_cause().to_string(),
    };
    let shown = why.chars().map(|one| if one.is_control() { ' ' } else { one });
    io::Error::new(kind, shown.take(SHOWN_CHARACTERS).collect::<String>())
}

impl Files for Bucket {
    fn list(&self) -> anyhow::Result<Names> {
        let prefix = Key::from(self.prefix.as_str());
        let listed = self.wait(async || self.store.list_with_delimiter(Some(&prefix)).await)?;
        let named = listed.objects.iter().filter_map(|object| {
            let name = object.location.filename()?;
            (object.location == self.key(name)).then(|| (name.to_owned(), object.size))
        });
        Ok(named.collect())
    }

    fn open(&self, name: &str) -> io::Result<(Box<dyn Read>, u64)> {
        let key = self.key(name);
        let (read, version) = match self.range(&key, 0, FIRST_BYTES) {
            Ok(first) => first,
            // An empty file has no range.
            Err(error)
                if error.kind() == NO_RANGE
                    && self.wait(async || self.store.head(&key).await)?.size == 0 =>
            {
                return Ok((Box::new(io::empty()), 0));
            }
            Err(error) => return Err(error),
        };
        let (size, at) = (version.size, read.len() as u64);
        Ok((Box::new(Object { bucket: self.clone(), key, version, at, read }), size))
    }

    fn side(&self, name: &str, scratch: &Path) -> PathBuf {
        // There is one of each kind at a time. What a killed process leaves is written over.
        let kind = name.rsplit_once('.').map_or(name, |(_, kind)| kind);
        scratch.join(format!("outgoing.{kind}"))
    }

    fn take(&self, side: &Path, name: &str) -> anyhow::Result<()> {
        let key = self.key(name);
        match self.upload(&self.store, side, &key) {
            // Some services know no checksums. The signature of a request covers its contents, too.
            Err(first) if first.kind() == io::ErrorKind::Unsupported => {
                let again = self.upload(&self.settings.clone().build()?, side, &key);
                again.map_err(|error| anyhow::anyhow!("{first}; without a checksum: {error}"))?;
            }
            uploaded => uploaded?,
        }
        files::remove_all(side).context("cannot remove the file that was uploaded")
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match self.wait(async || self.store.delete(&self.key(name)).await) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Reads the next `bytes` of a file, or what is left.
fn part(file: &mut File, bytes: u64) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    file.take(bytes).read_to_end(&mut part)?;
    Ok(part)
}

async fn send(file: &mut File, bytes: u64, upload: &mut dyn MultipartUpload) -> io::Result<()> {
    let part_bytes = PART_BYTES.max(bytes.div_ceil(MOST_PARTS));
    for _ in 0..bytes.div_ceil(part_bytes) {
        upload.put_part(part(file, part_bytes)?.into()).await.map_err(explained)?;
    }
    upload.complete().await.map_err(explained)?;
    Ok(())
}

/// What changes when a file is replaced.
#[derive(PartialEq, Eq)]
struct Version {
    size: u64,
    tag: Option<String>,
}

/// A file in a bucket, for reading from its beginning to its end.
struct Object {
    bucket: Bucket,
    key: Key,
    version: Version,
    /// The end of the ranges that were requested.
    at: u64,
    /// The rest of the last one.
    read: Bytes,
}

impl Read for Object {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.read.is_empty() && self.at < self.version.size {
            let (read, version) = self.bucket.range(&self.key, self.at, PART_BYTES)?;
            // Parts of two versions would look like damage.
            if version != self.version {
                return Err(io::Error::other("it was replaced while it was read"));
            }
            self.at += read.len() as u64;
            self.read = read;
        }
        let count = out.len().min(self.read.len());
        out[..count].copy_from_slice(&self.read.split_to(count));
        Ok(count)
    }
}

// Looks at the listings of a bucket before the library reads them.
//
// The library refuses a whole listing for one key that is not a clean path, such as
// `store//notes.txt`. And it takes any page without keys for an empty bucket, even a proxy's page of
// HTML. So keys that cannot be ours are dropped here, and what is no whole listing is an error.

/// Makes the library's usual client, with the check of listings.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Checked(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Checked(HttpClient);

type Answer<'a> = Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'a>>;

impl HttpService for Checked {
    fn call<'own: 'answer, 'answer>(&'own self, request: HttpRequest) -> Answer<'answer>
    where
        Self: 'answer,
    {
        Box::pin(async move {
            let query = request.uri().query().unwrap_or_default();
            let is_listing = query.split('&').any(|pair| pair == "list-type=2");
            let response = self.0.execute(request).await?;
            if !is_listing || !response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let page = cleaned(&String::from_utf8_lossy(&body.bytes().await?))
                .map_err(|why| HttpError::new(HttpErrorKind::Decode, io::Error::other(why)))?;
            Ok(HttpResponse::from_parts(head, page.into()))
        })
    }
}

/// A page without folders and stray objects. No key can look like a tag, as XML escapes `<` in text.
fn cleaned(page: &str) -> Result<String, &'static str> {
    if !page.contains("<ListBucketResult") {
        return Err("the answer is no listing of a bucket: check AWS_ENDPOINT_URL");
    }
    let is_cut = text_of(page, "IsTruncated").is_some_and(|text| text.trim() == "true");
    if is_cut && text_of(page, "NextContinuationToken").is_none_or(str::is_empty) {
        return Err("the service lists only a part of the files: it lacks ListObjectsV2");
    }
    let is_ours = |object: &str| {
        let name =
            text_of(object, "Key").and_then(|key| key.rsplit('/').next()).unwrap_or_default();
        name.starts_with(|first: char| first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    };
    Ok(retain(&retain(page, "CommonPrefixes", |_| false), "Contents", is_ours))
}

/// The text of the first element `name`.
fn text_of<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// The code and the message of an error that a service has sent. The rest may repeat credentials.
fn error_in_listing(xml: &str) -> Option<String> {
    let code = text_of(xml, "Code")?;
    Some(text_of(xml, "Message").map_or(code.to_owned(), |message| format!("{code}: {message}")))
}

/// Keeps only those elements `name` whose contents are `wanted`.
fn retain(mut xml: &str, name: &str, wanted: impl Fn(&str) -> bool) -> String {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let mut kept = String::with_capacity(xml.len());
    while let Some((before, rest)) = xml.split_once(&open)
        && let Some((inner, rest)) = rest.split_once(&close)
    {
        kept.push_str(before);
        if wanted(inner) {
            kept.extend([&open, inner, &close]);
        }
        xml = rest;
    }
    kept + xml
}
