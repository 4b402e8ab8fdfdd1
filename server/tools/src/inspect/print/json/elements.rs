//! The elements of collections in JSON.

use model::commands::double_text;
use serde::ser::{Serialize, SerializeMap, SerializeSeq, SerializeStruct, Serializer};

use crate::inspect::print::elements::{Element, Elements, ShownSplice};
use crate::inspect::print::escapes::hex_text;

impl Serialize for Elements<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(None)?;
        self.each(|element| list.serialize_element(&element))?;
        list.end()
    }
}

impl Serialize for ShownSplice<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Splice", 4)?;
        if let Some(at) = self.at {
            object.serialize_field("at", &at)?;
        }
        object.serialize_field("removed", &self.removed)?;
        object.serialize_field("inserted", &self.inserted)?;
        object.serialize_field("elements", &self.elements)?;
        object.end()
    }
}

impl Serialize for Element<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = Object(serializer.serialize_map(None)?);
        object.element(self)?;
        object.0.end()
    }
}

struct Object<M>(M);

impl<M: SerializeMap> Object<M> {
    fn element(&mut self, element: &Element<'_>) -> Result<(), M::Error> {
        match *element {
            Element::Value(value) => self.bytes("value", value),
            Element::Member { member, score } => {
                self.bytes("member", member)?;
                // A string, because JSON's numbers have no infinity.
                self.maybe("score", score.map(double_text))
            }
            Element::Field { name, value, deadline_ms } => {
                self.bytes("name", name)?;
                self.bytes("value", value)?;
                self.maybe("deadline_ms", deadline_ms)
            }
            Element::Deadline { name, deadline_ms } => {
                self.bytes("name", name)?;
                self.put("deadline_ms", deadline_ms)
            }
            Element::Entry(entry) => {
                self.put("kind", "entry")?;
                self.put("id", entry.id.to_string())?;
                let field = |(name, value)| Element::Field { name, value, deadline_ms: None };
                match entry.values_without_names() {
                    Some(values) => self.bytes("packed", values),
                    None => self.put("fields", Vec::from_iter(entry.fields().map(field))),
                }
            }
            Element::LastId(id) => {
                self.put("kind", "last-id")?;
                self.put("id", id.to_string())
            }
            Element::Group { name, group } => {
                self.put("kind", "group")?;
                self.bytes("name", name)?;
                self.put("last_id", group.last_id.to_string())?;
                self.maybe("entries_read", group.entries_read)
            }
            Element::Consumer { name, group, consumer } => {
                self.put("kind", "consumer")?;
                self.bytes("name", name)?;
                group.map_or(Ok(()), |group| self.bytes("group", group))?;
                self.put("seen_ms", consumer.seen_ms)
            }
            Element::Pending { owner, pending } => {
                self.put("kind", "pending")?;
                self.put("id", pending.id.to_string())?;
                if let Some((group, consumer)) = owner {
                    self.bytes("group", group)?;
                    self.bytes("consumer", consumer)?;
                }
                self.put("delivered_ms", pending.delivered_ms)?;
                self.put("deliveries", pending.deliveries)
            }
        }
    }

    fn put(&mut self, name: &str, value: impl Serialize) -> Result<(), M::Error> {
        self.0.serialize_entry(name, &value)
    }

    fn maybe(&mut self, name: &str, value: Option<impl Serialize>) -> Result<(), M::Error> {
        value.map_or(Ok(()), |value| self.put(name, value))
    }

    fn bytes(&mut self, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
        match str::from_utf8(bytes) {
            Ok(text) => self.put(name, text),
            Err(_) => self.put(&format!("{name}_hex"), hex_text(bytes)),
        }
    }
}
