//! The identity of format 0. It calls incarnations `runs`, and says nothing about the log.

use serde_json::{Value, json};

/// Its `format`.
pub(crate) const FORMAT: u32 = 2;

/// The `format` with which it is written again. The fields are those of format 1. But the folder
/// has files that only this program and later ones read, and both earlier releases refuse this
/// number before they touch them.
pub(crate) const CONVERTED: u32 = 3;

/// Gives the object of an identity today's fields. Its `format` stays until it is written.
pub(crate) fn convert(identity: &mut Value) {
    identity["incarnations"] = identity["runs"].take();
    if !identity["cluster"].is_null() {
        // A member had created its log. There are no high-water files that would say more.
        identity["log"] = json!({ "segment": 1, "offset": 64 });
    }
}
