//! The names of the streams that tell of changes. No stored stream can have one.

use super::reply::Reply;

/// What these names begin with.
pub const CHANGES_PREFIX: &[u8] = b"changes:";

/// Checks the key of a stored stream.
///
/// # Errors
/// It is such a name.
pub fn check_stream_name(key: &[u8]) -> Result<(), Reply> {
    const RESERVED: Reply = Reply::fixed_error(
        "STORELIMIT a stream named changes:PREFIX tells of the store's changes, and takes only XREAD and \
         XINFO STREAM without options: choose another name",
    );
    if key.starts_with(CHANGES_PREFIX) { Err(RESERVED) } else { Ok(()) }
}
