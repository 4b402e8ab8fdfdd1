//! The options of a one-time copy.

use super::extra_keys::ExtraKeys;

/// The options of a copy.
#[derive(Clone, Copy, Default, Debug)]
#[non_exhaustive]
pub struct CopyOptions {
    /// Do not replace existing keys and libraries.
    pub keep: bool,
    /// Copy even if that undoes what clients have changed in the cluster since an earlier copy.
    pub overwrite: bool,
    /// Skip what the store cannot represent, instead of counting the copy as incomplete.
    pub skip_unsupported: bool,
    /// How to handle keys that exist only in the cluster. They are always ignored if `keep` is set,
    /// or if the source is a memcached server or a single node of a Redis Cluster.
    pub extra_keys: ExtraKeys,
}
