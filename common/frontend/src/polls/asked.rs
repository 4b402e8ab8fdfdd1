//! The way back from the service to the task of a waiter.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use base::os::sync::locked;
use model::request::poll::KeysAnswer;
use tokio::sync::oneshot;

use super::poller::Call;
use crate::batch::{Finish, Finished, Returning, Service, return_channel};

/// A call of a waiter that is under way.
pub(crate) struct Asked {
    receipt: Option<oneshot::Receiver<KeysAnswer>>,
    pub(crate) answer: Returning,
}

struct Origin {
    receipt: Mutex<Option<oneshot::Sender<KeysAnswer>>>,
    answer: Arc<dyn Finish>,
}

impl Finish for Origin {
    fn finish(&self, finished: Finished) {
        self.answer.finish(finished);
    }

    fn take_receipt(&self, receipt: &KeysAnswer) -> bool {
        locked(&self.receipt).take().is_some_and(|to| to.send(receipt.clone()).is_ok())
    }
}

impl Asked {
    pub(crate) fn submit(call: Call, service: &dyn Service, within: Duration) -> Self {
        let (back, answer) = return_channel();
        let (sender, receipt) = oneshot::channel();
        let origin = Origin { receipt: Some(sender).into(), answer: back };
        service.call(call.into_batch(Arc::new(origin)).within(within));
        Asked { receipt: Some(receipt), answer }
    }

    /// Its receipt, once that has come. Most calls get none.
    pub(crate) fn poll_receipt(&mut self, cx: &mut Context<'_>) -> Option<KeysAnswer> {
        let Poll::Ready(receipt) = Pin::new(self.receipt.as_mut()?).poll(cx) else { return None };
        self.receipt = None;
        receipt.ok()
    }
}
