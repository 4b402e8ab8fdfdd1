//! Items with their own reference-counted allocation, and the construction of new items.
//!
//! The table stores only large items and items with a tree in this form. All others are stored in
//! `slabs`.

use collections::Tree;
use model::item::ItemView;
use model::operation::NewValue;
use triomphe::{Arc, ThinArc};

use super::header::{Header, ItemFields};
use super::item_ref::ItemRef;
use super::usage::{Usage, UsageCell};

/// The largest item that is built in the reusable scratch buffer. A larger one gets a temporary
/// buffer.
const SCRATCH_BYTES: usize = 64 * 1024;

/// Returns the bytes that a write supplies: either the entire value, or the part to append or
/// prepend.
pub(crate) fn supplied_bytes<'a>(value: NewValue<'a>, digits: &'a mut itoa::Buffer) -> &'a [u8] {
    match value {
        NewValue::Whole(bytes) | NewValue::Appended(bytes) | NewValue::Prepended(bytes) => bytes,
        NewValue::Number(number) => digits.format(number).as_bytes(),
    }
}

/// The fields that precede the item's bytes in its allocation.
struct ItemPrefix {
    usage: UsageCell,
    deadline: u32,
    tree: Option<Box<Tree>>,
}

impl ItemPrefix {
    #[inline(never)]
    fn set_tree(&mut self, tree: &Tree) {
        self.tree = Some(Box::new(tree.clone()));
    }
}

/// An item in a reference-counted allocation. A clone shares the allocation.
#[derive(Clone)]
pub(crate) struct Item(ThinArc<ItemPrefix, u8>);

impl Item {
    /// Copies `item` into new memory. `tree`, if given, must match the item's
    /// [totals](ItemRef::totals).
    #[inline]
    pub(crate) fn copy_of(item: ItemRef<'_>, tree: Option<&Tree>) -> Self {
        let tree = tree.map(|tree| Box::new(tree.clone()));
        let local = ItemPrefix { usage: item.usage.clone(), deadline: item.deadline, tree };
        Item(ThinArc::from_header_and_slice(local, item.bytes))
    }

    #[inline(always)]
    pub(crate) fn borrowed(&self) -> ItemRef<'_> {
        let ItemPrefix { usage, deadline, .. } = &self.0.header.header;
        ItemRef { deadline: *deadline, bytes: &self.0.slice, usage, owner: Some(self) }
    }

    /// Copies the item into a new allocation for defragmentation. Returns `None` if that would free
    /// nothing, because the item is shared or is large enough to have pages of its own.
    pub(super) fn reallocated(&self) -> Option<Self> {
        let is_movable = !self.is_shared() && self.0.slice.len() <= SCRATCH_BYTES;
        is_movable.then(|| Item::copy_of(self.borrowed(), self.tree()))
    }

    #[inline(always)]
    pub(super) fn tree(&self) -> Option<&Tree> {
        self.0.header.header.tree.as_deref()
    }

    /// Takes the tree out of the item, or clones the tree if the item is shared. The caller must
    /// replace the item next.
    pub(crate) fn take_tree(&mut self) -> Option<Tree> {
        let taken = self.0.with_arc_mut(|item| Arc::get_mut(item)?.header_mut().tree.take());
        taken.map(|tree| *tree).or_else(|| self.tree().cloned())
    }

    /// Overwrites the item in place with `new`, which must have the same key. Returns `false`
    /// without changing anything if the size would change, or if the item is shared or holds a
    /// tree.
    #[inline]
    pub(crate) fn overwrite(&mut self, new: &ItemFields<'_>, usage: Usage) -> bool {
        let header = Header::of(new);
        let item = &new.item;
        if self.0.slice.len() != header.item_bytes(item) || self.tree().is_some() {
            return false;
        }
        self.0.with_arc_mut(|old| {
            let Some(old) = Arc::get_mut(old) else { return false };
            let local = old.header_mut();
            local.usage.set(usage);
            local.deadline = header.deadline;
            if let Some(tree) = item.tree {
                local.set_tree(tree);
            }
            header.write_item(item, old.slice_mut());
            true
        })
    }

    /// Changes the item's tree with `edit`. The caller must call [`Item::replace_header`] next.
    ///
    /// # Panics
    /// Panics if the item is shared or has no tree.
    #[inline]
    pub(crate) fn edit_tree(&mut self, edit: impl FnOnce(&mut Tree)) {
        self.0.with_arc_mut(|item| {
            let local = Arc::get_mut(item).expect("the item is not shared").header_mut();
            edit(local.tree.as_deref_mut().expect("the item has a tree"));
        });
    }

    /// Replaces the header of an item with a tree by one of the same length, and updates the
    /// tree's totals in the item's bytes.
    ///
    /// # Panics
    /// Panics if the item is shared or has no tree.
    #[inline]
    pub(crate) fn replace_header(&mut self, header: &Header, usage: Usage) {
        self.0.with_arc_mut(|item| {
            let item = Arc::get_mut(item).expect("the item is not shared");
            let local = item.header_mut();
            local.usage.set(usage);
            local.deadline = header.deadline;
            let totals = local.tree.as_ref().expect("the item has a tree").totals().encode();
            let bytes = item.slice_mut();
            bytes[..header.length].copy_from_slice(header.bytes());
            *bytes.last_chunk_mut().expect("the value is the tree's totals") = totals;
        });
    }

    /// Returns whether something else, such as a reply, shares the item.
    pub(crate) fn is_shared(&self) -> bool {
        self.0.with_arc(|item| !item.is_unique())
    }
}

