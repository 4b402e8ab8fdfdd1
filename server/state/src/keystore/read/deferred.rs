//! A change of a tree that the lookahead has noted, but not computed.
//!
//! The lookahead shares a tree with the keystore, so it copies a path for each splice. That is in vain
//! unless a transaction reads the key before the entry is applied. So it waits for such a read.
//! Without one, the leader computes the change once and in place, as a follower does.
//!
//! **Invariant.** No earlier unapplied entry changes the key. So the keystore has either the item that
//! the splices are for, or their result. The cas token tells which.
//!
//! Nothing passes from here into the keystore, so a wrong guard or a lost entry cannot harm it.

use std::sync::OnceLock;

use collections::{Remains, Splices, Tree};
use model::operation::ItemView;

use crate::keystore::dataset::rules::splice_work_bytes;
use crate::keystore::items::{Head, Item, Table};

/// See the top of this file.
pub(crate) struct Deferred {
    /// The fields of the new item, with the splices in the place of its value.
    change: Item,
    now_ms: u64,
    /// The cas token of the item that the splices are for.
    base_token: u64,
    /// About the memory that the result takes for itself.
    pub(super) result_bytes: u64,
    result: OnceLock<Item>,
}

impl Deferred {
    /// Keeping longer splices costs as much as applying them.
    pub(super) const MOST_BYTES: usize = 8 * 1024;

    pub(super) fn new(
        scratch: &mut Vec<u8>,
        head: &Head<'_>,
        base_token: u64,
        splices: Splices<'_>,
    ) -> Self {
        Deferred {
            change: Item::build(scratch, &head.with(splices.0), b""),
            now_ms: head.now_ms,
            base_token,
            result_bytes: splice_work_bytes(splices) as u64,
            result: OnceLock::new(),
        }
    }

    #[inline(never)]
    pub(super) fn key(&self) -> &[u8] {
        self.change.key()
    }

    /// Its memory, also after a read.
    #[inline(never)]
    pub(super) fn bytes(&self) -> u64 {
        self.change.head_bytes() + self.result_bytes
    }

    /// The item after the change. `table` is that of the keystore.
    #[inline(never)]
    pub(super) fn item<'a>(&'a self, table: &'a Table) -> Option<&'a Item> {
        let stored = table.get(table.hash_of(&self.change), self.key())?;
        if stored.view().cas != self.base_token {
            return Some(stored);
        }
        Some(self.result.get_or_init(|| self.applied_to(stored)))
    }

    /// Gives up the tree of that item, so that it can change in place.
    pub(super) fn take_tree(&mut self, table: &Table) -> Option<Tree> {
        let tree = self.item(table)?.tree().cloned();
        self.result.take();
        tree
    }

    fn applied_to(&self, base: &Item) -> Item {
        let change = self.change.view();
        let mut tree = base.tree().cloned().unwrap_or_default();
        Splices(change.value).for_each(|splice| tree.apply(splice, &mut Remains::default()));
        let item = ItemView { value: &tree.totals().encode(), tree: Some(&tree), ..change };
        let head = Head {
            item,
            database: base.database(),
            index: self.change.index(),
            now_ms: self.now_ms,
        };
        Item::build(&mut Vec::new(), &head, b"")
    }
}
