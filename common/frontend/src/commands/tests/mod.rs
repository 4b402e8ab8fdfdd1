//! Tests of the decoder in isolation. The tests play the roles of the port and the server.

mod commands;
mod parsing;

mod tracking;

use bytes::BytesMut;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::response::Response;
use model::transaction::{Reply, Scope, Transaction};

use super::RedisDecoder;
use protocol::{BatchEnd, Decoder, Login, Notice, Parsed, Protocol, Replies};

/// A test connection. Its only user is `shop`, with the password `pw` and the prefix `shop/`.
struct Connection {
    decoder: RedisDecoder,
    input: BytesMut,
    /// The simulated server reply to every transaction whose reply the decoder inspects.
    reply: Reply,
    has_users: bool,
    is_closed: bool,
}

impl Connection {
    fn open() -> Self {
        let mut connection = Connection { has_users: false, ..Connection::with_users() };
        connection.decoder.admit(DEFAULT_MAX_VALUE_BYTES);
        connection
    }

    fn with_users() -> Self {
        let decoder = RedisDecoder::before_login();
        let input = BytesMut::new();
        Connection { decoder, input, reply: numbers(&[7, 1, 0]), has_users: true, is_closed: false }
    }

    /// Decodes `bytes` and returns one line for each request: a description of its transaction, or
    /// its reply.
    fn send(&mut self, bytes: impl AsRef<[u8]>) -> Vec<String> {
        self.input.extend_from_slice(bytes.as_ref());
        let mut shown = Vec::new();
        while !self.is_closed {
            let request = match self.decoder.decode(&mut self.input) {
                Parsed::Incomplete if self.decoder.is_paused() => continue,
                Parsed::Incomplete => break,
                Parsed::Request(request) => request,
                Parsed::Login(login) => self.log_in(&login),
                Parsed::Shutdown { .. } => panic!("RESP has no shutdown"),
                Parsed::Broken => {
                    self.is_closed = true;
                    break;
                }
            };
            shown.push(self.answer(&request));
            self.is_closed = self.decoder.ends_batch() == Some(BatchEnd::Closes);
        }
        shown
    }

    fn log_in(&mut self, login: &Login) -> Request {
        match login {
            Login::End => self.decoder.notice_request(Notice::LoggedOut, false),
            _ if !self.has_users => self.decoder.notice_request(Notice::NoLogins, false),
            Login::Password { name, password } if name == "shop" && password == "pw" => {
                let request = self.decoder.notice_request(Notice::LoggedIn, false);
                self.decoder.set_user(Scope {
                    prefix: "shop/".into(),
                    is_read_only: false,
                    rules: None,
                });
                self.decoder.admit(DEFAULT_MAX_VALUE_BYTES);
                request
            }
            _ => self.decoder.notice_request(Notice::LoginFailed, false),
        }
    }

    fn answer(&mut self, request: &Request) -> String {
        let mut out = Replies::default();
        let Some(transaction) = request.transaction() else {
            Protocol::Resp.encode(request, Response::Done, &mut out);
            return text(out);
        };
        let Some(awaited) = self.decoder.awaited().cloned() else { return show(transaction) };
        assert_eq!(self.decoder.ends_batch(), Some(BatchEnd::AwaitsReply));
        Protocol::Resp.encode(request, Response::Replied(&self.reply), &mut out);
        awaited.process_reply(&mut out);
        format!("{} => {}", show(transaction), text(out))
    }

    /// Sends each line and checks the result. An expectation that ends with `...` matches as a
    /// prefix.
    #[track_caller]
    fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (line, expected) in exchanges {
            let shown = self.send(format!("{line}\r\n")).join(" | ");
            match expected.strip_suffix("...") {
                Some(start) => assert!(shown.starts_with(start), "{line}: {shown}"),
                None => assert_eq!(shown, *expected, "{line}"),
            }
        }
    }
}

fn numbers(numbers: &[i64]) -> Reply {
    Reply::Array(numbers.iter().copied().map(Reply::Integer).collect())
}

fn text(replies: Replies) -> String {
    String::from_utf8_lossy(&replies.into_text()).replace("\r\n", " ").trim_end().to_owned()
}

/// Formats a transaction, for example as `Resp2 db0 if 0/k Unchanged { .. } [GET,k]`.
fn show(transaction: &Transaction) -> String {
    let parts = transaction.parts();
    let mut shown = format!("{:?} db{}", transaction.form, parts.db);
    for condition in parts.conditions() {
        let key = condition.key.escape_ascii();
        shown += &format!(" if {}/{key} {:?}", condition.db, condition.test);
    }
    for words in parts.commands() {
        let words: Vec<_> = words.map(|word| word.escape_ascii().to_string()).collect();
        shown += &format!(" [{}]", words.join(","));
    }
    shown
}

/// Encodes a command as a RESP array, as client libraries do.
fn array(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}
