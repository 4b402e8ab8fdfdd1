//! The files of users and certificates of the folder's nodes.

use host::data_dir::DataDir;
use host::operator::access;

use super::{Finding, Grade};

const ABOUT: &str = "access";

/// A problem for each file that a node could not start with, and a hint for each warning.
pub(super) fn check(data_dir: &DataDir) -> Vec<Finding> {
    let mut findings = Vec::new();
    let each = access::files(data_dir).into_iter().flat_map(|files| match files.warnings() {
        Ok(warnings) => warnings.into_iter().map(hint).collect(),
        Err(error) => vec![Finding::problem(
            ABOUT,
            error.to_string(),
            "mend the file: running nodes keep what they had read, but none starts with it",
        )],
    });
    for finding in each {
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}

/// A warning says itself what to do.
fn hint(warning: String) -> Finding {
    Finding { state: Grade::Hint, ..Finding::ok(ABOUT, warning) }
}
