//! JSON values that know their place in the file, for error messages.
//!
//! Many errors concern several values, such as a pid that is given twice, and are found after the
//! parsing. serde_path_to_error knows a place only while it parses, so it could not name theirs.

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::ConfigError;
use crate::input::Address;
use crate::os::dns::Remote;

/// The whole file.
pub(super) struct Document<'a> {
    pub(super) path: &'a Path,
    pub(super) text: &'a str,
}

/// A value in the file, with its path.
pub(super) struct Node<'a> {
    document: &'a Document<'a>,
    raw: &'a RawValue,
    /// The path, such as `object.Servers[1].url`; empty at the top.
    field: String,
}

impl<'a> Document<'a> {
    /// The outermost value. This checks the syntax of the whole file.
    pub(super) fn root(&'a self) -> Result<Node<'a>, ConfigError> {
        match serde_json::from_str(self.text) {
            Ok(raw) => Ok(Node { document: self, raw, field: String::new() }),
            Err(error) => Err(ConfigError::Syntax {
                path: self.path.to_owned(),
                line: error.line(),
                column: error.column(),
                problem: without_position(&error),
            }),
        }
    }
}

impl<'a> Node<'a> {
    /// Creates an error about this value.
    pub(super) fn error(&self, problem: &str) -> ConfigError {
        self.error_at(&self.field, problem)
    }

    fn error_at(&self, field: &str, problem: &str) -> ConfigError {
        // The raw text is a slice of the file's text, so the difference of the two addresses is its
        // offset.
        let offset = self.raw.get().as_ptr().addr() - self.document.text.as_ptr().addr();
        let before = &self.document.text.as_bytes()[..offset];
        ConfigError::Field {
            path: self.document.path.to_owned(),
            line: 1 + before.iter().filter(|&&byte| byte == b'\n').count(),
            field: if field.is_empty() { "the file".to_owned() } else { field.to_owned() },
            problem: problem.to_owned(),
        }
    }

    fn read<T: Deserialize<'a>>(&self, expected: &str) -> Result<T, ConfigError> {
        serde_json::from_str(self.raw.get())
            .map_err(|_| self.error(&format!("expected {expected}, found {}", self.shown())))
    }

    /// The value, shortened for a message.
    fn shown(&self) -> String {
        let text = self.raw.get();
        match text.char_indices().nth(40) {
            Some((end, _)) => format!("{}...", &text[..end]),
            None => text.to_owned(),
        }
    }

    /// The fields of an object, in their order. A duplicate field is an error.
    pub(super) fn fields(&self) -> Result<Vec<(String, Node<'a>)>, ConfigError> {
        let Fields(fields) = self.read("an object")?;
        let mut nodes: Vec<(String, Node<'a>)> = Vec::with_capacity(fields.len());
        for (name, raw) in fields {
            let field =
                if self.field.is_empty() { name.clone() } else { format!("{}.{name}", self.field) };
            let node = Node { document: self.document, raw, field };
            if nodes.iter().any(|(other, _)| *other == name) {
                return Err(node.error("is there twice; remove one"));
            }
            nodes.push((name, node));
        }
        Ok(nodes)
    }

    /// A field of an object, if it is there.
    pub(super) fn optional(&self, name: &str) -> Result<Option<Node<'a>>, ConfigError> {
        let fields = self.fields()?;
        Ok(fields.into_iter().find(|(other, _)| other == name).map(|(_, node)| node))
    }

    /// A field of an object.
    pub(super) fn required(&self, name: &str) -> Result<Node<'a>, ConfigError> {
        let missing = || self.error_at(&format!("{}.{name}", self.field), "is missing");
        self.optional(name)?.ok_or_else(missing)
    }

    /// The items of an array.
    pub(super) fn items(&self) -> Result<Vec<Node<'a>>, ConfigError> {
        let items: Vec<&'a RawValue> = self.read("an array")?;
        let node = |(index, raw)| Node {
            document: self.document,
            raw,
            field: format!("{}[{index}]", self.field),
        };
        Ok(items.into_iter().enumerate().map(node).collect())
    }

    /// A whole number, 0 or above.
    pub(super) fn unsigned(&self) -> Result<u64, ConfigError> {
        self.read("a whole number from 0 on")
    }

    /// An address as `"ip:port"` or `"name:port"`. A name is not looked up yet.
    pub(super) fn remote(&self) -> Result<Remote, ConfigError> {
        let text: String = self.read("an address as \"ip:port\" or \"name:port\"")?;
        let digits = text.trim().rsplit_once(':').unwrap_or_default().1;
        if digits.parse::<u64>().is_ok_and(|port| port > u16::MAX.into()) {
            return Err(self.error(&format!("port {digits} is above 65535")));
        }
        let address = Address::parse(&text).ok().filter(|address| address.port.is_some());
        let Some(remote) = address.and_then(|address| address.remote(0)) else {
            return Err(self.error(&format!(
                "expected an address as \"ip:port\" or \"name:port\", found {}",
                self.shown()
            )));
        };
        match remote {
            _ if remote.address().port() == 0 => {
                Err(self.error("port 0 is not an address that others can reach"))
            }
            Remote::Address(address) if address.ip().is_unspecified() => Err(self.error(&format!(
                "{} means every address of a host; name the one at which others reach it",
                address.ip()
            ))),
            remote => Ok(remote),
        }
    }
}

/// Removes the position from the message. The JSON reader counts lines from where it started, and
/// our own message names the right place.
fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rfind(" at line ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

/// The fields of an object in their order, including duplicates.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder<'a>(PhantomData<&'a ()>);

        impl<'de> Visitor<'de> for InOrder<'de> {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }

        deserializer.deserialize_map(InOrder(PhantomData))
    }
}
