//! A test helper that passes a keystore through a checkpoint without writing a file.

use super::*;

/// Returns the keystore that a server would have after restarting from `frozen`.
pub(super) fn there_and_back(frozen: &FrozenKeystore) -> Keystore {
    let frozen = frozen.clone().with_exact_sums();
    let hasher = frozen.hasher();
    let mut position = frozen.position().clone();
    (position.alive.hidden, position.alive.flushed) = Default::default();
    let mut sessions = Vec::new();
    frozen.sections.sessions.encode(&mut sessions);
    let old = frozen.sections.history.as_ref().unwrap();
    let mut history = History::after(old.oldest());
    assert!(old.pieces().all(|piece| history.restore(piece)));
    assert!(old.version_pieces().all(|piece| history.restore_versions(&piece)));
    let databases = frozen.sections.databases.encode();
    let databases = databases.map_or_default(|bytes| Databases::decode(&bytes).unwrap());
    // Like the threads that load a checkpoint, the restorers take the groups in turn.
    let mut restorers = [(); 3].map(|()| Restorer::new(hasher, position.sum.items));
    for (number, group) in frozen.into_groups() {
        let restorer = &mut restorers[number % 3];
        for item in group.items() {
            let mut bytes = Vec::new();
            item.encode(&mut bytes);
            restorer.put(Some(number), &bytes).unwrap();
            for piece in item.tree().into_iter().flat_map(|tree| tree.pieces()) {
                restorer.put(Some(number), piece).unwrap();
            }
        }
    }
    let sessions = Sessions::decode(&sessions).unwrap();
    let sections = Sections { sessions, databases, history: Some(history), ..Sections::default() };
    let keystore = Keystore::restored(hasher, position.clone(), restorers.into(), sections);
    assert_eq!(keystore.position().sum, position.sum);
    keystore
}
