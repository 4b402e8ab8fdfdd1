//! Merges the shards' pages of an ordered listing of a spread database.
//!
//! The cursor of such a listing is a key, which is valid on every shard. All shards list the keys
//! after it, and the merged page ends where the first incomplete page does. A key that exists
//! throughout is therefore listed exactly once, also while its slot moves.

use model::item::Event;
use model::request::Request;
use model::request::watch::Page;
use model::shards::Slots;
use protocol::memcached::merge::merge_pages;

use super::Shards;
use super::task::{Answer, Ending, Running, all};

impl<S: Shards> Running<'_, S> {
    /// Carries out the first request, which asks for one page.
    pub(super) async fn list(&mut self) -> Ending {
        let Some(owners) = self.directory.owners_of(&Slots::of_database(0)) else {
            return Ending::GivenBack;
        };
        let request = self.batch.requests[0].clone();
        let sent = owners.iter().map(|(it, _)| self.send(it.id, it.version, request.clone()));
        let parts = all(sent.collect()).await;
        if parts.iter().any(|part| !part.complete) {
            return Ending::Dropped;
        } else if parts.iter().any(|part| part.is_given_back()) {
            return Ending::GivenBack;
        }

        if let Request::List(list) = &request {
            let pages = Vec::from_iter(parts.into_iter().map(|part| part.out.into_text()));
            self.keep_first(1);
            self.batch.relay(merge_pages(list, &pages).freeze().into());
            return Ending::Answered;
        }
        let mut pages = Vec::new();
        for part in parts {
            match self.answer_of(part) {
                Answer::Replied(reply) => match Page::from_reply(&reply) {
                    Some(page) => pages.push(page),
                    None => return self.reply(reply),
                },
                Answer::Refused(why) => return self.refuse(why),
                Answer::GivenBack => return Ending::GivenBack,
            }
        }
        self.reply(merge_items(&pages).into_reply())
    }
}

/// Merges pages of items. The result has no revision, because those of different shards are not
/// comparable.
fn merge_items(pages: &[Page]) -> Page {
    let incomplete = pages.iter().filter(|page| page.has_more);
    // The last key that all pages cover. An incomplete page without items covers none.
    let end = incomplete.map(|page| page.items().last().map(|item| item.key)).min();
    let items = pages.iter().flat_map(Page::items);
    let mut items: Vec<Event<'_>> =
        items.filter(|item| end.is_none_or(|end| Some(item.key) <= end)).collect();
    items.sort_unstable_by_key(|item| item.key);
    let mut encoded = Vec::new();
    items.iter().for_each(|item| item.encode(&mut encoded));
    Page { encoded: encoded.into(), revision: 0, has_more: end.is_some() }
}
