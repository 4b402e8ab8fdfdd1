//! Compares the items of a Redis with those of a cluster. It reads both by ordinary commands, so it
//! does not depend on the reading of snapshots or on the replication.
//!
//! It leaves out what a Redis does not replicate: the count that a HyperLogLog has cached, consumers
//! without pending entries, and the times and counters of deliveries.

use std::hash::{BuildHasher, Hash, RandomState};
use std::time::Duration;

use common::os::time::unix_ms;
use model::operation::ItemType;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::left::place;
use super::reader::Reader;
use super::report::CopyError;
use crate::api::cluster::Cluster;
use crate::transfer::batch::WAITING;
use crate::transfer::element::Element;
use crate::transfer::pages::{Seen, read_large, read_small};
use crate::transfer::record::{Contents, Extended, Record};

/// Expiries count as equal within this time. Those of the Redis are read as remaining times.
const TOLERANCE_MS: u64 = 5000;

const MAX_EXAMPLES: usize = 10;

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of items that were compared.
    pub items: u64,
    /// Whether the time has ended before the last item.
    pub is_sample: bool,
    /// The number of differences.
    pub differences: u64,
    /// The first of them.
    pub examples: Vec<String>,
}

impl Comparison {
    pub(super) fn note(&mut self, difference: String) {
        self.differences += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(difference);
        }
    }
}

pub(super) struct Comparer<'a> {
    pub(super) cluster: &'a Cluster,
    /// The item size of the cluster.
    pub(super) limit: usize,
    /// What the cluster has in place of an expiry.
    pub(super) expiry_here: fn(u64) -> u64,
    /// What is tolerated besides [`TOLERANCE_MS`].
    pub(super) slack_ms: u64,
    pub(super) time_limit: Option<Duration>,
}

impl Comparer<'_> {
    pub(super) async fn run(&self, reader: &mut Reader) -> Result<Comparison, CopyError> {
        let (out, batches) = mpsc::channel(WAITING);
        let (left, comparison) = tokio::join!(reader.read(self.limit, out), self.take(batches));
        let mut comparison = comparison?;
        left?.lines().into_iter().for_each(|line| comparison.note(line));
        Ok(comparison)
    }

    async fn take(
        &self,
        mut batches: mpsc::Receiver<Vec<Record>>,
    ) -> Result<Comparison, CopyError> {
        let began = Instant::now();
        let hasher = RandomState::new();
        let mut comparison = Comparison::default();
        let mut unfinished = None;
        while let Some(batch) = batches.recv().await {
            if self.time_limit.is_some_and(|limit| began.elapsed() >= limit) {
                return Ok(Comparison { is_sample: true, ..comparison });
            }
            // A batch has items of one database, or one part of a collection.
            let db = batch.first().map_or(0, Record::db);
            let soon_ms = self.soon_ms();
            let (mut keys, mut wanted) = (Vec::new(), Vec::new());
            for record in batch {
                let ends_item = record.ends_item();
                let Record::Extended(item) = record else { continue };
                let summary = unfinished.get_or_insert_with(|| Summary::new(&hasher, soon_ms));
                summary.add(&item, self.expiry_here);
                if ends_item {
                    wanted.extend(unfinished.take());
                    keys.push(item.key);
                }
            }
            if keys.is_empty() {
                continue;
            }
            let all = read_small(self.cluster, db, &keys).await?;
            for ((key, wanted), mut seen) in keys.iter().zip(wanted).zip(all) {
                if let Seen::Unfinished = seen {
                    seen = read_large(self.cluster, db, key).await?;
                }
                comparison.items += 1;
                if let Some(what) = self.difference(&wanted, seen)? {
                    comparison.note(format!("{} {what}", place(db, key)));
                }
            }
        }
        Ok(comparison)
    }

    /// What expires before this time may be gone on one side.
    fn soon_ms(&self) -> u64 {
        (self.expiry_here)(unix_ms() + TOLERANCE_MS + self.slack_ms)
    }

    fn difference(&self, wanted: &Summary<'_>, seen: Seen) -> Result<Option<&str>, CopyError> {
        let Seen::Item(mut whole, _) = seen else {
            let ends = wanted.expires_ms.is_some_and(|at_ms| at_ms < self.soon_ms());
            return Ok((wanted.elements > 0 && !ends).then_some("is missing in the cluster"));
        };
        let mut found = Summary::new(wanted.hasher, wanted.soon_ms);
        while let Some(part) = whole.next_earlier()? {
            found.add(&part, |at_ms| at_ms);
        }
        found.add(&whole.last, |at_ms| at_ms);
        let tolerance_ms = TOLERANCE_MS + self.slack_ms;
        let key_gap_ms = wanted.expires_ms.unwrap_or(0).abs_diff(found.expires_ms.unwrap_or(0));
        let field_gap_ms = wanted.fields_ms.abs_diff(found.fields_ms) / found.elements.max(1);
        Ok(if wanted.sum != found.sum {
            Some("has another value")
        } else {
            (field_gap_ms.max(key_gap_ms.into()) > tolerance_ms.into()).then_some("has another TTL")
        })
    }
}

/// What is compared of an item.
struct Summary<'a> {
    hasher: &'a RandomState,
    /// Fields that expire before this time are left out.
    soon_ms: u64,
    elements: u128,
    /// The sum of their hashes.
    sum: u64,
    expires_ms: Option<u64>,
    /// The sum of the expiries of its fields.
    fields_ms: u128,
}

impl<'a> Summary<'a> {
    fn new(hasher: &'a RandomState, soon_ms: u64) -> Self {
        Summary { hasher, soon_ms, elements: 0, sum: 0, expires_ms: None, fields_ms: 0 }
    }

    fn add(&mut self, part: &Extended, expiry: fn(u64) -> u64) {
        self.expires_ms = part.expires_ms.map(expiry);
        let (item_type, elements) = match &part.contents {
            Contents::String(value) if value.starts_with(b"HYLL") && value.len() > 16 => {
                return self.hash(("sketch", &value[..8], &value[16..]));
            }
            Contents::String(value) => return self.hash(("string", value)),
            Contents::Collection(item_type, elements) => (*item_type, elements),
        };
        for element in elements {
            match element {
                _ if item_type == ItemType::List => self.hash(("list", self.elements, element)),
                Element::Member(_) | Element::Entry(_) | Element::Field(.., None) => {
                    self.hash(element);
                }
                // Versions write the same score in several ways. The sum makes -0 a 0.
                Element::Scored(member, score) => {
                    let score = score.parse::<f64>().map(|score| (score + 0.0).to_bits());
                    self.hash(("score", member, score.ok()));
                }
                Element::Field(name, value, Some(at_ms)) if expiry(*at_ms) >= self.soon_ms => {
                    self.fields_ms += u128::from(expiry(*at_ms));
                    self.hash(("expiring", name, value));
                }
                Element::Field(..) | Element::Consumer(_) => {}
                Element::Group(it) => self.hash(("group", &it.name, &it.last_id)),
                Element::Pending(it) => self.hash(("pending", &it.group, &it.id, &it.consumer)),
                Element::Past(it) => self.hash(("past", &it.last_id)),
            }
        }
    }

    fn hash(&mut self, element: impl Hash) {
        self.sum = self.sum.wrapping_add(self.hasher.hash_one(element));
        self.elements += 1;
    }
}
