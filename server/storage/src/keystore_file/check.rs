//! Verifies a checkpoint without loading it. This is done before sending a checkpoint to a peer and
//! before resuming an interrupted transfer.

use std::io::{BufReader, Read};
use std::path::Path;

use bytes::Buf;
use state::keystore::GROUPS;

use super::blocks::BlockReader;
use super::{BLOCK_HEADER_BYTES, CheckpointMeta, FOOTER, HEADER_BYTES, ITEMS, KeystoreFileError};
use crate::files::File;

const READ_BYTES: usize = 64 * 1024;

/// Verifies a checkpoint of `size` bytes and returns its metadata. `path` is used only in error
/// messages.
///
/// # Errors
/// Returns a [`KeystoreFileError`] if even a single bit has changed.
pub fn verify<R: Read>(
    path: &Path,
    file: R,
    size: u64,
) -> Result<CheckpointMeta, KeystoreFileError> {
    let mut blocks = BlockReader::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let start = blocks.start()?;
    let mut buffer = Vec::new();
    loop {
        let count = blocks.number;
        let digest = blocks.digest;
        let block = blocks.next(buffer)?;
        if block.kind == ITEMS {
            blocks.check(&block)?;
            buffer = block.body;
        } else if blocks.process_non_item_block(block, count, digest)?.is_some() {
            return Ok(start.meta);
        } else {
            buffer = Vec::new();
        }
    }
}

/// The result of [`examine`].
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The checkpoint's position and membership, if the first block is readable.
    pub meta: Option<CheckpointMeta>,
    /// Number of items, according to the first block.
    pub items: u64,
    /// All damage found, in file order.
    pub flaws: Vec<KeystoreFileError>,
}

/// Verifies a checkpoint like [`verify`], but continues past a damaged block as long as its length
/// field leads to another block.
pub fn examine<R: Read>(path: &Path, file: R, size: u64) -> CheckReport {
    let mut blocks = BlockReader::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let mut checked = CheckReport::default();
    match blocks.start() {
        Ok(start) => (checked.meta, checked.items) = (Some(start.meta), start.position.sum.items),
        Err(error) => {
            // Continue only if the first block could be read, so that the start of the next block
            // is known.
            let can_continue = blocks.number > 0;
            checked.flaws.push(error);
            if !can_continue {
                return checked;
            }
        }
    }
    let mut buffer = Vec::new();
    loop {
        let count = blocks.number;
        let digest = blocks.digest;
        let block = match blocks.next(std::mem::take(&mut buffer)) {
            Ok(block) => block,
            Err(error) => {
                checked.flaws.push(error);
                return checked;
            }
        };
        if block.kind == ITEMS || !block.is_intact() {
            checked.flaws.extend(blocks.check(&block).err());
            buffer = block.body;
            if blocks.at == size && !checked.flaws.is_empty() {
                // Either the damaged block was the footer, or its length field is wrong.
                return checked;
            }
            continue;
        }
        match blocks.process_non_item_block(block, count, digest) {
            Ok(None) => {}
            Ok(Some(_)) => return checked,
            Err(error) => {
                // A footer mismatch is expected after earlier damage, so do not report it
                // separately.
                if checked.flaws.is_empty() {
                    checked.flaws.push(error);
                }
                return checked;
            }
        }
    }
}

/// Reads only the position and the membership of the checkpoint at `path`. Returns `None` if the
/// file is missing or its beginning is damaged.
pub fn read_meta(path: &Path) -> Option<CheckpointMeta> {
    let file = File::open(path).ok()?;
    let size = file.len().ok()?;
    BlockReader::new(path, BufReader::new(file), size).start().ok().map(|start| start.meta)
}

/// Determines how much of an incomplete checkpoint is valid.
///
/// Returns the checkpoint's metadata and the end offset of its last valid block, or `None` if no
/// part of the file is usable.
pub fn verified_prefix(path: &Path) -> Option<(CheckpointMeta, u64)> {
    let file = File::open(path).ok()?;
    let size = file.len().ok()?;
    let mut blocks = BlockReader::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let start = blocks.start().ok()?;
    let mut valid_end = blocks.at;
    let mut buffer = Vec::new();
    while let Ok(block) = blocks.next(buffer)
        && block.kind != FOOTER
        && block.is_intact()
    {
        valid_end = blocks.at;
        buffer = block.body;
    }
    Some((start.meta, valid_end))
}

// Progress estimation for a checkpoint that is being received.

/// The size of a block header plus the group number with which an item block begins.
const BLOCK_PREFIX_BYTES: usize = BLOCK_HEADER_BYTES + 4;

/// Estimates the progress of a checkpoint file that is still being written.
///
/// The final size is unknown. However, the groups of items are written in order and have similar
/// sizes, so the group number in the latest block indicates the progress. Nothing is verified here.
#[derive(Debug)]
pub struct TransferEstimator {
    /// The offset of the next block.
    next: u64,
    permille: u16,
}

impl Default for TransferEstimator {
    fn default() -> Self {
        TransferEstimator { next: HEADER_BYTES as u64, permille: 0 }
    }
}

impl TransferEstimator {
    /// Returns how much of the file at `path` has been received, in thousandths. `length` is the
    /// file's current length.
    pub fn estimate_permille(&mut self, path: &Path, length: u64) -> u16 {
        if let Ok(file) = File::open(path) {
            while self.next + BLOCK_PREFIX_BYTES as u64 <= length && self.skip_block(&file) {}
        }
        self.permille
    }

    /// Updates the estimate from the next block and skips past it. Returns `false` if the block
    /// cannot be read.
    fn skip_block(&mut self, file: &File) -> bool {
        let mut head = [0; BLOCK_PREFIX_BYTES];
        if file.read_exact_at(&mut head, self.next).is_err() {
            return false;
        }
        let mut rest = &head[4..];
        let kind = rest.get_u32_le();
        let length = rest.get_u32_le();
        let group = rest.get_u32_le();
        if kind == ITEMS {
            let permille = (group as usize).min(GROUPS) * 1000 / GROUPS;
            self.permille = self.permille.max(permille as u16);
        }
        self.next += BLOCK_HEADER_BYTES as u64 + u64::from(length);
        true
    }
}
