//! Checks a checkpoint without loading it, before it is sent to a peer, and before an interrupted
//! transfer continues.

use std::io::{BufReader, Read};
use std::path::Path;

use bytes::Buf;
use state::keystore::GROUPS;

use super::blocks::Blocks;
use super::{BLOCK_HEADER_BYTES, CheckpointMeta, FOOTER, HEADER_BYTES, ITEMS, KeystoreFileError};
use crate::files::File;

const READ_BYTES: usize = 64 * 1024;

/// Checks a checkpoint of `size` bytes, and returns its position. `path` is only for error
/// messages.
///
/// # Errors
/// [`KeystoreFileError`] if even one bit has changed.
pub fn verify<R: Read>(
    path: &Path,
    file: R,
    size: u64,
) -> Result<CheckpointMeta, KeystoreFileError> {
    let mut blocks = Blocks::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let start = blocks.start()?;
    let mut buffer = Vec::new();
    loop {
        let (count, digest) = (blocks.number, blocks.digest);
        let block = blocks.next(buffer)?;
        if block.kind == ITEMS {
            blocks.check(&block)?;
            buffer = block.body;
        } else if blocks.beside_items(block, count, digest)?.is_some() {
            return Ok(start.meta);
        } else {
            buffer = Vec::new();
        }
    }
}

/// The result of [`examine`].
#[derive(Debug, Default)]
pub struct Checked {
    /// The position, if it can be read.
    pub meta: Option<CheckpointMeta>,
    /// Number of items, according to the first block.
    pub items: u64,
    /// All damage, in the order of the file.
    pub flaws: Vec<KeystoreFileError>,
}

/// Like [`verify`], but continues after a damaged block, if its length leads to another block.
pub fn examine<R: Read>(path: &Path, file: R, size: u64) -> Checked {
    let mut blocks = Blocks::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let mut checked = Checked::default();
    match blocks.start() {
        Ok(start) => (checked.meta, checked.items) = (Some(start.meta), start.position.sum.items),
        Err(error) => {
            // Stop if the first block is damaged or nothing else can be read.
            let go_on = blocks.number > 0;
            checked.flaws.push(error);
            if !go_on {
                return checked;
            }
        }
    }
    let mut buffer = Vec::new();
    loop {
        let (count, digest) = (blocks.number, blocks.digest);
        let block = match blocks.next(std::mem::take(&mut buffer)) {
            Ok(block) => block,
            Err(error) => {
                checked.flaws.push(error);
                return checked;
            }
        };
        if block.kind == ITEMS || !block.is_whole() {
            checked.flaws.extend(blocks.check(&block).err());
            buffer = block.body;
            if blocks.at == size && !checked.flaws.is_empty() {
                // The damaged block was the footer, or its length is wrong.
                return checked;
            }
            continue;
        }
        match blocks.beside_items(block, count, digest) {
            Ok(None) => {}
            Ok(Some(_)) => return checked,
            Err(error) => {
                // After damage, the footer does not match anyway.
                if checked.flaws.is_empty() {
                    checked.flaws.push(error);
                }
                return checked;
            }
        }
    }
}

/// Reads only the position and the membership of the checkpoint at `path`. `None` if the file is
/// missing, or its beginning is damaged.
pub fn read_meta(path: &Path) -> Option<CheckpointMeta> {
    let file = File::open(path).ok()?;
    let size = file.len().ok()?;
    Blocks::new(path, BufReader::new(file), size).start().ok().map(|start| start.meta)
}

/// Finds out how much of an incomplete checkpoint is valid. Returns its position, and the end of
/// its last valid block. `None` if nothing of it can be used.
pub fn verified_prefix(path: &Path) -> Option<(CheckpointMeta, u64)> {
    let file = File::open(path).ok()?;
    let size = file.len().ok()?;
    let mut blocks = Blocks::new(path, BufReader::with_capacity(READ_BYTES, file), size);
    let start = blocks.start().ok()?;
    let mut whole = blocks.at;
    let mut buffer = Vec::new();
    while let Ok(block) = blocks.next(buffer)
        && block.kind != FOOTER
        && block.is_whole()
    {
        whole = blocks.at;
        buffer = block.body;
    }
    Some((start.meta, whole))
}

// The progress of a checkpoint that is being received.

/// A block's header, and the number of its group if it holds items.
const HEAD_BYTES: usize = BLOCK_HEADER_BYTES + 4;

/// Follows a file that is being written.
///
/// Its final size is not known, but it has one group of items after the other, all of similar size,
/// and each block has the number of its group. Nothing is checked here.
#[derive(Debug)]
pub struct Growth {
    /// The start of the next block.
    next: u64,
    permille: u16,
}

impl Default for Growth {
    fn default() -> Self {
        Growth { next: HEADER_BYTES as u64, permille: 0 }
    }
}

impl Growth {
    /// The received part of the file at `path` in thousandths. `length` is its current length.
    pub fn look(&mut self, path: &Path, length: u64) -> u16 {
        if let Ok(file) = File::open(path) {
            while self.next + HEAD_BYTES as u64 <= length && self.pass(&file) {}
        }
        self.permille
    }

    /// Skips one block. Returns false if it cannot be read.
    fn pass(&mut self, file: &File) -> bool {
        let mut head = [0; HEAD_BYTES];
        if file.read_exact_at(&mut head, self.next).is_err() {
            return false;
        }
        let mut rest = &head[4..];
        let (kind, length, group) = (rest.get_u32_le(), rest.get_u32_le(), rest.get_u32_le());
        if kind == ITEMS {
            let passed = (group as usize).min(GROUPS) * 1000 / GROUPS;
            self.permille = self.permille.max(passed as u16);
        }
        self.next += BLOCK_HEADER_BYTES as u64 + u64::from(length);
        true
    }
}
