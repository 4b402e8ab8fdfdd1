//! Detects whether the process runs in the project's container image.

/// An environment variable that only the container image sets.
const VARIABLE: &str = "STORE_IN_IMAGE";

/// Returns whether this process runs in the project's container image.
#[must_use]
pub fn runs_in_image() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "yes")
}
