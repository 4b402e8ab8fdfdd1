//! Reads a checkpoint a few groups at a time, for tools that need not hold all of it.

use std::io::Read;
use std::path::Path;

use state::keystore::{Keystore, Restorer, Sections};

use super::blocks::Blocks;
use super::read::{SMALLEST_ITEM_BYTES, restore};
use super::{CheckpointMeta, ITEMS, KeystoreFileError};

/// A part ends with the group in which it reaches this size.
const PART_BYTES: usize = 8 * 1024 * 1024;

/// Visits keystores that have the items of a checkpoint of `size` bytes among them, each with the
/// clock of the whole. `path` is only for error messages.
///
/// # Errors
/// [`KeystoreFileError`]. The parts so far must not be used then.
pub fn read_in_parts<R: Read>(
    path: &Path,
    file: R,
    size: u64,
    visit: &mut dyn FnMut(&Keystore),
) -> Result<CheckpointMeta, KeystoreFileError> {
    let mut blocks = Blocks::new(path, file, size);
    let start = blocks.start()?;
    let expected = start.position.sum.items.min(size / SMALLEST_ITEM_BYTES);
    let empty = || Restorer::new(start.hasher, expected);
    let mut items = 0;
    let mut finish = |part| {
        let part =
            Keystore::restored(start.hasher, start.position, vec![part], Sections::default());
        items += part.position().sum.items;
        visit(&part);
    };
    let mut part = empty();
    let mut part_bytes = 0;
    let mut last_group = None;
    let footer = loop {
        let (count, digest) = (blocks.number, blocks.digest);
        let block = blocks.next(Vec::new())?;
        if block.kind == ITEMS {
            let group = block.body.first_chunk::<4>().copied();
            if group != last_group && part_bytes >= PART_BYTES {
                finish(std::mem::replace(&mut part, empty()));
                part_bytes = 0;
            }
            last_group = group;
            part_bytes += block.body.len();
            restore(&mut part, &block).map_err(|flaw| blocks.damaged(&block, flaw.what))?;
        } else if let Some(footer) = blocks.beside_items(block, count, digest)? {
            break footer;
        }
    };
    finish(part);
    if items != footer.items {
        return Err(blocks.damaged(&footer.block, "there are more or fewer items than it says"));
    }
    Ok(start.meta)
}
