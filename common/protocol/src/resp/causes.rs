//! Infers the causes of errors from their texts. This is needed for replies from servers whose
//! release predates data format 6, because they do not send causes.
//!
//! A script could return an error that looks like one of the store's refusals. Those releases add a
//! marker to such an error, so an exact match always comes from the store itself.

use bytes::Bytes;

use super::scan;
use crate::memcached;
use crate::replies::{ErrorCause, Replies};

/// The marker appended to a script error that a release before format 6 would otherwise mistake for
/// a refusal.
pub(super) const SCRIPT_ERROR_MARKER: &[u8] = b" (from a script)";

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

/// Returns the offset and cause of each store error among replies encoded by a release before
/// format 6.
pub(crate) fn causes_in(bytes: &Bytes) -> Vec<(usize, ErrorCause)> {
    let mut replies = Replies::default();
    replies.share(bytes.clone());
    let mut causes = Vec::new();
    scan::visit_replies(&replies, |offset, line| {
        causes.extend(line.strip_prefix(b"-").and_then(cause_of).map(|cause| (offset, cause)));
    });
    causes
}
