//! A link that records its frames.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::*;

/// One end of a link, with the frames that were sent over it.
#[derive(Clone, Default)]
pub(super) struct FakeLink {
    pub(super) frames: Rc<RefCell<Vec<ForwardFrame>>>,
    pub(super) closed: Rc<Cell<bool>>,
    pub(super) full: Rc<Cell<bool>>,
}

impl Wire for FakeLink {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError> {
        if self.closed.get() {
            return Err(SendError::Closed);
        }
        if self.full.get() {
            return Err(SendError::Full);
        }
        let mut frame = BytesMut::new();
        encode(&mut frame);
        self.frames.borrow_mut().push(decode_forward(&frame.freeze()).unwrap());
        Ok(())
    }

    fn repeat(&self, frame: &[u8]) {
        self.send(|out| out.extend_from_slice(frame)).unwrap();
    }
}
