//! A bounded queue that carries log lines from a node to a reader that writes them out. The node
//! never blocks on it: lines that do not fit are dropped and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// The sending half of the queue, used by the node.
#[derive(Debug)]
pub struct LogQueue<T> {
    /// The queued lines, each with the number of lines that were dropped just before it.
    waiting: SyncSender<(u64, T)>,
    missing: Arc<AtomicU64>,
}

/// The receiving half of the queue.
#[derive(Debug)]
pub struct LogReader<T> {
    waiting: Receiver<(u64, T)>,
    missing: Arc<AtomicU64>,
}

/// Creates a queue that holds up to `capacity` lines.
pub fn log_queue<T>(capacity: usize) -> (LogQueue<T>, LogReader<T>) {
    let (sender, waiting) = sync_channel(capacity);
    let missing = Arc::<AtomicU64>::default();
    (LogQueue { waiting: sender, missing: Arc::clone(&missing) }, LogReader { waiting, missing })
}

impl<T> LogQueue<T> {
    /// Queues a line. If the queue is full, counts the line as dropped and returns `false`.
    pub fn add_line(&self, line: T) -> bool {
        let missing = self.missing.swap(0, Ordering::Relaxed);
        let is_queued = self.waiting.try_send((missing, line)).is_ok();
        if !is_queued {
            self.missing.fetch_add(missing + 1, Ordering::Relaxed);
        }
        is_queued
    }

    /// Queues an item for the reader that is not a log line, and so is not counted if dropped.
    /// Returns `false` if the queue is full.
    pub fn add(&self, task: T) -> bool {
        self.waiting.try_send((0, task)).is_ok()
    }
}

impl<T> Clone for LogQueue<T> {
    fn clone(&self) -> Self {
        LogQueue { waiting: self.waiting.clone(), missing: Arc::clone(&self.missing) }
    }
}

impl<T> LogReader<T> {
    /// Waits for the next line, and returns it with the number of lines dropped just before it.
    /// Returns `None` once the node has stopped and the queue is empty.
    pub fn wait(&self) -> Option<(u64, T)> {
        self.waiting.recv().ok()
    }

    /// Takes the currently queued lines without blocking, in the same form as [`LogReader::wait`].
    pub fn waiting(&self) -> impl Iterator<Item = (u64, T)> {
        self.waiting.try_iter()
    }

    /// Returns and resets the number of lines dropped after the last queued line.
    pub fn missing(&self) -> u64 {
        self.missing.swap(0, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lines_are_counted() {
        let (queue, reader) = log_queue(2);
        assert_eq!([1, 2, 3, 4].map(|line| queue.add_line(line)), [true, true, false, false]);
        assert!(!queue.add(5), "no line");
        assert_eq!(reader.waiting().collect::<Vec<_>>(), [(0, 1), (0, 2)]);
        assert!(queue.add_line(6), "it says where the others are missing");
        assert_eq!((reader.wait(), reader.missing()), (Some((2, 6)), 0));
        assert_eq!([7, 8, 9].map(|line| queue.add_line(line)), [true, true, false]);
        assert_eq!(reader.missing(), 1);
        drop(queue);
        assert_eq!((reader.waiting().count(), reader.wait()), (2, None));
    }
}
