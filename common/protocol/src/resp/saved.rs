//! What a connection takes along to another process.

use bytes::BytesMut;
use model::transaction::ReplyForm;

use super::dispatch::Resp;
use super::encode::put_number;
use super::multi::Watches;
use super::subscriptions::put_bulk;
use super::tools::Replying;
use super::tracking::Tracking;
use crate::codec::RespState;

impl Resp {
    /// `None` within `MULTI`, with subscriptions, for a monitor, and while a command is skipped.
    pub(super) fn saved(&mut self) -> Option<RespState> {
        let Resp { parser, state } = self;
        state.settle();
        let is_changing = state.subscriptions.as_ref().is_some_and(|it| it.is_changing());
        let tracking = state.tracking.as_ref();
        let is_plain = state.queue.is_none() && !is_changing && !state.tools.is_monitor;
        (is_plain && !parser.is_skipping() && !state.tools.replying.skips()).then(|| RespState {
            is_resp3: state.profile.form == ReplyForm::Resp3,
            is_muted: state.tools.replying == Replying::Off,
            db: state.profile.db,
            peeks: state.profile.peeks,
            name: state.profile.name.to_vec(),
            library: state.profile.library.to_vec(),
            library_version: state.profile.library_version.to_vec(),
            watched: state.watches.saved(),
            tracking: tracking.map(|it| Box::new(((*it.options).clone(), it.is_exception))),
        })
    }

    pub(super) fn restore_saved(&mut self, saved: RespState) {
        let state = &mut self.state;
        state.profile.form = if saved.is_resp3 { ReplyForm::Resp3 } else { ReplyForm::Resp2 };
        state.tools.replying = if saved.is_muted { Replying::Off } else { Replying::On };
        state.profile.db = saved.db;
        state.profile.peeks = saved.peeks;
        state.profile.name = saved.name.into();
        state.profile.library = saved.library.into();
        state.profile.library_version = saved.library_version.into();
        state.watches = Watches::restored(saved.watched);
        state.tracking = saved.tracking.map(|it| Tracking::new(it.0, it.1));
        state.show();
    }
}

/// Appends a command as a client sends it.
pub fn put_command<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut BytesMut) {
    put_number(b'*', words.len(), out);
    words.for_each(|word| put_bulk(word, out));
}
