//! The token of administrators. Each of their requests has it in a header, which no page of another
//! site, no form and no link can set:
//!
//! ```text
//! Authorization: Bearer 5f1c0a...
//! ```

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, HeaderMap, WWW_AUTHENTICATE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base::telemetry::audit;
use ring::digest::{Digest, SHA256, digest};

/// The shortest token. Nobody guesses 16 random characters.
const MIN_BYTES: usize = 16;

/// A wrong token is answered after this time.
const PENALTY: Duration = Duration::from_millis(500);

/// Wrong tokens take one line of the log in this time, so that nobody fills it with them.
const ONE_LINE_IN: Duration = Duration::from_secs(1);

/// The file with the token.
pub(crate) struct Token {
    file: PathBuf,
    wrong: Mutex<WrongTokens>,
}

/// The wrong tokens that the log does not have yet.
#[derive(Default)]
struct WrongTokens {
    count: u64,
    last_line: Option<Instant>,
}

impl Token {
    /// The token in `file`.
    pub(crate) fn of(file: PathBuf) -> Self {
        Token { file, wrong: Mutex::default() }
    }

    /// Reads the file, which may have changed. Digests are compared instead of the tokens, so the
    /// duration of a comparison reveals nothing about the token.
    ///
    /// # Errors
    /// The file cannot be read, or its token could be guessed.
    pub(crate) fn read(&self) -> io::Result<Digest> {
        let file = self.file.display();
        let text = base::input::text_file::read_decoded(&self.file)
            .map_err(|error| io::Error::new(error.kind(), format!("{file}: {error}")))?;
        let token = text.trim_ascii();
        if token.len() < MIN_BYTES || !token.iter().all(u8::is_ascii_graphic) {
            return Err(io::Error::other(format!(
                "{file}: a token is one line of at least {MIN_BYTES} letters and digits; `openssl \
                 rand -hex 32` makes one"
            )));
        }
        Ok(digest(&SHA256, token))
    }

    /// Notes a wrong token in the audit log.
    fn note_wrong(&self, from: SocketAddr) {
        let mut wrong = self.wrong.lock().unwrap_or_else(PoisonError::into_inner);
        wrong.count += 1;
        if wrong.last_line.is_none_or(|last| last.elapsed() >= ONE_LINE_IN) {
            audit::note("http", from, &format!("wrong token, {} since the last line", wrong.count));
            *wrong = WrongTokens { count: 0, last_line: Some(Instant::now()) };
        }
    }
}

/// Lets only requests with the token pass.
pub(crate) async fn demand(
    State(token): State<Arc<Token>>,
    Extension(from): Extension<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let refuse = |why: &'static str| {
        (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Bearer")], why).into_response()
    };
    let Some(told) = bearer(request.headers()) else {
        return refuse("This needs the token: Authorization: Bearer TOKEN\n");
    };
    match token.read() {
        Ok(right) if right.as_ref() == digest(&SHA256, told).as_ref() => next.run(request).await,
        Ok(_) => {
            token.note_wrong(from);
            tokio::time::sleep(PENALTY).await;
            refuse("The token is wrong.\n")
        }
        Err(error) => {
            tracing::error!(%error, "administrators cannot log in at the HTTP port");
            let why = "The token cannot be read: see the log of this node.\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(b"Bearer ").map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_could_be_guessed_is_refused() {
        let file = std::env::temp_dir().join(format!("store-token-{}", std::process::id()));
        let token = Token::of(file.clone());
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
}
