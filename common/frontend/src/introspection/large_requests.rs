//! The two logs that `COMMANDLOG` has in addition to `SLOWLOG`: large requests and large replies.

use model::request::Request;
use model::transaction::Transaction;
use protocol::Replies;
use protocol::resp::scan;

use super::client::Client;
use super::command_log::CommandLog;

/// The default for both thresholds, as in Valkey.
pub(crate) const DEFAULT_LARGE_BYTES: i64 = 1024 * 1024;

/// Encoding an argument in RESP takes at most this many times the space that it has in a
/// transaction's body. The worst case is an empty argument.
const MAX_EXPANSION: u64 = 6;

/// The newest Redis commands that were large or had large replies, with their sizes in bytes.
#[derive(Default, Debug)]
pub(crate) struct LargeRequests {
    pub(crate) requests: CommandLog,
    pub(crate) replies: CommandLog,
}

impl LargeRequests {
    /// Records the large requests and replies of a finished batch of Redis commands. Exact RESP
    /// sizes are computed only if a cheap upper bound reaches the threshold: the expanded size of
    /// the body for a request, and the size of all replies together for a reply.
    #[inline]
    pub(crate) fn record(&self, client: &Client, requests: &[Request], replies: &Replies) {
        for request in requests {
            if let Some(transaction) = request.transaction()
                && self.requests.admits(MAX_EXPANSION * transaction.body().len() as u64)
            {
                self.record_request(client, request, transaction);
            }
        }
        if self.replies.admits(replies.len() as u64) {
            self.record_replies(client, requests, replies);
        }
    }

    #[cold]
    fn record_request(&self, client: &Client, request: &Request, transaction: &Transaction) {
        // A RESP header consists of a type byte, `ilog10 + 1` digits and CRLF. Each argument is
        // followed by another CRLF.
        let header_bytes = |count: usize| u64::from(count.checked_ilog10().unwrap_or(0)) + 4;
        let mut bytes = 0;
        for args in transaction.parts().commands() {
            bytes += header_bytes(args.len());
            bytes += args.map(|arg| header_bytes(arg.len()) + arg.len() as u64 + 2).sum::<u64>();
        }
        if self.requests.admits(bytes) {
            self.requests.add(client, request, bytes);
        }
    }

    #[cold]
    fn record_replies(&self, client: &Client, requests: &[Request], replies: &Replies) {
        let lengths =
            if requests.len() == 1 { vec![replies.len()] } else { scan::lengths(replies) };
        for (request, length) in requests.iter().zip(lengths) {
            if request.transaction().is_some() && self.replies.admits(length as u64) {
                self.replies.add(client, request, length as u64);
            }
        }
    }
}
