//! Parses `txn`, a protocol extension that carries a transaction in binary form.
//!
//! ```text
//! txn <bytes> [<token>]\r\n<body>\r\n     is answered by     TXN <bytes>\r\n<reply>\r\n
//! ```

use bytes::Bytes;
use model::limits::{MAX_LOGIN_BYTES, SizeLimits};
use model::request::Request;
use model::transaction::{ReplyEncoding, Transaction, TransactionError};

use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::texts::BAD_FORMAT;

/// A parsed `txn` line whose body has not been read yet.
#[derive(Debug)]
pub(super) struct TransactionLine {
    pub(super) max_value_bytes: usize,
    pub(super) has_token: bool,
}

/// Returns the maximum size of a transaction's body.
pub(super) fn max_body_bytes(sizes: &SizeLimits, awaits_login: bool) -> usize {
    if awaits_login { MAX_LOGIN_BYTES } else { sizes.transaction }
}

impl TransactionLine {
    /// Builds the request from the transaction's `body`.
    pub(super) fn take(&self, body: Bytes) -> Request {
        match Transaction::new(body, ReplyEncoding::Packed, self.max_value_bytes) {
            Ok(mut transaction) => {
                // A request with write ids uses up a sequence number of the client's session. The
                // session must record that, so the transaction goes through the log even if it only
                // reads.
                if self.has_token {
                    transaction.force_log_entry();
                }
                Request::Transaction(transaction)
            }
            Err(TransactionError::Malformed) => Request::answered(BAD_FORMAT, false),
            Err(TransactionError::TooLarge(_)) => Request::answered(TOO_LARGE, false),
        }
    }
}
