//! Converts the identity of format 0, which calls incarnations `runs` and does not record the end
//! of the log.

use serde_json::{Value, json};

/// The value of the `format` field in a format 0 identity.
const FORMAT_0: u32 = 2;

/// The `format` that is written when a format 0 identity is saved again. The identity then has the
/// fields of format 1. However, the directory now contains files that neither the format 0 release
/// nor the format 1 release can read. Both reject this number, so they stop before touching those
/// files.
pub(crate) const CONVERTED: u32 = 3;

/// Converts the JSON object of a format 0 identity to the current fields, and leaves any other
/// unchanged. `format` keeps its value until the identity is saved.
pub(crate) fn convert(identity: &mut Value) {
    if identity["format"] != FORMAT_0 {
        return;
    }
    identity["incarnations"] = identity["runs"].take();
    if !identity["cluster"].is_null() {
        // A cluster member must have created its log. Format 0 has no high-water files to show how
        // far the log reached, so record only its start.
        identity["log"] = json!({ "segment": 1, "offset": 64 });
    }
}

/// Returns whether an identity with this `format` belongs to a directory that was created in format
/// 0. Such an identity is saved as [`CONVERTED`].
pub(crate) fn is_converted(format: u32) -> bool {
    matches!(format, FORMAT_0 | CONVERTED)
}
