//! The causes of errors as releases before format 6 tell them: only by their texts.
//!
//! These releases mark a script's error that has such a text, so an exact match is the store's own.

use bytes::Bytes;

use super::scan;
use crate::memcached;
use crate::replies::{ErrorCause, Replies};

/// What follows a script's error that such a release would take for a refusal.
pub(super) const FROM_A_SCRIPT: &[u8] = b" (from a script)";

/// The cause of an error, which is given without its `-` and its line end.
pub(super) fn cause_of(error: &[u8]) -> Option<ErrorCause> {
    let blank = memchr::memchr(b' ', error)?;
    match &error[..blank] {
        b"TRYAGAIN" | b"UNKNOWN" => {
            memcached::known_refusal(&error[blank + 1..]).map(ErrorCause::Refused)
        }
        b"OOM" | b"STORELIMIT" => Some(ErrorCause::Limit),
        _ => None,
    }
}

/// The causes among the encoded replies of such a release, each with its offset.
pub(crate) fn causes_in(bytes: &Bytes) -> Vec<(usize, ErrorCause)> {
    let mut replies = Replies::default();
    replies.share(bytes.clone());
    let mut causes = Vec::new();
    scan::visit_replies(&replies, |offset, line| {
        causes.extend(line.strip_prefix(b"-").and_then(cause_of).map(|cause| (offset, cause)));
    });
    causes
}
