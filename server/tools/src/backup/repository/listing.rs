//! Looks at the listings of a bucket before the library reads them.
//!
//! The library refuses a whole listing for one key that is not a clean path, such as
//! `store//notes.txt`. And it takes any page without keys for an empty bucket, even a proxy's page of
//! HTML. So keys that cannot be ours are dropped here, and what is no whole listing is an error.

use std::io;
use std::pin::Pin;

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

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
pub(super) fn error_in(xml: &str) -> Option<String> {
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
