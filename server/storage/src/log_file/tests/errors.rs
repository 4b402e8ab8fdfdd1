//! Tests that inject a file system error into each call that a busy log makes.

use super::super::high_water::COPIES;
use super::damage::written;
use super::*;

/// A log with its expected contents. It retries a call that fails with `NoRoom`, and reopens the
/// log after any other error.
struct Owner {
    dir: TempDir,
    log: Option<LogFile>,
    model: Model,
    begun_again: u32,
}

impl Owner {
    /// Returns the last index that a checkpoint would cover.
    fn after(&self) -> Index {
        self.model.commit.min(2)
    }

    fn log(&mut self) -> &mut LogFile {
        while self.log.is_none() {
            // The injected error may persist for several more calls.
            let opened = LogFile::open(self.dir.path(), SMALL, self.after());
            self.log = opened.ok().map(|(log, _)| log);
        }
        self.log.as_mut().unwrap()
    }

    /// Retries `act` until its result is durable.
    fn until_done(&mut self, act: impl Fn(&mut LogFile) -> Result<(), LogError>) {
        loop {
            let log = self.log();
            let done = act(log).and_then(|()| log.sync());
            log.settle();
            match done {
                Ok(()) => return,
                Err(LogError::NoRoom { .. }) => {}
                Err(LogError::Io { .. } | LogError::Poisoned) => {
                    self.begun_again += 1;
                    self.log = None;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Writes 5 batches over several segments. Some replace earlier entries.
    fn work(&mut self) {
        for term in 1..=5 {
            let first = term * 2;
            let entries: Vec<_> =
                (first - 1..first + 2).map(|index| command(index, term, &[7; 200])).collect();
            let vote = Some(HardState { term, vote: Some(NodeId(term)) });
            let commit = first - 1;
            self.until_done(|log| match log.last_index() {
                // The write succeeded despite the error, and was recovered when the log was
                // reopened.
                last if last == first + 1 && log.commit >= commit => Ok(()),
                _ => log.append(vote, &entries, commit),
            });
            self.model.append(vote, &entries, commit);
            // A commit mark is only a hint, so it is not retried.
            if matches!(self.log().record_commit(first), Err(LogError::Io { .. })) {
                self.log = None;
            }
        }
        self.until_done(|log| log.compact(3).map(drop));
    }
}

/// Runs the workload while `times` calls of `kind` fail, starting with the `nth`. Returns whether
/// that call was reached, and how many times the log was reopened.
fn survives(kind: Kind, nth: u64, times: u64, errno: Errno) -> (bool, u32) {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir, 0);
    log.settle();
    let faults = Faults::watch(dir.path());
    drop(log);
    let before = faults.calls(kind);
    let mut owner = Owner { dir, log: None, model: Model::default(), begun_again: 0 };
    owner.log();
    faults.fail(kind, nth, times, errno);
    owner.work();
    let reached = faults.calls(kind) - before > nth;
    faults.heal();
    owner.log = None;
    let (_, recovered) = open(&owner.dir, owner.after());
    let case = format!("{errno:?} at {kind:?} {nth}, {times} times");
    assert_eq!(recovered.hard_state, owner.model.hard_state, "{case}");
    assert_eq!(recovered.entries, owner.model.entries[owner.after() as usize..], "{case}");
    assert!(recovered.commit >= owner.model.commit, "{case}");
    (reached, owner.begun_again)
}

#[test]
fn nothing_is_lost_whichever_call_fails() {
    for errno in [Errno::NoSpace, Errno::Denied, Errno::Io] {
        for kind in [Kind::Write, Kind::Sync, Kind::Name] {
            let mut begun_again = 0;
            for nth in 0.. {
                let (reached, again) = survives(kind, nth, 1 + nth % 3, errno);
                begun_again += again;
                if !reached {
                    assert!(nth > 3, "{kind:?} is hardly called");
                    break;
                }
            }
            // Only errors that leave the disk's contents uncertain force the log to be reopened.
            let in_doubt = kind == Kind::Sync || (kind == Kind::Write && errno == Errno::Io);
            assert_eq!(begun_again > 0, in_doubt, "{errno:?} at {kind:?}");
        }
    }
}

#[test]
fn leftovers_of_a_failed_write_are_never_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let faults = Faults::watch(dir.path());
    let (mut log, _) = open(&dir, 0);
    let mut model = Model::default();
    let first = [command(1, 1, b"first")];
    log.append(None, &first, 1).unwrap();
    model.append(None, &first, 1);
    log.sync().unwrap();
    // The first half of this batch, which the failing write stores, contains entries 2 and 3 in
    // full.
    let many = [command(2, 1, b"old"), command(3, 1, b"old"), command(4, 1, &[0; 300])];
    log.settle();
    faults.fail(Kind::Write, 0, 1, Errno::NoSpace);
    assert!(matches!(log.append(None, &many, 1), Err(LogError::NoRoom { .. })));
    // This entry is as long as the old entry 2, so the old entry 3 would directly follow it.
    let one = [command(2, 2, b"new")];
    log.append(None, &one, 1).unwrap();
    model.append(None, &one, 1);
    log.sync().unwrap();
    // Copy the files of the open log, which has no stop record, to simulate a crash.
    let copy = tempfile::tempdir().unwrap();
    for item in fs::read_dir(dir.path()).unwrap() {
        let path = item.unwrap().path();
        fs::copy(&path, copy.path().join(path.file_name().unwrap())).unwrap();
    }
    model.check(&open(&copy, 0).1, 0);
}

/// The files are intact, so a temporary error must not be treated as data loss.
#[test]
fn scan_fails_on_a_temporary_read_error() {
    let written = written();
    for segment in 0..written.files.len() {
        let faults = Faults::watch(written.dir.path());
        faults.fail(Kind::Read, (COPIES.len() + segment) as u64, 1, Errno::NoMemory);
        let error = LogFile::scan(written.dir.path(), 0).unwrap_err();
        assert!(matches!(error, LogError::Io { .. }), "{error}");
    }
}
