//! A backup repository in a bucket of Amazon S3 or a compatible service.
//!
//! The `object_store` library is asynchronous, but repositories are used on threads that may block.
//! Each open bucket therefore has its own runtime, separate from the server's event loop.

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

use super::FileListing;
use super::location::{Backend, UNAVAILABLE, is_unavailable};

/// The size of the parts in which large files are uploaded, and of the ranges in which they are
/// read.
const PART_BYTES: u64 = 8 * 1024 * 1024;

/// The maximum number of parts in one upload.
const MAX_PARTS: u64 = 10_000;

/// The size of the first range that is read. It is small because some readers only need a backup's
/// header.
const FIRST_RANGE_BYTES: u64 = 64 * 1024;

/// The number of times that the library retries a request, over a few seconds. Beyond that, the
/// leader retries the whole backup.
const RETRIES: usize = 5;

/// The delay before another series of retries, as long as the timeout has not expired.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The maximum number of characters of a service's error message that are shown.
const MAX_ERROR_CHARS: usize = 300;

/// The text that precedes the HTTP status in the library's error messages.
const STATUS_PREFIX: &str = "status code: ";

/// The error kind for a service that does not return the requested range of a file.
const RANGE_NOT_SERVED: io::ErrorKind = io::ErrorKind::InvalidInput;

