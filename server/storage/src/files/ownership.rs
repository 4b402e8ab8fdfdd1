//! Who owns a file, and who may use it.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

/// See the top of this file.
#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    /// The permissions to read and to write.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

impl Ownership {
    /// That of a file or a folder.
    pub fn of(path: &Path) -> io::Result<Ownership> {
        let found = fs::metadata(path)?;
        Ok(Ownership { mode: found.mode() & 0o666, uid: found.uid(), gid: found.gid() })
    }

    /// Gives it to a file or a folder. The owner changes only if this process may do that.
    pub fn give_to(self, path: &Path) -> io::Result<()> {
        let _ = chown(path, Some(self.uid), Some(self.gid));
        let search = if path.is_dir() { (self.mode & 0o444) >> 2 } else { 0 };
        fs::set_permissions(path, Permissions::from_mode(self.mode | search))
    }
}
