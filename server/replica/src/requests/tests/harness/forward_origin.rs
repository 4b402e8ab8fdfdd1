//! Sends the replies of a forwarded batch back, as the runtime does.

use frontend::{BatchOrigin, FinishedBatch};
use model::request::poll::KeysReply;

use super::*;

pub(super) struct ForwardOrigin {
    pub(super) from: ForwardId,
    pub(super) replies: Arc<Mutex<Vec<(u64, Bytes)>>>,
}

impl ForwardOrigin {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) {
        let mut frame = BytesMut::new();
        encode(&mut frame);
        self.replies.lock().unwrap().push((peer(self.from), frame.freeze()));
    }
}

impl BatchOrigin for ForwardOrigin {
    fn finish(&self, finished: FinishedBatch) {
        if finished.complete {
            self.send(|out| finished.into_forward_reply().encode(self.from.number, out));
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        self.send(|out| forward::encode_receipt(self.from.number, receipt, out));
        true
    }
}