/// Short explanations for the errors that an operator can fix, keyed by a fragment of the library's
/// message. The full message is long, and includes the service's XML response.
const KNOWN_ERRORS: &[(&str, &str)] = &[
    ("NoSuchBucket", "there is no such bucket"),
    ("InvalidAccessKeyId", "the service does not know this AWS_ACCESS_KEY_ID"),
    ("SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY is wrong"),
    ("AccessDenied", "this user may not do that, or AWS_ACCESS_KEY_ID is wrong"),
    ("redirect without LOCATION", "the bucket is in another region: set AWS_REGION"),
    // Without credentials, the library falls back to the EC2 instance metadata address.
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
    /// Opens a bucket. All settings other than its name and prefix come from the environment.
    pub(super) fn open(bucket: &str, prefix: &str, timeout: Duration) -> anyhow::Result<Bucket> {
        // Ignore the error if a provider is already installed, since it is the same one.
        let _ = base::auth::tls_provider().install_default();
        let settings = AmazonS3Builder::from_env();
        let is_plain = validate_settings(&settings)?;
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

    /// Blocks on `request`, retrying until the timeout while the service is unavailable.
    fn block_on_with_retries<T>(
        &self,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> io::Result<T> {
        let mut failing_since = None;
        loop {
            match self.runtime.block_on(request()).map_err(to_io_error) {
                Err(error)
                    if is_unavailable(&error)
                        && failing_since.get_or_insert_with(Instant::now).elapsed()
                            < self.timeout =>
                {
                    std::thread::sleep(RETRY_DELAY);
                }
                answer => return answer,
            }
        }
    }

    /// Reads at most `bytes` of a file, from the offset `at`.
    fn read_range(&self, key: &Key, at: u64, bytes: u64) -> io::Result<(Bytes, Version)> {
        let (read, version) = self.block_on_with_retries(async || {
            let options =
                GetOptions { range: Some((at..at + bytes).into()), ..GetOptions::default() };
            let answer = self.store.get_opts(key, options).await?;
            let version = Version { size: answer.meta.size, tag: answer.meta.e_tag.clone() };
            Ok((answer.bytes().await?, version))
        })?;
        match read.len() as u64 == bytes.min(version.size.saturating_sub(at)) {
            true => Ok((read, version)),
            false => {
                Err(io::Error::new(UNAVAILABLE, "the service has sent only a part of its answer"))
            }
        }
    }

    /// Uploads the local file `temp_path`, in several parts if it is large.
    fn upload(&self, store: &AmazonS3, temp_path: &Path, key: &Key) -> io::Result<()> {
        let mut file = File::open(temp_path)?;
        let bytes = file.len()?;
        self.runtime.block_on(async {
            if bytes <= PART_BYTES {
                let contents = read_part(&mut file, bytes)?;
                return store.put(key, contents.into()).await.map(drop).map_err(to_io_error);
            }
            let mut upload = store.put_multipart(key).await.map_err(to_io_error)?;
            let sent = upload_parts(&mut file, bytes, upload.as_mut()).await;
            if sent.is_err() {
                // Abort the upload, or the bucket would keep its parts without listing them.
                let _ = upload.abort().await;
            }
            sent
        })
    }
}

/// Rejects settings that would make the library panic. The values may be secret, so the errors do
/// not include them. Returns whether the service is reached without TLS.
fn validate_settings(settings: &AmazonS3Builder) -> anyhow::Result<bool> {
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

/// Converts an error of the library to a short `io::Error` with a meaningful kind. An error without
/// a response from the service says nothing about the file. It counts as an outage unless
/// `KNOWN_ERRORS` lists it, as for missing credentials.
fn to_io_error(error: object_store::Error) -> io::Error {
    let text = error.to_string();

    // The library exposes the HTTP status only in the text of its errors.
    let explanation =
        KNOWN_ERRORS.iter().find(|(part, _)| text.contains(part)).map(|(_, why)| *why);
    let response = text.split_once(STATUS_PREFIX).map(|(_, response)| response);
    let kind = match (&error, response.and_then(|response| response.get(..3)?.parse().ok())) {
        (object_store::Error::NotFound { .. }, _) => io::ErrorKind::NotFound,
        (_, Some(400 | 501)) => io::ErrorKind::Unsupported,
        (_, Some(416)) => RANGE_NOT_SERVED,
        (_, None) if text.contains("non-partial response") => RANGE_NOT_SERVED,
        (_, Some(408 | 429 | 500..) | None) if explanation.is_none() => UNAVAILABLE,
        _ => io::ErrorKind::Other,
    };
    let why = match (explanation, response) {
        (Some(why), _) => why.to_owned(),
        (None, Some(response)) => {
            let (status, body) = response.split_once(':').unwrap_or((response, ""));
            let detail =
                parse_xml_error(body).map_or(String::new(), |detail| format!(" ({detail})"));
            format!("the service answers {status}{detail}")
        }
        (None, None) => anyhow::Error::new(error).root_cause().to_string(),
    };
    let shown = why.chars().map(|one| if one.is_control() { ' ' } else { one });
    io::Error::new(kind, shown.take(MAX_ERROR_CHARS).collect::<String>())
}

impl Backend for Bucket {
    fn list(&self) -> anyhow::Result<FileListing> {
        let prefix = Key::from(self.prefix.as_str());
        let listed = self
            .block_on_with_retries(async || self.store.list_with_delimiter(Some(&prefix)).await)?;
        let named = listed.objects.iter().filter_map(|object| {
            let name = object.location.filename()?;
            (object.location == self.key(name)).then(|| (name.to_owned(), object.size))
        });
        Ok(named.collect())
    }

    fn open(&self, name: &str) -> io::Result<(Box<dyn Read>, u64)> {
        let key = self.key(name);
        let (read, version) = match self.read_range(&key, 0, FIRST_RANGE_BYTES) {
            Ok(first) => first,
            // A range request fails on an empty file.
            Err(error)
                if error.kind() == RANGE_NOT_SERVED
                    && self.block_on_with_retries(async || self.store.head(&key).await)?.size
                        == 0 =>
            {
                return Ok((Box::new(io::empty()), 0));
            }
            Err(error) => return Err(error),
        };
        let size = version.size;
        let offset = read.len() as u64;
        Ok((Box::new(ObjectReader { bucket: self.clone(), key, version, offset, read }), size))
    }

    fn temp_path(&self, name: &str, scratch: &Path) -> PathBuf {
        // Only one file of each kind is written at a time, so a fixed name is enough. A leftover
        // from a killed process is overwritten.
        let kind = name.rsplit_once('.').map_or(name, |(_, kind)| kind);
        scratch.join(format!("outgoing.{kind}"))
    }

    fn publish(&self, temp_path: &Path, name: &str) -> anyhow::Result<()> {
        let key = self.key(name);
        match self.upload(&self.store, temp_path, &key) {
            // Retry without a checksum, which some services do not support. The request signature
            // also covers the contents.
            Err(first) if first.kind() == io::ErrorKind::Unsupported => {
                let again = self.upload(&self.settings.clone().build()?, temp_path, &key);
                again.map_err(|error| anyhow::anyhow!("{first}; without a checksum: {error}"))?;
            }
            uploaded => uploaded?,
        }
        files::remove_all(temp_path).context("cannot remove the file that was uploaded")
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match self.block_on_with_retries(async || self.store.delete(&self.key(name)).await) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Reads the next `bytes` of `file`, or fewer at its end.
fn read_part(file: &mut File, bytes: u64) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    file.take(bytes).read_to_end(&mut part)?;
    Ok(part)
}

async fn upload_parts(
    file: &mut File,
    bytes: u64,
    upload: &mut dyn MultipartUpload,
) -> io::Result<()> {
    let part_bytes = PART_BYTES.max(bytes.div_ceil(MAX_PARTS));
    for _ in 0..bytes.div_ceil(part_bytes) {
        upload.put_part(read_part(file, part_bytes)?.into()).await.map_err(to_io_error)?;
    }
    upload.complete().await.map_err(to_io_error)?;
    Ok(())
}

/// Identifies the contents of an object, to detect that it was replaced.
#[derive(PartialEq, Eq)]
struct Version {
    size: u64,
    tag: Option<String>,
}

/// A sequential reader for an object in a bucket.
struct ObjectReader {
    bucket: Bucket,
    key: Key,
    version: Version,
    /// The offset up to which ranges have been fetched.
    offset: u64,
    /// The unread remainder of the last range.
    read: Bytes,
}

impl Read for ObjectReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.read.is_empty() && self.offset < self.version.size {
            let (read, version) = self.bucket.read_range(&self.key, self.offset, PART_BYTES)?;
            // A mix of two versions would be mistaken for a damaged file.
            if version != self.version {
                return Err(io::Error::other("it was replaced while it was read"));
            }
            self.offset += read.len() as u64;
            self.read = read;
        }
        let count = out.len().min(self.read.len());
        out[..count].copy_from_slice(&self.read.split_to(count));
        Ok(count)
    }
}

// Sanitizes bucket listings before the library parses them.
//
// The library rejects a whole listing if one key is not a clean path, such as `store//notes.txt`.
// It also treats any page without keys as an empty bucket, even a proxy's HTML page. This code
// therefore drops keys that cannot belong to the repository, and rejects responses that are not
// complete listings.

/// Creates the library's default HTTP client, wrapped to sanitize listings.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(SanitizingClient(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct SanitizingClient(HttpClient);

type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'a>>;

impl HttpService for SanitizingClient {
    fn call<'own: 'answer, 'answer>(&'own self, request: HttpRequest) -> ResponseFuture<'answer>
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
            let page = sanitize_listing(&String::from_utf8_lossy(&body.bytes().await?))
                .map_err(|why| HttpError::new(HttpErrorKind::Decode, io::Error::other(why)))?;
            Ok(HttpResponse::from_parts(head, page.into()))
        })
    }
}

