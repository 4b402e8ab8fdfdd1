//! Tests protocol detection for command names that exist in both memcached and Redis.

use model::commands::Spec;

use super::*;
use crate::Protocol;

#[test]
fn valid_memcached_lines_are_never_detected_as_redis() {
    const ARGUMENTS: &[&str] =
        &["", " k", " 1", " k 1", " k 1 noreply", " k 0 0 1", " k 0 0 1 1", " get cluster"];
    for spec in Spec::all() {
        for arguments in ARGUMENTS {
            let line = format!("{}{arguments}\r\n", spec.name);
            let requests = run([line.as_bytes(), b"x\r\n"]);
            if !matches!(requests[..], [] | [Request::Answered { .. }, ..]) {
                let protocol = Protocol::of_client(line.as_bytes());
                assert_eq!(protocol, Some(Protocol::Memcached), "{line}");
            }
        }
    }
}
