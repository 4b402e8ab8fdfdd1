//! What operators do with a server's files.
//!
//! | room | contents |
//! | --- | --- |
//! | [`inspect`] | prints and verifies them |
//! | [`backup`] | backups, their places, restores, and Redis's own files |

pub mod backup;
pub mod inspect;