/// An item that is about to be inserted into the table.
pub(crate) enum NewItem<'a> {
    /// An item that has no tree and is small enough for a slab.
    Small(ItemRef<'a>),
    Boxed(Item),
}

impl<'a> NewItem<'a> {
    /// Wraps an existing item, copying it into its own allocation if it needs one and has none.
    #[inline]
    pub(crate) fn of(item: ItemRef<'a>) -> Self {
        match item.owner.is_none() && super::slabs::fits_in_slab(item) {
            true => NewItem::Small(item),
            false => NewItem::Boxed(item.to_item()),
        }
    }

    #[inline]
    pub(crate) fn borrowed(&self) -> ItemRef<'_> {
        match self {
            NewItem::Small(item) => *item,
            NewItem::Boxed(item) => item.borrowed(),
        }
    }
}

/// A reusable buffer in which new items are assembled.
#[derive(Default)]
pub(crate) struct Scratch {
    bytes: Vec<u8>,
    usage: UsageCell,
}

impl Scratch {
    /// Creates the item that replaces `old`. A write that leaves the value unchanged also keeps the
    /// tree.
    #[inline]
    pub(crate) fn build_replacement(
        &mut self,
        old: Option<ItemRef<'_>>,
        (head, usage): (&ItemFields<'_>, Usage),
        value: NewValue<'_>,
    ) -> NewItem<'_> {
        match (value, old) {
            (NewValue::Appended([]), Some(old)) => {
                let item = ItemView { value: old.inline_value(), tree: old.tree(), ..head.item };
                self.write(&ItemFields { item, ..*head }, b"", usage)
            }
            (NewValue::Appended(more), Some(old)) => {
                self.write(&head.with_value(&old.view().string().full_slice()), more, usage)
            }
            (NewValue::Prepended(more), Some(old)) => {
                self.write(&head.with_value(more), &old.view().string().full_slice(), usage)
            }
            _ => self.write(
                &head.with_value(supplied_bytes(value, &mut itoa::Buffer::new())),
                b"",
                usage,
            ),
        }
    }

    /// Creates an item whose value is that of `head`, followed by `more`.
    pub(crate) fn write(
        &mut self,
        head: &ItemFields<'_>,
        more: &[u8],
        usage: Usage,
    ) -> NewItem<'_> {
        let header = Header::of(head);
        let item = &head.item;
        let length = header.item_bytes(item) + more.len();
        let mut large = Vec::new();
        let bytes = if length > SCRATCH_BYTES { &mut large } else { &mut self.bytes };
        bytes.clear();
        bytes.reserve(length);
        bytes.extend_from_slice(header.bytes());
        bytes.extend_from_slice(item.key);
        bytes.extend_from_slice(item.value);
        bytes.extend_from_slice(more);
        self.usage.set(usage);
        let deadline = header.deadline;
        let usage = &self.usage;
        if length > SCRATCH_BYTES {
            let new = ItemRef { deadline, bytes: &large, usage, owner: None };
            return NewItem::Boxed(Item::copy_of(new, item.tree));
        }
        let new = ItemRef { deadline, bytes: &self.bytes, usage, owner: None };
        match item.tree {
            Some(tree) => NewItem::Boxed(Item::copy_of(new, Some(tree))),
            None => NewItem::of(new),
        }
    }
}
