//! Loads a checkpoint into a keystore. See the [parent module](super) for the file format.
//!
//! The calling thread reads the blocks in order. Each item block belongs to one *group*, a subset
//! of the keys selected by their hash. For a large file, the groups are divided among worker
//! threads, which verify the blocks and build the hash tables.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{self, Scope, ScopedJoinHandle};

use bytes::Buf;
use model::settings::ClusterSettings;
use state::keystore::{GROUPS, Keystore, Restorer, Sections};

use super::blocks::{BAD_CRC, Block, BlockReader, Footer};
use super::write::BLOCK_BYTES;
use super::{CheckpointMeta, ITEMS, KeystoreFileError, temp_path};
use crate::files::{self, File};

/// The minimum file size for reading in parallel. For smaller files, starting threads costs more
/// time than it saves.
const PARALLEL_BYTES: u64 = 1024 * 1024;

/// The maximum number of worker threads. Additional workers would only wait for the thread that
/// reads the file.
const MAX_THREADS: usize = 6;

/// The maximum capacity of each worker's queue, in blocks.
const MAX_QUEUED_BLOCKS: usize = 32;

/// The size of the smallest item including its length prefix. Used to bound the number of items
/// that a file can hold.
const SMALLEST_ITEM_BYTES: u64 = 13;

/// Loads the checkpoint at `path` during server startup, and removes any unfinished checkpoint.
/// Returns `None` if there is no checkpoint. A file that the disk repeatedly fails to read is
/// reported as damaged.
///
/// # Errors
/// Returns a [`KeystoreFileError`] with the file, the offset and advice. A damaged checkpoint is
/// never loaded partially.
pub fn read(path: &Path) -> Result<Option<(Keystore, CheckpointMeta)>, KeystoreFileError> {
    let temp_file = temp_path(path);
    match files::remove_file(&temp_file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(KeystoreFileError::io(&temp_file, error));
        }
        _ => {}
    }
    let damaged = |error: KeystoreFileError| match error.is_unreadable() {
        true => KeystoreFileError::damaged(path, 0, "the disk cannot read it"),
        false => error,
    };
    match load(path) {
        // Retry once, because the I/O error may be transient.
        Err(error) if error.is_unreadable() => load(path).map_err(damaged),
        read => read,
    }
}

/// Loads the checkpoint at `path` without modifying any files.
///
/// # Errors
/// Fails like [`read`].
pub fn load(path: &Path) -> Result<Option<(Keystore, CheckpointMeta)>, KeystoreFileError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(KeystoreFileError::io(path, error)),
    };
    let size = file.len().map_err(|error| KeystoreFileError::io(path, error))?;
    read_from(path, file, size).map(Some)
}

/// Loads a checkpoint of `size` bytes from `file`. `path` is used only in error messages.
///
/// # Errors
/// Fails like [`read`].
pub fn read_from<R: Read>(
    path: &Path,
    file: R,
    size: u64,
) -> Result<(Keystore, CheckpointMeta), KeystoreFileError> {
    let mut blocks = BlockReader::new(path, file, size);
    let start = blocks.start()?;
    let expected = start.position.sum.items.min(size / SMALLEST_ITEM_BYTES);
    let threads = match size {
        PARALLEL_BYTES.. => thread::available_parallelism().map_or(1, |n| n.get().min(MAX_THREADS)),
        // Even querying the number of CPUs would take longer than reading a small file.
        _ => 1,
    };
    thread::scope(|scope| {
        // The blocks of a group are consecutive and go to the same worker. Its queue must hold them
        // all, so that the next worker is not kept waiting. A longer queue would only use memory.
        let queued = (size as usize / GROUPS / BLOCK_BYTES + 2).min(MAX_QUEUED_BLOCKS);
        let mut crew =
            WorkerPool::new(scope, threads, queued, || Restorer::new(start.hasher, expected));
        let mut contents = None;
        let read = read_items(&mut blocks, &mut crew, &mut contents);
        // Report the error that comes first in the file, since it causes the later ones.
        let (footer, parts) = match (read, crew.finish()) {
            (Ok(footer), Ok(parts)) => (footer, parts),
            (Err(error), Ok(_)) => return Err(error),
            (_, Err(flaw)) => return Err(KeystoreFileError::damaged(path, flaw.offset, flaw.what)),
        };

        // Assemble the keystore, and check its item count and hash against the recorded ones.
        let mut sections = std::mem::take(&mut blocks.sections);
        sections.program = std::mem::take(&mut blocks.program).freeze();
        let keystore = Keystore::restored(start.hasher, start.position.clone(), parts, sections);
        let found = keystore.position().sum;
        if found.items != footer.items || found.items != start.position.sum.items {
            return Err(blocks
                .damaged(&footer.block, "the number of items differs from the recorded count"));
        }
        if contents.unwrap_or(found.contents) != footer.contents {
            let what = "the items differ from those that were written";
            return Err(blocks.damaged(&footer.block, what));
        }
        Ok((keystore, start.meta))
    })
}

