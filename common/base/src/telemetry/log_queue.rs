//! Log lines on their way from a node to their reader, which writes them somewhere. A node never
//! waits for it: lines for which there is no room are left out, and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// The end of the node.
#[derive(Debug)]
pub struct LogQueue<T> {
    /// Lines, each with the number of those that are missing before it.
    waiting: SyncSender<(u64, T)>,
    missing: Arc<AtomicU64>,
}

/// The end of the reader.
#[derive(Debug)]
pub struct LogReader<T> {
    waiting: Receiver<(u64, T)>,
    missing: Arc<AtomicU64>,
}

/// A queue with room for so many lines.
pub fn log_queue<T>(capacity: usize) -> (LogQueue<T>, LogReader<T>) {
    let (sender, waiting) = sync_channel(capacity);
    let missing = Arc::<AtomicU64>::default();
    (LogQueue { waiting: sender, missing: Arc::clone(&missing) }, LogReader { waiting, missing })
}

impl<T> LogQueue<T> {
    /// Adds a line. Returns false if there is no room, so that it will be missing.
    pub fn add_line(&self, line: T) -> bool {
        let missing = self.missing.swap(0, Ordering::Relaxed);
        let has_room = self.waiting.try_send((missing, line)).is_ok();
        if !has_room {
            self.missing.fetch_add(missing + 1, Ordering::Relaxed);
        }
        has_room
    }

    /// Adds something for the reader that is no line. Returns false if there is no room.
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
    /// Waits for the next line. Returns it with the number of lines that are missing before it.
    /// `None`: the node has ended.
    pub fn wait(&self) -> Option<(u64, T)> {
        self.waiting.recv().ok()
    }

    /// Takes the lines that wait now, as [`LogReader::wait`] does.
    pub fn waiting(&self) -> impl Iterator<Item = (u64, T)> {
        self.waiting.try_iter()
    }

    /// The number of lines that are missing after the last one, since the last call.
    pub fn missing(&self) -> u64 {
        self.missing.swap(0, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_without_room_are_counted() {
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
