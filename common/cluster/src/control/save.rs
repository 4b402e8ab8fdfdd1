//! The request to write a host's redis.conf or ACL file.

use serde::{Deserialize, Serialize};

/// A request that a node sends to every server when a client runs `CONFIG REWRITE`, `ACL SAVE` or
/// `ACL LOAD`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Save {
    /// The id of this request, which is greater than that of the previous one.
    pub id: u64,
    /// The version of the settings on which the change is based. A server with newer settings
    /// declines the request.
    pub settings_version: u64,
    /// The required contents of the file.
    pub change: FileChange,
}

/// The required contents of a host's configuration file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileChange {
    /// Updates individual lines of redis.conf. A value of `None` removes the line.
    Conf {
        /// The values of directives.
        parameters: Vec<(String, Option<String>)>,
        /// The rules of users.
        users: Vec<(String, Option<Vec<String>>)>,
    },
    /// Replaces the whole ACL file.
    Acl {
        /// The new contents, or `None` to only reload the existing file.
        text: Option<String>,
    },
}
