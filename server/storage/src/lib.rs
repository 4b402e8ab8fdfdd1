//! A server's files, and recovery from them at startup.
//!
//! Each module may use only the modules listed above it:
//!
//! | module | contents |
//! | --- | --- |
//! | [`files`] | file system access, with fault injection for tests |
//! | [`legacy`] | the conversion of files in old formats. Only `legacy::embedded` uses the modules below |
//! | [`recovery`] | pure logic that decides how a server starts from a damaged disk |
//! | [`log_file`] | the write-ahead log |
//! | [`keystore_file`] | the checkpoint of the keystore |
//! | [`backup_file`] | a checkpoint with a header that describes its origin |
//! | [`identity`] | a server's data directory and identity |
//! | [`superseded`] | the marker for a server whose cluster has yielded to a rival cluster |
//! | [`replay`] | rebuilds the state from the checkpoint and the log |

pub mod backup_file;
pub mod files;
pub mod identity;
pub mod keystore_file;
pub mod legacy;
pub mod log_file;
pub mod recovery;
pub mod replay;
pub mod superseded;