/// Reads all blocks up to the footer and hands the item blocks to `crew`.
///
/// If the file's format hashes items differently, the keystore's own sum cannot be compared with
/// the footer. The hashes of that format are then added up in `contents`.
fn read_items<R: Read>(
    blocks: &mut BlockReader<'_, R>,
    crew: &mut WorkerPool<'_>,
    contents: &mut Option<u64>,
) -> Result<Footer, KeystoreFileError> {
    loop {
        let count = blocks.number;
        let digest = blocks.digest;
        let block = blocks.next(crew.buffer())?;
        if block.kind == ITEMS {
            if let Some(sum) = block.items.hash_sum(&block.body) {
                *contents = Some(contents.unwrap_or(0).wrapping_add(sum));
            }
            // A worker found damage and exited. The caller reports the worker's error in place of
            // this one.
            if !crew.submit(block) {
                return Err(blocks.truncated());
            }
            continue;
        }
        if let Some(footer) = blocks.process_non_item_block(block, count, digest)? {
            return Ok(footer);
        }
    }
}

/// Damage in a block.
#[derive(Debug)]
pub(super) struct BlockDamage {
    offset: u64,
    pub(super) what: &'static str,
}

/// Verifies the checksum of an item block and adds its items to `restorer`.
pub(super) fn restore(restorer: &mut Restorer, block: &Block) -> Result<(), BlockDamage> {
    let mut take = || {
        if !block.is_intact() {
            return Err(BAD_CRC);
        }
        let mut body = &block.body[..];
        let group = body.try_get_u32_le().map_err(|_| "a group's number is missing")? as usize;
        if group >= GROUPS {
            return Err("the number of a group is out of range");
        }
        let mut converted = Vec::new();
        while !body.is_empty() {
            let length = body.try_get_u32_le().map_err(|_| "an item is cut short")? as usize;
            let (item, rest) = body.split_at_checked(length).ok_or("an item is cut short")?;
            let item =
                block.items.convert(item, &mut converted).ok_or("an item cannot be decoded")?;
            restorer.put(Some(group), item)?;
            body = rest;
        }
        Ok(())
    };
    take().map_err(|what| BlockDamage { offset: block.offset, what })
}

/// The workers that verify item blocks and fill the hash tables. Each worker owns a disjoint set of
/// groups, so they never wait for each other.
enum WorkerPool<'scope> {
    /// The calling thread does the work itself. `spare` is a buffer for the next block.
    Inline { restorer: Box<Restorer>, flaw: Option<BlockDamage>, spare: Vec<u8> },
    /// Worker threads, which return the buffers of processed blocks through `spare`.
    Threads { threads: Vec<Worker<'scope>>, spare: Receiver<Vec<u8>> },
}

struct Worker<'scope> {
    blocks: SyncSender<Block>,
    handle: ScopedJoinHandle<'scope, Result<Restorer, BlockDamage>>,
}

impl<'scope> WorkerPool<'scope> {
    fn new(
        scope: &'scope Scope<'scope, '_>,
        threads: usize,
        queued_blocks: usize,
        restorer: impl Fn() -> Restorer,
    ) -> Self {
        if threads < 2 {
            return WorkerPool::Inline {
                restorer: Box::new(restorer()),
                flaw: None,
                spare: Vec::new(),
            };
        }
        let (give_back, spare) = channel();
        let start = |_| {
            let (blocks, queue) = sync_channel(queued_blocks);
            let restorer = restorer();
            let give_back = give_back.clone();
            let handle = scope.spawn(move || run_worker(restorer, &queue, &give_back));
            Worker { blocks, handle }
        };
        WorkerPool::Threads { threads: (0..threads).map(start).collect(), spare }
    }

    /// Returns a recycled buffer, or an empty one if none is available.
    fn buffer(&mut self) -> Vec<u8> {
        match self {
            WorkerPool::Inline { spare, .. } => std::mem::take(spare),
            WorkerPool::Threads { spare, .. } => spare.try_recv().unwrap_or_default(),
        }
    }

    /// Hands a block to its worker. Returns `false` if damage has been found and reading should
    /// stop.
    fn submit(&mut self, block: Block) -> bool {
        match self {
            WorkerPool::Inline { restorer, flaw, spare } => {
                *flaw = restore(restorer, &block).err();
                *spare = block.body;
                flaw.is_none()
            }
            WorkerPool::Threads { threads, .. } => {
                // The group number is not verified yet, but a corrupt one merely selects a
                // different worker.
                let group = block.body.first_chunk().map_or(0, |group| u32::from_le_bytes(*group));
                let worker = &threads[group as usize % threads.len()];
                worker.blocks.send(block).is_ok()
            }
        }
    }

