//! The entries of collections, as the elements that clients know.
//!
//! Elements are visited one by one, because a collection may have millions. An entry of the log is
//! read by itself, so it lacks what only the rest of a tree tells, such as a consumer's group.

use model::collections::types::{
    Consumer, FieldDeadlines, Group, Hash, List, Pending, Set, SortedSet, Stream, StreamEntry,
    StreamId, StreamPart, Type,
};
use model::collections::{Collection, Entries, Entry, Splice};
use model::operation::{ItemType, Stamp};
use model::transaction::{Base, Spliced};

/// Something that a collection has. Deadlines are Unix milliseconds.
pub(super) enum Element<'a> {
    /// An element of a list, or a chunk of a string.
    Value(&'a [u8]),
    /// A member of a set, or of a sorted set.
    Member {
        member: &'a [u8],
        score: Option<f64>,
    },
    Field {
        name: &'a [u8],
        value: &'a [u8],
        deadline_ms: Option<u64>,
    },
    /// The log has a field's deadline apart from the field.
    Deadline {
        name: &'a [u8],
        deadline_ms: u64,
    },
    Entry(StreamEntry<'a>),
    LastId(StreamId),
    Group {
        name: &'a [u8],
        group: Group,
    },
    Consumer {
        name: &'a [u8],
        group: Option<&'a [u8]>,
        consumer: Consumer,
    },
    /// `owner` has the names of the group and the consumer.
    Pending {
        owner: Option<(&'a [u8], &'a [u8])>,
        pending: Pending,
    },
}

/// Some elements of one type.
pub(super) struct Elements<'a> {
    item_type: ItemType,
    stamp: Stamp,
    source: Source<'a>,
}

enum Source<'a> {
    Whole(Collection),
    /// Some entries of a tree.
    Inserted {
        entries: Entries<'a>,
        common_names: &'a [u8],
    },
}

impl Elements<'_> {
    /// All that a collection has at the time of `stamp`.
    pub(super) fn of(item_type: ItemType, collection: Collection, stamp: Stamp) -> Self {
        Elements { item_type, stamp, source: Source::Whole(collection) }
    }

    pub(super) fn each<E>(&self, visit: impl FnMut(Element<'_>) -> Result<(), E>) -> Result<(), E> {
        match &self.source {
            Source::Whole(collection) => self.each_of_whole(collection.clone(), visit),
            Source::Inserted { entries, common_names } => {
                entries.filter_map(|entry| self.in_tree(entry, common_names)).try_for_each(visit)
            }
        }
    }

    fn each_of_whole<E>(
        &self,
        all: Collection,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.item_type {
            ItemType::String => Ok(()),
            ItemType::List => {
                List::of(all).range(0..usize::MAX).map(Element::Value).try_for_each(visit)
            }
            ItemType::Set => Set::of(all)
                .members()
                .try_for_each(|member| visit(Element::Member { member, score: None })),
            ItemType::SortedSet => SortedSet::of(all).members().try_for_each(|(member, score)| {
                visit(Element::Member { member, score: Some(score) })
            }),
            ItemType::Hash => {
                let mut hash = Hash::of(all);
                hash.hide_expired(self.stamp.clock_ms);
                hash.fields().try_for_each(|(name, value)| {
                    let deadline_ms =
                        hash.deadline_ms(name).map(|ms| self.stamp.deadline_in_unix_ms(ms));
                    visit(Element::Field { name, value, deadline_ms })
                })
            }
            ItemType::Stream => each_of_stream(&Stream::of(all), visit),
        }
    }

    /// `None` for an entry of an index.
    fn in_tree<'e>(&self, entry: Entry<'e>, common_names: &'e [u8]) -> Option<Element<'e>> {
        Some(match self.item_type {
            ItemType::String | ItemType::List => Element::Value(entry.value),
            ItemType::Set => Element::Member { member: Set::member_in(entry), score: None },
            ItemType::SortedSet => {
                let (member, score) = SortedSet::member_in(entry)?;
                Element::Member { member, score: Some(score) }
            }
            ItemType::Hash => match Hash::field_in(entry) {
                Some((name, value)) => Element::Field { name, value, deadline_ms: None },
                None => {
                    let (name, ms) = FieldDeadlines::deadline_in(entry)?;
                    Element::Deadline { name, deadline_ms: self.stamp.deadline_in_unix_ms(ms) }
                }
            },
            ItemType::Stream => match StreamPart::of(entry, common_names)? {
                StreamPart::CommonNames(_) => return None,
                StreamPart::Entry(entry) => Element::Entry(entry),
                StreamPart::Group(name, group) => Element::Group { name, group },
                StreamPart::Consumer(name, consumer) => {
                    Element::Consumer { name, group: None, consumer }
                }
                StreamPart::Pending(pending) => Element::Pending { owner: None, pending },
            },
        })
    }
}

