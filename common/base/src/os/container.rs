//! Our container image.

/// Only the image sets this variable.
const VARIABLE: &str = "STORE_IN_IMAGE";

/// Whether this process runs in our image.
#[must_use]
pub fn is_image() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "yes")
}