    /// Waits for the workers and returns their tables, or the damage that comes first in the file.
    fn finish(self) -> Result<Vec<Restorer>, BlockDamage> {
        let results = match self {
            WorkerPool::Inline { flaw: Some(flaw), .. } => vec![Err(flaw)],
            WorkerPool::Inline { restorer, .. } => vec![Ok(*restorer)],
            WorkerPool::Threads { threads, .. } => {
                // Close all queues before joining any thread. A worker exits once its queue is
                // closed and empty.
                let end = |worker: Worker<'scope>| {
                    drop(worker.blocks);
                    worker.handle
                };
                let handles: Vec<_> = threads.into_iter().map(end).collect();
                let join = |handle: ScopedJoinHandle<'scope, _>| {
                    handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                };
                handles.into_iter().map(join).collect()
            }
        };
        let (mut parts, mut first): (Vec<_>, Option<BlockDamage>) = (Vec::new(), None);
        for result in results {
            match result {
                Ok(part) => parts.push(part),
                Err(flaw) if first.as_ref().is_some_and(|first| first.offset < flaw.offset) => {}
                Err(flaw) => first = Some(flaw),
            }
        }
        first.map_or(Ok(parts), Err)
    }
}

/// The loop of a worker thread. Restores blocks until the channel closes or a block is damaged.
fn run_worker(
    mut restorer: Restorer,
    blocks: &Receiver<Block>,
    give_back: &Sender<Vec<u8>>,
) -> Result<Restorer, BlockDamage> {
    for block in blocks {
        restore(&mut restorer, &block)?;
        // The receiver has been dropped if reading has finished.
        let _ = give_back.send(block.body);
    }
    Ok(restorer)
}

// Incremental reading, for tools that do not need the entire checkpoint in memory at once.

/// Reads only the cluster's settings from a checkpoint of `size` bytes. They precede the items, so
/// the items are neither read nor verified. `path` is used only in error messages.
///
/// # Errors
/// Fails like [`read`].
pub fn read_settings<R: Read>(
    path: &Path,
    file: R,
    size: u64,
) -> Result<Arc<ClusterSettings>, KeystoreFileError> {
    let mut blocks = BlockReader::new(path, file, size);
    blocks.start()?;
    loop {
        let (count, digest) = (blocks.number, blocks.digest);
        let block = blocks.next(Vec::new())?;
        if block.kind == ITEMS || blocks.process_non_item_block(block, count, digest)?.is_some() {
            return Ok(Arc::clone(&blocks.sections.settings));
        }
    }
}

/// The target size of a part. A part ends at the first group boundary after it reaches this size.
const PART_BYTES: usize = 8 * 1024 * 1024;

/// Reads a checkpoint of `size` bytes a few groups at a time, and calls `visit` with a keystore for
/// each part.
///
/// Together the parts hold all items, and each part has the clock and the settings of the full
/// checkpoint. `path` is used only in error messages.
///
/// # Errors
/// Returns a [`KeystoreFileError`], in which case the parts already visited must not be used.
pub fn read_in_parts<R: Read>(
    path: &Path,
    file: R,
    size: u64,
    visit: &mut dyn FnMut(&Keystore),
) -> Result<CheckpointMeta, KeystoreFileError> {
    let mut blocks = BlockReader::new(path, file, size);
    let start = blocks.start()?;
    let expected = start.position.sum.items.min(size / SMALLEST_ITEM_BYTES);
    let empty = || Restorer::new(start.hasher, expected);
    let mut items = 0;
    let mut finish = |part, settings: &Arc<ClusterSettings>| {
        let sections = Sections { settings: Arc::clone(settings), ..Sections::default() };
        let part = Keystore::restored(start.hasher, start.position.clone(), vec![part], sections);
        items += part.position().sum.items;
        visit(&part);
    };

    // Collect item blocks into `part`, and finish it at a group boundary once it is large enough.
    let mut part = empty();
    let mut part_bytes = 0;
    let mut last_group = None;
    let footer = loop {
        let count = blocks.number;
        let digest = blocks.digest;
        let block = blocks.next(Vec::new())?;
        if block.kind == ITEMS {
            let group = block.body.first_chunk::<4>().copied();
            if group != last_group && part_bytes >= PART_BYTES {
                finish(std::mem::replace(&mut part, empty()), &blocks.sections.settings);
                part_bytes = 0;
            }
            last_group = group;
            part_bytes += block.body.len();
            restore(&mut part, &block).map_err(|flaw| blocks.damaged(&block, flaw.what))?;
        } else if let Some(footer) = blocks.process_non_item_block(block, count, digest)? {
            break footer;
        }
    };
    finish(part, &blocks.sections.settings);
    if items != footer.items {
        return Err(
            blocks.damaged(&footer.block, "the number of items differs from the recorded count")
        );
    }
    Ok(start.meta)
}
