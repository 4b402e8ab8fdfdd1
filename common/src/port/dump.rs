//! Dumps of any length: memcached's `lru_crawler metadump` and `mgdump`.
//!
//! A service answers one page at a time. The connection writes it, at the pace of its client, and
//! asks for the next one. So no dump takes more memory than a page, wherever it comes from.

use std::sync::Arc;

use super::batch::{Finish, Finished};
use super::reply_side::ReplySide;
use crate::protocol::memcached::{List, Request};

/// The origin of a batch that asks for a page. It leaves the next page for later.
pub(super) struct Dump {
    link: Arc<ReplySide>,
    list: List,
}

impl Dump {
    /// Creates the origin for `requests`, if they are a dump.
    pub(super) fn of(requests: &[Request], link: &Arc<ReplySide>) -> Option<Self> {
        let [Request::List(list)] = requests else { return None };
        list.is_dump().then(|| Dump { link: Arc::clone(link), list: list.clone() })
    }
}

impl Finish for Dump {
    fn finish(&self, mut finished: Finished) {
        if finished.complete {
            // A page from another server is one large piece.
            let mut page = std::mem::take(&mut finished.out).into_text();
            let next = self.list.next_page(&mut page);
            finished.out = page.into();
            finished.rest.requests.extend(next.map(Request::List));
        }
        self.link.finish(finished);
    }
}
