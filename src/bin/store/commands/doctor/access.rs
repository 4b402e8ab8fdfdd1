//! Checks the user files and certificates of the data directory's nodes.

use host::data_dir::DataDir;
use host::operator::access;

use super::{Finding, Grade};

const ABOUT: &str = "access";

/// Returns a problem for each file that would prevent a node from starting, and a hint for each
/// warning.
pub(super) fn check(data_dir: &DataDir) -> Vec<Finding> {
    let mut findings = Vec::new();
    let with_duplicates =
        access::files(data_dir).into_iter().flat_map(|files| match files.warnings() {
            Ok(warnings) => warnings.into_iter().map(hint).collect(),
            Err(error) => vec![Finding::problem(
                ABOUT,
                error.to_string(),
                "fix the file: running nodes keep using the version that they last read, but \
                 no node can start with this one",
            )],
        });

    // Several nodes may share a file, so report each finding only once.
    for finding in with_duplicates {
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}

/// Converts a warning into a hint. It needs no separate advice, because the warning already says
/// what to do.
fn hint(warning: String) -> Finding {
    Finding { state: Grade::Hint, ..Finding::ok(ABOUT, warning) }
}
