//! Transactions whose replies carry a [`Footprint`].

use bytes::BytesMut;

use super::Transaction;
use super::body::{SHAPE_BITS, Tracked};
use super::run::Done;
use crate::commands::draft::{Draft, Footprint, Reply, WRONG_TYPE};

impl Transaction {
    /// What its footprint tells.
    #[inline]
    pub fn tracked(&self) -> Tracked {
        match self.body.first() {
            None | Some(..=SHAPE_BITS) => Tracked::Nothing,
            Some(first) if *first < Tracked::Reads as u8 => Tracked::Changes,
            Some(_) => Tracked::Reads,
        }
    }

    /// Changes that. Only a cluster that speaks [`TRACKING`](crate::version::TRACKING) can read a
    /// tracked transaction.
    pub fn track(&mut self, tracked: Tracked) {
        let mut body = BytesMut::from(std::mem::take(&mut self.body));
        body[0] = body[0] & SHAPE_BITS | tracked as u8;
        self.body = body.freeze();
        self.needs.state = true;
    }

    /// Returns the index for its footprint, if it has one.
    #[inline]
    pub(super) fn begin_footprint(&self, draft: &mut Draft<'_>) -> Option<u64> {
        match self.tracked() {
            Tracked::Nothing => return None,
            Tracked::Changes => {}
            Tracked::Reads => draft.footprint = Some(Box::default()),
        }
        Some(draft.revision())
    }
}

impl Done {
    /// Wraps the reply. Nodes act on errors, so these stay bare, except the one that tells of an item.
    #[cold]
    pub(super) fn add_footprint(&mut self, index: u64, draft: &mut Draft<'_>) {
        if !self.reply.is_error() || self.reply == WRONG_TYPE {
            let mut footprint = draft.footprint.take().map_or_else(Footprint::default, |it| *it);
            footprint.index = index;
            footprint.add_effects(&self.effects(None, &[]));
            self.reply = footprint.around(std::mem::replace(&mut self.reply, Reply::Nil));
        }
    }
}
