//! The fields of a hash as a JSON object. They keep their order.

use std::collections::HashSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Names with their values.
#[derive(Default)]
pub(super) struct Fields(Vec<(String, String)>);

type Raw = (Vec<u8>, Vec<u8>);

impl Fields {
    /// As text if all names and values are UTF-8, otherwise all in base64.
    pub(super) fn of(fields: &[Raw]) -> (Option<Self>, Option<Self>) {
        let text = |bytes: &[u8]| str::from_utf8(bytes).ok().map(str::to_owned);
        let texts = fields.iter().map(|(name, value)| Some((text(name)?, text(value)?)));
        if let Some(texts) = texts.collect() {
            return (Some(Fields(texts)), None);
        }
        let encode = |(name, value): &Raw| (STANDARD.encode(name), STANDARD.encode(value));
        (None, Some(Fields(fields.iter().map(encode).collect())))
    }

    /// The fields as bytes. An error says why they are no hash.
    pub(super) fn decode(self, is_base64: bool) -> Result<Vec<Raw>, String> {
        let bytes = |text: String| match is_base64 {
            true => STANDARD.decode(text).map_err(|error| format!("hash_base64: {error}")),
            false => Ok(text.into_bytes()),
        };
        let fields = self.0.into_iter().map(|(name, value)| Ok((bytes(name)?, bytes(value)?)));
        let fields = fields.collect::<Result<Vec<Raw>, String>>()?;
        let mut names = HashSet::new();
        if let Some((name, _)) = fields.iter().find(|(name, _)| !names.insert(name)) {
            return Err(format!("the hash has the field `{}` twice", name.escape_ascii()));
        }
        if fields.is_empty() { Err("a hash needs a field".into()) } else { Ok(fields) }
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Fields::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of fields with their values")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Fields, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
