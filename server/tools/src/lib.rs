//! Operator tools for a server's files.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`inspect`] | printing and verifying a server's files |
//! | [`backup`] | backups, backup repositories, restores, and Redis's own files |

pub mod backup;
pub mod inspect;
