//! Where a batch is cut, so that its answer is neither too large nor takes too long.

use bytes::Bytes;
use model::limits::MAX_KEYS;
use model::operation::{Fetch, Operation};
use model::request::{Keys, Left, Request};
use model::response::{Found, Items, Missing, Prefetcher};

use super::items::bytes_of;

/// The approximate length of the item under `key` in an answer.
fn answer_bytes(items: &impl Items, key: &[u8]) -> usize {
    items.look(key, false).map_or(0, |found| bytes_of(&found))
}

/// No items at all. [`split_point`] then only counts keys.
pub(crate) struct NoItems;

impl Items for NoItems {
    fn look(&self, _: &[u8], _: bool) -> Result<Found<'_>, Missing> {
        Err(Missing::Absent)
    }

    fn share(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }
}

/// Finds the requests that do not fit into an answer of about `room` bytes and [`MAX_KEYS`]. The
/// first request may exceed the room; a `get` of several keys is then cut at `limit`.
pub(super) fn split_point(
    requests: &[Request],
    items: &impl Items,
    (room, limit): (usize, usize),
) -> Option<Left> {
    if let [Request::Get { keys: Keys::One(_), .. }] = requests {
        return None;
    }
    // Keys are announced across requests, because those of a pipeline mostly have one each.
    let mut prefetcher = Prefetcher::new(requests.iter().flat_map(Request::keys_to_read));
    let mut size = |key| {
        prefetcher.step(items);
        answer_bytes(items, key)
    };
    let (mut bytes, mut looked) = (0, 0);
    for (position, request) in requests.iter().enumerate() {
        let left = requests.len() - position;
        match request {
            Request::Get { keys, .. } => {
                for (answered, key) in keys.iter().enumerate() {
                    bytes += size(key);
                    looked += 1;
                    if position > 0 && (bytes > room || looked > MAX_KEYS) {
                        return Some(Left { requests: left, keys: 0 });
                    }
                    if answered > 0 && (bytes > limit || looked > MAX_KEYS) {
                        return Some(Left { requests: left, keys: keys.iter().count() - answered });
                    }
                }
            }
            Request::MetaGet { key, .. } => bytes += size(key),
            Request::Write { operation: Operation::Touch(touch), .. }
                if touch.fetch != Fetch::Outcome =>
            {
                bytes += touch.keys().map(|key| answer_bytes(items, key)).sum::<usize>();
            }
            Request::Write { .. }
            | Request::Transaction(_)
            | Request::Replied(_)
            | Request::List(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Answered { .. } => {}
        }
        if position > 0 && bytes > room {
            return Some(Left { requests: left, keys: 0 });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use model::request::Form;
    use model::response::PREFETCH_KEYS;

    use super::*;

    /// Has no items, and notes each announcement and lookup.
    #[derive(Default)]
    struct Watched {
        announced: RefCell<Vec<Vec<Vec<u8>>>>,
        looked: RefCell<Vec<Vec<u8>>>,
    }

    impl Items for Watched {
        fn look(&self, key: &[u8], _: bool) -> Result<Found<'_>, Missing> {
            let is_expected = |keys: &Vec<Vec<u8>>| keys.iter().any(|expected| expected == key);
            assert!(self.announced.borrow().last().is_some_and(is_expected), "{key:?}");
            self.looked.borrow_mut().push(key.to_vec());
            Err(Missing::Absent)
        }

        fn share(&self, _: &[u8]) -> Bytes {
            Bytes::new()
        }

        fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
            self.announced.borrow_mut().push(keys.map(<[u8]>::to_vec).collect());
        }
    }

    #[test]
    fn the_keys_of_a_pipeline_are_announced_together() {
        let get = |number: usize| Request::Get {
            keys: Keys::One(number.to_string().into()),
            form: Form::Lines,
        };
        let requests: Vec<_> = (0..PREFETCH_KEYS + 8).map(get).collect();
        let items = Watched::default();
        assert_eq!(split_point(&requests, &items, (1000, 1000)), None);
        let announced = items.announced.into_inner();
        assert_eq!(announced.iter().map(Vec::len).collect::<Vec<_>>(), [PREFETCH_KEYS, 8]);
        assert_eq!(announced.concat(), items.looked.into_inner());
    }
}
