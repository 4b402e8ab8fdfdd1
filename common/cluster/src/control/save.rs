//! The request to write a host's redis.conf or ACL file.

use serde::{Deserialize, Serialize};

/// A node asks each server for this, when a client sends `CONFIG REWRITE`, `ACL SAVE` or `ACL LOAD`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Save {
    /// Greater than that of the last save.
    pub id: u64,
    /// The version of the settings from which the change was made. A server with newer ones declines.
    pub settings_version: u64,
    /// What the file must say.
    pub change: FileChange,
}

/// What a host's file must say.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileChange {
    /// Some lines of redis.conf. `None` removes one.
    Conf {
        /// The values of directives.
        parameters: Vec<(String, Option<String>)>,
        /// The rules of users.
        users: Vec<(String, Option<Vec<String>>)>,
    },
    /// The whole ACL file.
    Acl {
        /// `None`: the host only reads its file again.
        text: Option<String>,
    },
}
