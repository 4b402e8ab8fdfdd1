//! A server's files, and how it starts from them.
//!
//! Each room may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`files`] | access to the file system, with faults for tests |
//! | [`format0`] | converts what the first release stored, for the readers below; pure |
//! | [`recovery`] | decides how a server starts from a damaged disk; pure |
//! | [`log_file`] | the write-ahead log |
//! | [`keystore_file`] | the checkpoint of the keystore |
//! | [`backup_file`] | a checkpoint with its origin |
//! | [`identity`] | the folder of a server, and its identity |
//! | [`superseded`] | the mark of a server whose cluster has given way to a rival |
//! | [`replay`] | the state that checkpoint and log amount to |

pub mod backup_file;
pub mod files;
pub mod format0;
pub mod identity;
pub mod keystore_file;
pub mod log_file;
pub mod recovery;
pub mod replay;
pub mod superseded;