fn each_of_stream<E>(
    stream: &Stream,
    mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let all = StreamId::MIN..=StreamId::MAX;
    stream.range(all.clone()).map(Element::Entry).try_for_each(&mut visit)?;
    visit(Element::LastId(stream.last_id()))?;
    for (group_name, group) in stream.groups() {
        visit(Element::Group { name: group_name, group })?;
        for (name, consumer) in stream.consumers(&group) {
            visit(Element::Consumer { name, group: Some(group_name), consumer })?;
        }
        for pending in stream.pending_range(&group, None, all.clone()) {
            let owner = Some((group_name, stream.owner(&group, &pending)));
            visit(Element::Pending { owner, pending })?;
        }
    }
    Ok(())
}

/// A change of a large collection.
pub(super) struct TreeEdit<'a> {
    /// Whether it begins without entries.
    pub(super) is_new: bool,
    /// The database and the key of another item, if it begins with the entries of that.
    pub(super) from: Option<(u8, &'a [u8])>,
    pub(super) splices: Vec<ShownSplice<'a>>,
}

/// A splice. Its numbers count entries, also those of indexes.
pub(super) struct ShownSplice<'a> {
    /// `None` for the end.
    pub(super) at: Option<usize>,
    pub(super) removed: usize,
    pub(super) inserted: usize,
    pub(super) elements: Elements<'a>,
}

/// Reads the changes of trees in one transaction, in their order.
#[derive(Default)]
pub(super) struct TreeEdits<'a> {
    held: Vec<(u8, &'a [u8])>,
    /// Those of the stream that is being changed, if its changes have had them.
    common_names: &'a [u8],
}

impl<'a> TreeEdits<'a> {
    pub(super) fn hold(&mut self, db: u8, key: &'a [u8]) {
        self.held.push((db, key));
    }

    pub(super) fn read(&mut self, spliced: Spliced<'a>, stamp: Stamp) -> TreeEdit<'a> {
        let from = match spliced.base {
            Base::Empty | Base::Own => None,
            Base::Held(number) => self.held.get(number).copied(),
        };
        let splices = spliced.splices.map(|it| self.splice(spliced.item_type, it, stamp)).collect();
        if spliced.is_last {
            self.common_names = &[];
        }
        TreeEdit { is_new: spliced.base == Base::Empty, from, splices }
    }

    fn splice(&mut self, item_type: ItemType, splice: Splice<'a>, stamp: Stamp) -> ShownSplice<'a> {
        let entries = Entries(splice.inserted);
        for entry in entries.take_while(|_| item_type == ItemType::Stream) {
            if let Some(StreamPart::CommonNames(names)) = StreamPart::of(entry, &[]) {
                self.common_names = names;
            }
        }
        let source = Source::Inserted { entries, common_names: self.common_names };
        ShownSplice {
            at: Some(splice.at).filter(|at| *at != usize::MAX),
            removed: splice.removed,
            inserted: entries.count(),
            elements: Elements { item_type, stamp, source },
        }
    }
}
