//! The file next to the checkpoint (the keystore-file) that lists the cluster's members, so that a
//! server can still find its peers after losing its checkpoint.

use std::path::Path;

use base::os::files::with_suffix;
use raft::Membership;
use state::keystore::{Keystore, KeystoreLimits};

use super::{CheckpointMeta, WriteError, load, write};

/// The suffix of the file that lists the members. A server that has lost its checkpoint uses this
/// file to find its peers. It has the format of an empty checkpoint at index 0.
pub const MEMBERS: &str = ".members";

/// Writes the members file next to the keystore-file at `path`, unless it is already up to date.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_members(path: &Path, membership: &Membership) -> Result<(), WriteError> {
    let members = with_suffix(path, MEMBERS);
    if let Ok(Some((_, meta))) = load(&members)
        && meta.membership == *membership
    {
        return Ok(());
    }
    let meta = CheckpointMeta { index: 0, term: 0, membership: membership.clone() };
    let empty = Keystore::new(KeystoreLimits::default());
    write(&members, &empty.freeze(), &meta).map(|_| ())
}
