use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::{ClusterKey, KeyError};
use test_log::Warnings;

#[test]
fn load_or_create_writes_one_private_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new-folder/cluster.key");
    assert!(matches!(ClusterKey::load(&path), Err(KeyError::Missing { .. })));
    let key = ClusterKey::load_or_create(&path).unwrap();
    assert_eq!(ClusterKey::load(&path).unwrap(), key);
    assert_eq!(ClusterKey::load_or_create(&path).unwrap(), key);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let files = fs::read_dir(path.parent().unwrap()).unwrap().count();
    assert_eq!(files, 1, "no copy of the secret lies about");
}

#[test]
fn concurrent_load_or_create_yields_one_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    let keys: Vec<_> = std::thread::scope(|scope| {
        let racers: Vec<_> =
            (0..8).map(|_| scope.spawn(|| ClusterKey::load_or_create(&path).unwrap())).collect();
        racers.into_iter().map(|racer| racer.join().unwrap()).collect()
    });
    assert!(keys.iter().all(|key| *key == keys[0]));
}

#[test]
fn invalid_key_file_error_names_the_file_and_a_fix() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    let secret = "11".repeat(31);
    let wide = format!("{}é", "1".repeat(62));
    for text in ["", "\n", "abc", &secret, &format!("{secret}zz"), &format!("{secret}-1"), &wide] {
        fs::write(&path, text).unwrap();
        let error = ClusterKey::load_or_create(&path).unwrap_err().to_string();
        assert!(error.contains("cluster.key") && error.contains("copy"), "{error}");
        assert!(!error.contains("1111"), "an error never shows the key: {error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), text, "a file is never overwritten");
    }
    let error = ClusterKey::load(dir.path()).unwrap_err();
    assert!(matches!(error, KeyError::Read { .. }), "{error}");
    let error = ClusterKey::load_or_create(&path.join("below-a-file")).unwrap_err();
    assert!(matches!(error, KeyError::Read { .. } | KeyError::Write { .. }), "{error}");
}

#[test]
fn a_file_may_hold_the_old_and_the_new_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    let line = |byte: &str| format!("{}\n", byte.repeat(32));
    fs::write(&path, format!("# old\n{}\r\n{}", line("0a"), line("0B"))).unwrap();
    let key = ClusterKey::load(&path).unwrap();
    let single = [10, 11].map(|byte| ClusterKey::from_bytes([byte; 32]));
    assert_eq!(key.each().collect::<Vec<_>>(), single);
    assert_eq!(key.fingerprint(), single[0].fingerprint());
    fs::write(&path, line("0a").repeat(5)).unwrap();
    let error = ClusterKey::load(&path).unwrap_err().to_string();
    assert!(error.contains("too many lines"), "{error}");
}

#[test]
fn load_warns_about_a_world_readable_key_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    ClusterKey::load_or_create(&path).unwrap();
    let warnings = Warnings::default();
    let _guard = warnings.collect();
    ClusterKey::load(&path).unwrap();
    assert!(warnings.take().is_empty());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    ClusterKey::load(&path).unwrap();
    let said = warnings.take();
    assert!(said[0].contains("chmod 600") && said[0].contains("644"), "{said:?}");
}

#[test]
fn debug_output_hides_the_key() {
    let key = ClusterKey::from_bytes([0xab; 32]);
    let shown = format!("{key:?}");
    assert_eq!(shown, format!("ClusterKey({})", key.fingerprint()));
    assert!(!shown.contains("abab"));
    assert_eq!(key.fingerprint().len(), 8);
    assert_ne!(key.fingerprint(), ClusterKey::generate().fingerprint());
}
