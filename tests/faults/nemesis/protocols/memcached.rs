//! Encodes actions and decodes replies in memcached's text protocol.

use std::io;

use support::memcached::Connection;

use super::error;
use crate::nemesis::history::{Action, Answer};

pub(super) fn encode(key: &str, action: &Action) -> String {
    let store = |verb: &str, value: &str, token: &str| {
        format!("{verb} {key} 0 0 {}{token}\r\n{value}\r\n", value.len())
    };
    match action {
        Action::Get => format!("get {key}\r\n"),
        Action::Gets => format!("gets {key}\r\n"),
        Action::Set(value) => store("set", value, ""),
        Action::Add(value) => store("add", value, ""),
        Action::Append(value) => store("append", value, ""),
        Action::Cas { value, token, .. } => store("cas", value, &format!(" {token}")),
        Action::Delete => format!("delete {key}\r\n"),
        Action::Incr(delta) => format!("incr {key} {delta}\r\n"),
    }
}

/// Reads one answer.
pub(crate) fn read_answer(
    connection: &mut Connection,
    key: &str,
    action: &Action,
) -> io::Result<Answer> {
    let line = connection.line()?;
    if action.is_read() {
        return read_value(connection, line, key, action);
    }
    Ok(match line.as_str() {
        "STORED" => Answer::Stored,
        "NOT_STORED" => Answer::NotStored,
        "EXISTS" => Answer::Exists,
        "NOT_FOUND" => Answer::NotFound,
        "DELETED" => Answer::Deleted,
        "CLIENT_ERROR cannot increment or decrement non-numeric value" => Answer::NotANumber,
        text => match text.parse() {
            Ok(number) => Answer::Number(number),
            Err(_) => error(line),
        },
    })
}

fn read_value(
    connection: &mut Connection,
    line: String,
    key: &str,
    action: &Action,
) -> io::Result<Answer> {
    let words: Vec<_> = line.split(' ').collect();
    match words.as_slice() {
        ["END"] => Ok(Answer::Value(None)),
        ["VALUE", name, "0", length, token @ ..] if *name == key => {
            let value = connection.line()?;
            let end = connection.line()?;
            let token = token.first().and_then(|token| token.parse().ok());
            match (end.as_str(), action, token) {
                _ if length.parse() != Ok(value.len()) => Ok(Answer::Unexpected(line)),
                ("END", Action::Get, None) => Ok(Answer::Value(Some(value))),
                ("END", Action::Gets, Some(token)) => Ok(Answer::Token(value, token)),
                _ => Ok(Answer::Unexpected(end)),
            }
        }
        _ => Ok(error(line)),
    }
}
