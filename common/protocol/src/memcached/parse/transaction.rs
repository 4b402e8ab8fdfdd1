//! `txn`: a transaction in its binary form. This is an extension of the protocol.
//!
//! ```text
//! txn <bytes> [<token>]\r\n<body>\r\n     is answered by     TXN <bytes>\r\n<reply>\r\n
//! ```

use bytes::Bytes;
use model::limits::{MAX_LOGIN_BYTES, Sizes};
use model::request::Request;
use model::transaction::{ReplyForm, Transaction, TransactionError};

use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::texts::BAD_FORMAT;

/// A valid line of `txn`.
#[derive(Debug)]
pub(super) struct TransactionLine {
    pub(super) max_value_bytes: usize,
    pub(super) has_token: bool,
}

/// The longest body.
pub(super) fn most_bytes(sizes: &Sizes, awaits_login: bool) -> usize {
    if awaits_login { MAX_LOGIN_BYTES } else { sizes.transaction }
}

impl TransactionLine {
    /// The request with this body.
    pub(super) fn take(&self, body: Bytes) -> Request {
        match Transaction::new(body, ReplyForm::Packed, self.max_value_bytes) {
            Ok(mut transaction) => {
                // The client has spent a number of its session, even if the commands only read.
                if self.has_token {
                    transaction.log();
                }
                Request::Transaction(transaction)
            }
            Err(TransactionError::Malformed) => Request::answered(BAD_FORMAT, false),
            Err(TransactionError::TooLarge(_)) => Request::answered(TOO_LARGE, false),
        }
    }
}
