//! The names reserved for change streams, which stored streams may not use.

use super::reply::Reply;

/// The prefix of every change stream's name.
pub const CHANGES_PREFIX: &[u8] = b"changes:";

/// Checks that `key` may be used for a stored stream.
///
/// # Errors
/// Fails if the key is reserved for change streams.
pub fn check_stream_name(key: &[u8]) -> Result<(), Reply> {
    const RESERVED: Reply = Reply::static_error(
        "STORELIMIT a stream named changes:PREFIX tells of the store's changes, and takes only XREAD and \
         XINFO STREAM without options: choose another name",
    );
    if key.starts_with(CHANGES_PREFIX) { Err(RESERVED) } else { Ok(()) }
}
