//! The member of a line that has the elements of a collection.

use std::collections::{HashMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::transfer::element::{Consumer, Element, Group, Past, Pending, StreamEntry};
use crate::transfer::text::{Pairs, Text};

/// A dump has scores as strings, because JSON has no infinity, and its readers round numbers.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a score must be a number or a string")]
pub(super) enum Score {
    Text(String),
    Number(serde_json::Number),
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Stream {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) entries: Option<Vec<StreamEntry>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<Group>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumers: Vec<Consumer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending: Vec<Pending>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_added: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deleted_id: Option<String>,
}

/// Elements by their kinds. Only those of one type are filled.
#[derive(Default)]
pub(super) struct Sorted {
    pub(super) is_base64: bool,
    pub(super) members: Vec<Text>,
    pub(super) scores: Vec<(Text, Score)>,
    pub(super) fields: Vec<(Text, Text)>,
    pub(super) expiries: Vec<(Text, u64)>,
    pub(super) stream: Stream,
}

impl Sorted {
    /// As text if all names and values are UTF-8, otherwise all in base64.
    pub(super) fn of(mut elements: Vec<Element>) -> Sorted {
        let is_base64 =
            elements.iter().flat_map(Element::texts).any(|it| str::from_utf8(it).is_err());
        if is_base64 {
            for text in elements.iter_mut().flat_map(Element::texts_mut) {
                text.0 = STANDARD.encode(&text.0).into_bytes();
            }
        }
        let mut sorted = Sorted { is_base64, ..Sorted::default() };
        elements.into_iter().for_each(|element| sorted.push(element));
        sorted
    }

    fn push(&mut self, element: Element) {
        match element {
            Element::Member(member) => self.members.push(member),
            Element::Scored(member, score) => self.scores.push((member, Score::Text(score))),
            Element::Field(name, value, expires_ms) => {
                self.expiries.extend(expires_ms.map(|at_ms| (name.clone(), at_ms)));
                self.fields.push((name, value));
            }
            Element::Entry(entry) => self.stream.entries.get_or_insert_default().push(entry),
            Element::Group(group) => self.stream.groups.push(group),
            Element::Consumer(consumer) => self.stream.consumers.push(consumer),
            Element::Pending(pending) => self.stream.pending.push(pending),
            Element::Past(past) => {
                self.stream.last_id = Some(past.last_id);
                self.stream.entries_added = past.entries_added;
                self.stream.max_deleted_id = past.max_deleted_id;
            }
        }
    }
}

/// Turns the texts of these elements from base64 into bytes.
pub(super) fn decode(elements: &mut [Element]) -> Result<(), base64::DecodeError> {
    for text in elements.iter_mut().flat_map(Element::texts_mut) {
        text.0 = STANDARD.decode(&text.0)?;
    }
    Ok(())
}

pub(super) fn of_members(members: Vec<Text>) -> Vec<Element> {
    members.into_iter().map(Element::Member).collect()
}

pub(super) fn of_scores(scores: Pairs<Score>) -> Vec<Element> {
    let element = |(member, score)| match score {
        Score::Text(score) => Element::Scored(member, score),
        Score::Number(score) => Element::Scored(member, score.to_string()),
    };
    scores.0.into_iter().map(element).collect()
}

/// An error says why they are no hash.
pub(super) fn of_fields(
    fields: Pairs<Text>,
    expiries: Option<Pairs<u64>>,
) -> Result<Vec<Element>, String> {
    let mut names = HashSet::new();
    if let Some((name, _)) = fields.0.iter().find(|(name, _)| !names.insert(name)) {
        return Err(format!("the hash has the field `{}` twice", name.escape_ascii()));
    }
    let expiries: HashMap<_, _> = expiries.into_iter().flat_map(|pairs| pairs.0).collect();
    if let Some(name) = expiries.keys().find(|name| !names.contains(name)) {
        return Err(format!("`field_expires_ms` has `{}`, which is no field", name.escape_ascii()));
    }
    let element = |(name, value): (Text, Text)| {
        let expires_ms = expiries.get(&name).copied();
        Element::Field(name, value, expires_ms)
    };
    Ok(fields.0.into_iter().map(element).collect())
}

/// An error says why it is no stream.
pub(super) fn of_stream(stream: Stream) -> Result<Vec<Element>, String> {
    let Stream { entries_added, max_deleted_id, .. } = stream;
    if stream.last_id.is_none() && (entries_added.is_some() || max_deleted_id.is_some()) {
        return Err("`entries_added` and `max_deleted_id` need a `last_id`".into());
    }
    let past = stream.last_id.map(|last_id| Past { last_id, entries_added, max_deleted_id });
    let mut elements: Vec<_> = stream.entries.into_iter().flatten().map(Element::Entry).collect();
    elements.extend(stream.groups.into_iter().map(Element::Group));
    elements.extend(stream.consumers.into_iter().map(Element::Consumer));
    elements.extend(stream.pending.into_iter().map(Element::Pending));
    elements.extend(past.map(Element::Past));
    Ok(elements)
}
