//! Lists or deletes keys with a common prefix.
//!
//! These methods use two commands that the store adds to the memcached text protocol: `ml` returns
//! a page of keys, and `mx` deletes a prefix.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::cluster::{Cluster, Outcome, unexpected_reply};
use super::meta;
use crate::connection::protocol::{ListedPage, Page, UNKNOWN_COMMAND, check_key};
use crate::connection::{Answer, Expect};
use crate::error::Error;
use crate::routing::session::Call;

/// The maximum number of keys on a page.
const PAGE_KEYS: usize = 10_000;

/// The page size for callers that read an entire listing. It is small because a complete page must
/// arrive within one attempt, even over a slow network.
pub const SHORT_PAGE_KEYS: usize = 2000;

/// The prefix argument that matches all keys.
const ALL_KEYS: &str = "*";

/// The number of consecutive empty pages with an unchanged cursor after which a listing fails. A
/// server sends two empty pages per second while it sorts its keys.
const MAX_EMPTY_PAGES: usize = 3600;

/// Returns whether an error from [`Cluster::prompt_page`] means that the server does not know the
/// command, as is the case with memcached.
pub fn is_unknown(error: &Error) -> bool {
    matches!(error, Error::ClientError(text) if text.starts_with(UNKNOWN_COMMAND))
}

impl Cluster {
    /// Returns one page of the string keys in database 0 that begin with `prefix`, which may be
    /// empty. `next` is the cursor from the previous page, or `None` for the first page.
    ///
    /// The server sorts its keys before it returns the first page, which takes seconds if there are
    /// millions of them. The deadline is suspended while the server reports that it is sorting.
    ///
    /// # Errors
    /// Fails for the same reasons as `get`. A memcached server does not have this command and
    /// causes a `ClientError`.
    pub async fn list(&self, prefix: impl AsRef<[u8]>, next: Option<&[u8]>) -> Result<Page, Error> {
        self.list_up_to(PAGE_KEYS, prefix.as_ref(), next).await
    }

    /// Like [`Cluster::list`], but with a page size of `keys`.
    #[doc(hidden)]
    pub async fn list_up_to(
        &self,
        keys: usize,
        prefix: &[u8],
        next: Option<&[u8]>,
    ) -> Result<Page, Error> {
        if !prefix.is_empty() {
            check_key(prefix)?;
        }
        let page = self.prompt_page(keys, prefix, "", next).await?;
        Ok(Page { keys: page.items.into_iter().map(|item| item.key).collect(), next: page.next })
    }

    /// Fetches a page of up to `keys` keys, passing `flags` to the `ml` command.
    ///
    /// Each underlying request returns quickly, however large the store is. The returned page is
    /// empty only if it is the last page.
    #[doc(hidden)]
    pub async fn prompt_page(
        &self,
        keys: usize,
        prefix: &[u8],
        flags: &str,
        next: Option<&[u8]>,
    ) -> Result<ListedPage, Error> {
        let flags = format!("{flags} e");
        let mut next = next.map(<[u8]>::to_vec);
        let mut empty_pages = 0;
        while empty_pages < MAX_EMPTY_PAGES {
            let page = self.request_page(keys, prefix, flags.trim(), next.as_deref()).await?;
            if !page.items.is_empty() || page.next.is_none() {
                return Ok(page);
            }
            empty_pages = if page.next == next { empty_pages + 1 } else { 0 };
            next = page.next;
        }
        Err(Error::ListingBroken { cause: "the server sends only empty pages".into() })
    }

