//! Access control for the HTTP port: the administrator token, the [`sessions`] that stand in for
//! it, and protection against pages from other sites.

mod sessions;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Extension, Request, State};
use axum::http::header::{
    ACCEPT_LANGUAGE, AUTHORIZATION, HOST, HeaderMap, ORIGIN, SET_COOKIE, WWW_AUTHENTICATE,
};
use axum::http::uri::Authority;
use axum::http::{StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base::os::time::unix_ms;
use base::telemetry::audit;
use ring::digest::{Digest, SHA256, digest};

use sessions::{Handle, Verdict};

// The administrator token. Every administrative request carries it, or the handle of a session, in
// a header, which a cross-site page, form or link cannot set:
//
// ```text
// Authorization: Bearer 5f1c0a...
// ```

/// The minimum length of a token. 16 random characters cannot be guessed.
const MIN_TOKEN_BYTES: usize = 16;

/// The delay before a request with a wrong token is answered.
const WRONG_TOKEN_DELAY: Duration = Duration::from_millis(500);

/// The minimum interval between audit log lines about wrong tokens, so that they cannot flood the
/// log.
const WRONG_TOKEN_LOG_INTERVAL: Duration = Duration::from_secs(1);

const NEEDS_TOKEN: &str = "This needs the token: Authorization: Bearer TOKEN\n";

/// The administrator token, which is read from a file.
pub(crate) struct Token {
    file: PathBuf,
    wrong: Mutex<WrongTokens>,
}

/// Counts the wrong tokens that have not been logged yet.
#[derive(Default)]
struct WrongTokens {
    count: u64,
    last_line: Option<Instant>,
}

impl Token {
    /// Creates a token that is backed by `file`, without reading it yet.
    pub(crate) fn new(file: PathBuf) -> Self {
        Token { file, wrong: Mutex::default() }
    }

    /// Reads the file, which may have changed, and returns the token's digest. Comparing digests
    /// instead of tokens ensures that the duration of a comparison reveals nothing about the token.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if the token is too short or malformed.
    pub(crate) fn read(&self) -> io::Result<Digest> {
        let file = self.file.display();
        let text = base::input::text_file::read_decoded(&self.file)
            .map_err(|error| io::Error::new(error.kind(), format!("{file}: {error}")))?;
        let token = text.trim_ascii().as_bytes();
        if token.len() < MIN_TOKEN_BYTES || !token.iter().all(u8::is_ascii_graphic) {
            return Err(io::Error::other(format!(
                "{file}: a token is one line of at least {MIN_TOKEN_BYTES} letters and digits; `openssl \
                 rand -hex 32` makes one"
            )));
        }
        Ok(digest(&SHA256, token))
    }

    /// Records a wrong token in the audit log, subject to a rate limit.
    fn log_wrong_token(&self, from: SocketAddr) {
        let mut wrong = self.wrong.lock().unwrap_or_else(PoisonError::into_inner);
        wrong.count += 1;
        if wrong.last_line.is_none_or(|last| last.elapsed() >= WRONG_TOKEN_LOG_INTERVAL) {
            audit::record(
                "http",
                from,
                &format!("wrong token, {} since the last line", wrong.count),
            );
            *wrong = WrongTokens { count: 0, last_line: Some(Instant::now()) };
        }
    }
}

/// The digest of the token with which a request has authenticated. Requests that use a session do
/// not have it.
#[derive(Clone, Copy)]
pub(crate) struct ShownToken(Digest);

/// Middleware that rejects requests that have neither the correct token nor a valid session.
pub(crate) async fn require_token(
    State(token): State<Arc<Token>>,
    Extension(from): Extension<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let session = session_handle(headers);
    let given_token = credentials(headers, "Bearer ").map(|token| digest(&SHA256, token));
    if session.is_none() && given_token.is_none() {
        return unauthorized(NEEDS_TOKEN);
    }
    let expected = match token.read() {
        Ok(expected) => expected,
        Err(error) => {
            tracing::error!(%error, "administrators cannot log in at the HTTP port");
            let why = "The token cannot be read: see the log of this node.\n";
            return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
        }
    };
    let refusal = if let Some(session) = session {
        let verdict = session.check(headers, &expected, unix_ms());
        if verdict == Verdict::Valid {
            return next.run(request).await;
        }
        let why = unauthorized("The login has ended. Log in again.\n");
        let refusal = ([(SET_COOKIE, session.delete_cookie(headers))], why).into_response();
        // A wrong proof may be a guess at the token, so it is treated like a wrong token.
        if verdict == Verdict::Ended {
            return refusal;
        }
        refusal
    } else if given_token.is_some_and(|given| given.as_ref() == expected.as_ref()) {
        request.extensions_mut().insert(ShownToken(expected));
        return next.run(request).await;
    } else {
        unauthorized("The token is wrong.\n")
    };
    token.log_wrong_token(from);
    tokio::time::sleep(WRONG_TOKEN_DELAY).await;
    refusal
}

/// Handles `/api/session`, which starts a session and replies with its handle. This requires the
/// token itself, so that a session cannot be extended.
pub(crate) async fn start_session(
    token: Option<Extension<ShownToken>>,
    headers: HeaderMap,
) -> Response {
    let Some(Extension(ShownToken(token))) = token else { return unauthorized(NEEDS_TOKEN) };
    match Handle::new(unix_ms()) {
        Some(handle) => {
            ([(SET_COOKIE, handle.set_cookie(&headers, &token))], handle.0).into_response()
        }
        None => {
            let why = "The login failed, because the system provides no random numbers.\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

/// Handles `/api/logout`, which makes the browser delete the cookie of the request's session.
pub(crate) async fn end_session(headers: HeaderMap) -> Response {
    let cookie = session_handle(&headers).map(|it| [(SET_COOKIE, it.delete_cookie(&headers))]);
    (cookie, "You are logged out.\n").into_response()
}

fn unauthorized(why: &'static str) -> Response {
    (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Bearer")], why).into_response()
}

fn session_handle(headers: &HeaderMap) -> Option<Handle> {
    credentials(headers, "Session ").map(|handle| Handle(String::from_utf8_lossy(handle).into()))
}

/// Returns the part of the `Authorization` header that follows `scheme`.
fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a [u8]> {
    headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(scheme.as_bytes()).map(<[u8]>::trim_ascii)
}

// Rejection of requests from other sites' pages.
//
// A browser lets a page read only from its own site, which it identifies by host name. An attacker
// can get around this by making their own name resolve to this port's address (DNS rebinding). The
// only sign of that is the attacker's name in the `Host` header. The dashboard must therefore be
// opened by an IP address, by a name that the operator has allowed, or by a name without dots,
// which no site on the internet has.
//
// A page can also send data to another site. The `Origin` header then names the page's site, which
// must be this one. A proxy may terminate TLS at a different port, and may rewrite the `Host`
// header. An origin with an allowed name is therefore accepted regardless of its port and of
// `Host`.

/// Middleware that rejects requests from pages served by another site. `allowed` lists the
/// additional names of this site.
pub(crate) async fn reject_cross_site(
    State(allowed): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    if !is_allowed_host(&allowed, headers, request.uri()) {
        let why = "Open the dashboard by its IP address or by a name without dots. To open it by \
                   another name, start this node with --http-host NAME.\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    if !is_allowed_origin(&allowed, headers) {
        let why = "Cross-site requests are not allowed. If the page is served through a proxy, start \
             this node with --http-host and the host name of the page.\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    next.run(request).await
}

/// Like `reject_cross_site`, but only for browsers, since programs such as Prometheus may address a
/// node by any name. Browsers are recognized by the `Accept-Language` header, which only they send
/// and which a page cannot suppress.
pub(crate) async fn reject_cross_site_browsers(
    allowed: State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    match request.headers().contains_key(ACCEPT_LANGUAGE) {
        true => reject_cross_site(allowed, request, next).await,
        false => next.run(request).await,
    }
}

/// Returns whether the request addresses this port by an IP address, a name without dots, or an
/// `allowed` name.
fn is_allowed_host(allowed: &[String], headers: &HeaderMap, uri: &Uri) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    host.as_ref().or(uri.authority()).is_some_and(|authority| {
        let name = authority.host().trim_start_matches('[').trim_end_matches(']');
        let is_local = !name.contains('.') && !name.is_empty() || name.parse::<IpAddr>().is_ok();
        is_local || is_allowed(allowed, authority)
    })
}

/// Returns whether the request comes from a page of this site, or from no page at all.
fn is_allowed_origin(allowed: &[String], headers: &HeaderMap) -> bool {
    headers.get(ORIGIN).is_none_or(|origin| {
        let site = origin.to_str().ok().and_then(|origin| Some(origin.split_once("://")?.1));
        site.is_some_and(|site| {
            let is_here = headers.get(HOST).is_some_and(|host| host == site);
            is_here || site.parse::<Authority>().is_ok_and(|site| is_allowed(allowed, &site))
        })
    })
}

fn is_allowed(allowed: &[String], authority: &Authority) -> bool {
    allowed.iter().any(|name| name.eq_ignore_ascii_case(authority.host()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_could_be_guessed_is_refused() {
        let file = std::env::temp_dir().join(format!("store-token-{}", std::process::id()));
        let token = Token::new(file.clone());
        assert!(token.read().unwrap_err().to_string().contains("store-token"), "there is no file");
        for (text, is_good) in [
            ("0123456789abcdef\n", true),
            ("0123456789abcde\n", false),
            ("", false),
            ("one word and another\n", false),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(token.read().is_ok(), is_good, "{text:?}");
        }
        std::fs::remove_file(file).unwrap();
    }

    const ALLOWED: [&str; 2] = ["store.example.com", "other.example.com"];

    fn allowed() -> Vec<String> {
        ALLOWED.map(str::to_owned).into()
    }

    #[test]
    fn other_sites_cannot_read_the_dashboard() {
        let is_own = |host: &str, allowed: &[String]| {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            is_allowed_host(allowed, &headers, &Uri::from_static("/"))
        };
        for host in ["127.0.0.1:5080", "localhost:5080", "lb", "[::1]:5080", "10.0.0.1"] {
            assert!(is_own(host, &[]), "{host}");
        }
        for host in ["store.example.com", "Store.Example.com:8443", "other.example.com"] {
            assert!(is_own(host, &allowed()) && !is_own(host, &[]), "{host}");
        }
        for host in [
            "evil.example",
            "127.0.0.1.evil.example:5080",
            "localhost.evil.example",
            "store.example.com.evil.example",
            "evil.store.example.com",
            "store.example.com@evil.example",
            "example.com",
            "",
        ] {
            assert!(!is_own(host, &allowed()), "{host}");
        }
        assert!(!is_allowed_host(&allowed(), &HeaderMap::new(), &Uri::from_static("/")), "no host");
    }

    #[test]
    fn pages_of_other_sites_cannot_send_anything() {
        let is_own = |origin: &str, host: &str| {
            let headers = [(HOST, host), (ORIGIN, origin)];
            let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
            is_allowed_origin(&allowed(), &HeaderMap::from_iter(headers))
        };
        assert!(is_own("http://lb:5080", "lb:5080") && is_allowed_origin(&[], &HeaderMap::new()));
        // A proxy may forward the name without its port, or replace it with this port's address.
        for host in ["store.example.com", "127.0.0.1:5080"] {
            assert!(is_own("https://store.example.com", host), "{host}");
            assert!(is_own("https://store.example.com:8443", host), "{host}");
        }
        for origin in [
            "http://evil.example",
            "https://store.example.com.evil.example",
            "http://lb",
            "http://lb:80",
            "null",
            "",
        ] {
            assert!(!is_own(origin, "lb:5080"), "{origin}");
        }
    }
}