/// Validates a page of a listing, and removes its directories and unrelated objects. Searching for
/// tags is safe, because XML escapes `<` in keys.
fn sanitize_listing(page: &str) -> Result<String, &'static str> {
    if !page.contains("<ListBucketResult") {
        return Err("the reply is not a bucket listing: check AWS_ENDPOINT_URL");
    }
    let is_truncated = element_text(page, "IsTruncated").is_some_and(|text| text.trim() == "true");
    if is_truncated && element_text(page, "NextContinuationToken").is_none_or(str::is_empty) {
        return Err("the service lists only a part of the files: it lacks ListObjectsV2");
    }

    // The name of every file in a repository begins with a timestamp.
    let is_ours = |object: &str| {
        let name =
            element_text(object, "Key").and_then(|key| key.rsplit('/').next()).unwrap_or_default();
        name.starts_with(|first: char| first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    };
    Ok(retain_elements(&retain_elements(page, "CommonPrefixes", |_| false), "Contents", is_ours))
}

/// Returns the text of the first element called `name`.
fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// Extracts the code and message from a service's XML error. The rest is dropped, because it may
/// echo credentials.
fn parse_xml_error(xml: &str) -> Option<String> {
    let code = element_text(xml, "Code")?;
    Some(
        element_text(xml, "Message")
            .map_or(code.to_owned(), |message| format!("{code}: {message}")),
    )
}

/// Removes the elements called `name` whose contents are not `wanted`.
fn retain_elements(mut xml: &str, name: &str, wanted: impl Fn(&str) -> bool) -> String {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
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
