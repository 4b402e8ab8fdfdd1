//! Tests of the exit codes when writes to a standard stream fail.

use std::io::Write;

use fake_server::Fake;

use crate::cli::exit::REFUSED;
use crate::cli::*;

/// A stream whose writes fail.
struct Failing(io::ErrorKind);

impl Write for Failing {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(self.0.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client(
    store: &Fake,
    line: &str,
    (input, interactive): (&str, bool),
    stdout: &mut dyn Write,
    stderr: &mut dyn Write,
) -> u8 {
    let stdin = &mut input.as_bytes();
    let mut console = Console { stdin, stdout, stderr, interactive, is_process: false };
    let line = format!("client --server={} {line}", store.address);
    run(line.split(' ').map(OsString::from), &mut console)
}

fn has(store: &Fake, key: &str) -> bool {
    client(store, &format!("get {key}"), ("", false), &mut io::sink(), &mut io::sink()) == SUCCESS
}

#[test]
fn stderr_failure_does_not_change_exit_code() {
    for kind in [io::ErrorKind::BrokenPipe, io::ErrorKind::StorageFull] {
        let store = Fake::store();
        for (line, input, code) in [
            ("set a 1", "", SUCCESS),
            ("get missing", "", REFUSED),
            ("get a missing", "", REFUSED),
            ("add a 2", "", REFUSED),
            ("replace missing 2", "", REFUSED),
            ("delete missing", "", REFUSED),
            ("incr missing 1", "", REFUSED),
            ("shell", "get missing\nset after-a-miss 1\n", REFUSED),
            ("shell", "get a b --value-only\nset after-an-error 1\n", USAGE),
        ] {
            let found = client(&store, line, (input, false), &mut io::sink(), &mut Failing(kind));
            assert_eq!(found, code, "{line} {input:?} {kind}");
        }
        assert!(has(&store, "after-a-miss") && has(&store, "after-an-error"));
    }
}

#[test]
fn work_skipped_due_to_closed_stdout_is_reported_as_error() {
    let store = Fake::store();
    let mut said = Vec::new();
    let mut closed = |line, input| {
        client(&store, line, input, &mut Failing(io::ErrorKind::BrokenPipe), &mut said)
    };
    assert_eq!(closed("set a 1", ("", false)), SUCCESS);
    assert_eq!(closed("shell", ("set b 1\n\nquit\n", false)), SUCCESS);
    assert_eq!(closed("shell", ("get missing\nget a\n", false)), REFUSED);
    assert_eq!(closed("shell", ("get a\nset c 1\n", false)), USAGE);
    assert_eq!(closed("flush", ("yes\n", true)), USAGE);
    assert_eq!(["a", "b", "c"].map(|key| has(&store, key)), [true, true, false]);
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains("was not executed") && said.contains("nothing is deleted"), "{said}");
}
