//! The channel from any source to what takes its whole items.
//!
//! If a receiver is gone, it has failed, and reports the reason. So sending never fails.

use tokio::sync::mpsc;

use super::batch::Batch;
use super::record::{Extended, Record};
use super::whole::{Purpose, Whole};
use crate::error::Error;

pub(super) type Wholes = mpsc::Receiver<Vec<Whole>>;

pub(super) struct Outlet {
    pub(super) purpose: Purpose,
    batch: Batch<Whole>,
    out: mpsc::Sender<Vec<Whole>>,
}

impl Outlet {
    pub(super) fn new(purpose: Purpose) -> (Outlet, Wholes) {
        // Each waiting batch may keep a large temporary file.
        let (out, wholes) = mpsc::channel(1);
        (Outlet { purpose, batch: Batch::new(), out }, wholes)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.out.is_closed()
    }

    pub(super) async fn put(&mut self, item: Whole) {
        let bytes = item.last.key.len() + item.bytes;
        if let Some(full) = self.batch.push(item, bytes) {
            let _ = self.out.send(full).await;
        }
    }

    pub(super) async fn flush(&mut self) {
        let _ = self.out.send(self.batch.take()).await;
    }
}

/// Passes items on as records, for a file or a store. `note` sees the last part of each.
pub(super) async fn send_parts(
    mut wholes: Wholes,
    out: mpsc::Sender<Vec<Record>>,
    mut note: impl FnMut(&Extended),
) -> Result<(), Error> {
    while let Some(batch) = wholes.recv().await.filter(|_| !out.is_closed()) {
        let mut records = Vec::with_capacity(batch.len());
        for mut whole in batch {
            while let Some(part) = whole.next_earlier()?.filter(|_| !out.is_closed()) {
                records.push(Record::Extended(part));
                let _ = out.send(std::mem::take(&mut records)).await;
            }
            note(&whole.last);
            records.push(Record::Extended(whole.last));
        }
        let _ = out.send(records).await;
    }
    Ok(())
}
