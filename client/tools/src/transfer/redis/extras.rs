//! The result of reading a source of any kind.

use super::libraries::Libraries;
use super::report::Left;

/// What a source has besides the items that it sends.
#[derive(Default)]
pub(super) struct Extras {
    pub(super) left: Left,
    pub(super) libraries: Libraries,
    /// Messages about caches and statistics that a copy leaves out.
    pub(super) omitted: Vec<String>,
}
