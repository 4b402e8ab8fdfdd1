//! The list of members beside the keystore-file.

use std::path::Path;

use base::os::files::beside;
use raft::Membership;
use state::keystore::{Keystore, KeystoreLimits};

use super::{CheckpointMeta, WriteError, load, write};

/// The suffix of a file beside the keystore-file that lists the members. It is an empty checkpoint
/// at index 0. A server that has lost its checkpoint finds its peers by it.
pub const MEMBERS: &str = ".members";

/// Writes the list of members, if it has changed.
///
/// # Errors
/// The file cannot be written.
pub fn write_members(path: &Path, membership: &Membership) -> Result<(), WriteError> {
    let members = beside(path, MEMBERS);
    if let Ok(Some((_, meta))) = load(&members)
        && meta.membership == *membership
    {
        return Ok(());
    }
    let meta = CheckpointMeta { index: 0, term: 0, membership: membership.clone() };
    let empty = Keystore::new(KeystoreLimits::default());
    write(&members, &empty.freeze(), &meta).map(|_| ())
}
