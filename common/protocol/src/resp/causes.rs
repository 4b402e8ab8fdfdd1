//! Infers the causes of errors from their texts, for replies that have no recorded causes.
//!
//! A script can return an error that looks like one of the store's refusals. An inferred
//! [`ErrorCause::Refused`] must therefore be ignored if the error may come from a script.

use bytes::Bytes;

use super::scan;
use crate::memcached;
use crate::replies::{ErrorCause, Replies};

/// Infers the cause of an error, which must be passed without its leading `-` and its line ending.
pub(super) fn cause_of(error: &[u8]) -> Option<ErrorCause> {
    let space = memchr::memchr(b' ', error)?;
    match &error[..space] {
        b"TRYAGAIN" | b"UNKNOWN" => {
            memcached::known_refusal(&error[space + 1..]).map(ErrorCause::Refused)
        }
        b"OOM" | b"STORELIMIT" => Some(ErrorCause::Limit),
        _ => None,
    }
}

/// Returns the offset and cause of each store error among replies that were relayed without
/// causes. Such a batch had no transaction, so none of its replies comes from a script.
pub(crate) fn causes_in(bytes: &Bytes) -> Vec<(usize, ErrorCause)> {
    let mut replies = Replies::default();
    replies.share(bytes.clone());
    let mut causes = Vec::new();
    scan::visit_replies(&replies, |offset, line| {
        causes.extend(line.strip_prefix(b"-").and_then(cause_of).map(|cause| (offset, cause)));
    });
    causes
}
