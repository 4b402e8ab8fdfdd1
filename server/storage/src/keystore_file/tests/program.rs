//! Tests that checkpoints include the state of an embedding program.

use std::sync::{Arc, Mutex};

use state::keystore::Program;

use super::*;

/// A program whose state is the concatenation of its commands.
#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Program for Text {
    fn apply(&mut self, _index: u64, command: &[u8]) {
        self.0.lock().unwrap().extend_from_slice(command);
    }

    fn save(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), String> {
        if state.is_empty() {
            return Err("nothing was said".to_owned());
        }
        *self.0.lock().unwrap() = state.to_vec();
        Ok(())
    }

    fn checkpoint_after(&self) -> u64 {
        7
    }
}

fn say(keystore: &mut Keystore, sequence: u64, value: &[u8]) {
    let verb = StoreVerb::Set;
    let key = b"command".as_slice();
    let set = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
    let id = RequestId { session: 42, sequence, done_below: 1 };
    keystore.apply(keystore.applied() + 1, &Command::write(1_000, Some(id), set));
}

#[test]
fn program_resumes_from_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let text = Text::default();
    keystore.attach_program(Box::new(text.clone())).unwrap();
    let open = Operation::OpenSession(OpenSession { session: 42 });
    keystore.apply(1, &Command::write(1_000, None, open));
    // This state is too large for a single block.
    let long = vec![b'a'; 1_000_000];
    say(&mut keystore, 1, &long);
    say(&mut keystore, 2, b"b");
    say(&mut keystore, 2, b"b");
    assert_eq!(text.save(), [&long, b"b".as_slice()].concat(), "each command is applied once");
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();

    let (mut found, _) = read(&path).unwrap().unwrap();
    let again = Text::default();
    // As when installing a snapshot from the leader, the program moves from the old keystore to the
    // new one.
    let mut old = Keystore::new(KeystoreLimits::default());
    old.attach_program(Box::new(again.clone())).unwrap();
    found.take_over_from(&mut old).unwrap();
    assert_eq!((found.checkpoint_after(), old.checkpoint_after()), (Some(7), None));
    say(&mut found, 3, b"c");
    assert_eq!(again.save(), [&long, b"bc".as_slice()].concat());

    let mut silent = super::keystore(3, 3);
    assert!(silent.attach_program(Box::new(again)).is_err(), "a store has no state for a program");
}