    /// Sends a single `ml` request. The page may be empty even if more pages follow.
    async fn request_page(
        &self,
        keys: usize,
        prefix: &[u8],
        flags: &str,
        next: Option<&[u8]>,
    ) -> Result<ListedPage, Error> {
        let prefix = if prefix.is_empty() { ALL_KEYS.to_owned() } else { STANDARD.encode(prefix) };
        let mut request = format!("ml {prefix} b N{keys}").into_bytes();
        for word in [flags.as_bytes(), next.unwrap_or_default()] {
            if !word.is_empty() {
                request.extend_from_slice(&[b" ", word].concat());
            }
        }
        request.extend_from_slice(b"\r\n");
        match self.run(Call::read(request, Expect::Page { at_most: keys })).await? {
            Answer::Page(page) => Ok(page),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Atomically deletes all keys in database 0 that begin with `prefix`, whatever their type.
    /// Locks are not deleted. In a spread database, the deletion is atomic on each shard.
    ///
    /// # Errors
    /// Fails for the same reasons as `delete`. A memcached server does not have this command and
    /// causes a `ClientError`.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<(), Error> {
        check_key(prefix.as_ref())?;
        let request = [b"mx ", prefix.as_ref(), b"\r\n"].concat();
        let expect = Expect::Meta { max_value_bytes: 0 };
        match meta::outcome(self.run(Call::write(request, expect)).await?)? {
            (Outcome::Stored, _) => Ok(()),
            (other, _) => Err(Error::ServerError(format!("{other:?} in answer to mx"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fake_server::{Fake, clock, reply};

    use super::*;
    use crate::routing::router::Options;

    fn runtime() -> tokio::runtime::Runtime {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        clock::start_in(&runtime);
        runtime
    }

    fn cluster(store: &Fake) -> Cluster {
        let deadline = Duration::from_secs(5);
        Cluster::with_servers(vec![store.address], Options { deadline, ..Options::default() })
    }

    #[test]
    fn list_follows_cursor_across_pages() {
        let store = Fake::start(|line, _| match line {
            "ml dQ== b N10000 e" => reply("KY dTE= b\r\nKY dSAy b\r\nEN CdSAy\r\n"),
            "ml dQ== b N10000 e CdSAy" => reply("KY dTM= b\r\nEN\r\n"),
            "ml * b N10000 e" => reply("EN\r\n"),
            other => panic!("{other}"),
        });
        runtime().block_on(async {
            let cluster = cluster(&store);
            let page = cluster.list("u", None).await.unwrap();
            assert_eq!(page.keys, [b"u1".to_vec(), b"u 2".to_vec()]);
            let next = cluster.list("u", page.next.as_deref()).await.unwrap();
            assert_eq!(next, Page { keys: vec![b"u3".to_vec()], next: None });
            assert_eq!(
                cluster.list("", None).await.unwrap(),
                Page { keys: Vec::new(), next: None }
            );
        });
    }

    #[test]
    fn list_tolerates_a_bounded_number_of_empty_pages() {
        let mut empty_pages = 3;
        let store = Fake::start(move |line, _| match line {
            "ml dQ== b N10000 e" => reply("EN C\r\n"),
            "ml dQ== b N10000 e C" if empty_pages > 0 => {
                empty_pages -= 1;
                reply("EN C\r\n")
            }
            "ml dQ== b N10000 e C" => reply("KY dTE= b\r\nEN\r\n"),
            _ => reply("EN C\r\n"),
        });
        runtime().block_on(async {
            let cluster = cluster(&store);
            assert_eq!(cluster.list("u", None).await.unwrap().keys, [b"u1"]);
            assert!(matches!(cluster.list("v", None).await, Err(Error::ListingBroken { .. })));
        });
    }

    #[test]
    fn list_rejects_malformed_replies() {
        for answer in ["KY a\r\nEN\r\n", "KY ? b\r\nEN\r\n", "STORED\r\n", "ERROR\r\n"] {
            let store = Fake::start(move |_, _| reply(answer));
            let options = Options { deadline: Duration::from_millis(100), ..Options::default() };
            let cluster = Cluster::with_servers(vec![store.address], options);
            assert!(runtime().block_on(cluster.list("a", None)).is_err(), "{answer}");
        }
    }

    #[test]
    fn delete_prefix_and_flush_all_send_one_request_each() {
        let store = Fake::with_sessions(|line, _| match line.split(' ').next() {
            Some("session" | "flush_all") => reply("OK\r\n"),
            Some("mx") => reply("HD\r\n"),
            _ => panic!("{line}"),
        });
        runtime().block_on(async {
            let cluster = cluster(&store);
            cluster.delete_prefix("user/").await.unwrap();
            cluster.flush_all(0).await.unwrap();
            assert!(matches!(cluster.delete_prefix("").await, Err(Error::InvalidKey { .. })));
        });
        let log = store.log();
        assert!(log[1].starts_with("mx user/ P@"), "{log:?}");
        assert!(log[2].starts_with("flush_all 0"), "{log:?}");
    }
}
