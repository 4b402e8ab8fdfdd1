//! Tests of writing, reading, damaging and transferring backups.

use std::fs;
use std::io::{self, Write};
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use cluster::control::{Hello, Party};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::operation::{Operation, Store, StoreVerb};
use raft::{Membership, NodeId};
use state::command::Command;
use state::keystore::{Keystore, KeystoreLimits};
use storage::backup_file::{BackupMeta, read, read_meta, write_to};
use storage::files::File;
use storage::keystore_file::{CheckpointMeta, KeystoreFileError};
use transport::backups::{FetchError, FetchProgress, fetch, link};
use transport::{ClusterKey, Endpoint};

use super::*;

fn keystore(items: u64, value_bytes: usize) -> Keystore {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for index in 1..=items {
        let key = format!("key-{index}");
        let value = vec![index as u8; value_bytes];
        let verb = StoreVerb::Set;
        let key = key.as_bytes();
        let value = value.as_slice();
        let operation = Operation::Store(Store { verb, key, flags: 7, exptime: 0, value });
        keystore.apply(index, &Command::write(1000 + index, None, operation));
    }
    keystore
}

fn meta(keystore: &Keystore) -> CheckpointMeta {
    let membership = Membership::from_voters([(NodeId(4), b"there".as_slice().into())]);
    CheckpointMeta { index: keystore.applied(), term: 9, membership }
}

fn contents(keystore: &Keystore) -> Vec<(Vec<u8>, u32, u64, Vec<u8>)> {
    let frozen = keystore.freeze();
    let items = frozen.items();
    let mut items: Vec<_> =
        items.map(|i| (i.key.to_vec(), i.flags, i.cas, i.value.to_vec())).collect();
    items.sort();
    items
}

fn bytes(keystore: &Keystore) -> Vec<u8> {
    let frozen = keystore.freeze();
    let meta = meta(keystore);
    let about = BackupMeta { server: "srv-2".to_owned(), ..BackupMeta::new(&frozen, &meta, 5) };
    write_to(Vec::new(), &frozen, &meta, &about).unwrap()
}

#[test]
fn backup_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    for (items, value_bytes) in [(0, 0), (5, 100), (3000, 300)] {
        let keystore = keystore(items, value_bytes);
        fs::write(&path, bytes(&keystore)).unwrap();
        let read = read(&path).unwrap();
        assert_eq!((read.about.index, read.about.term, read.about.items), (items, 9, items));
        assert_eq!(read.about, read_meta(&path).unwrap());
        assert_eq!(read.meta, meta(&keystore));
        assert_eq!(contents(&read.keystore), contents(&keystore));
    }
}

#[test]
fn read_detects_bit_flips_and_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let whole = bytes(&keystore(3, 20));
    // One bit per byte is enough, because the checksums treat all bits alike.
    for bit in (0..whole.len()).map(|byte| byte * 8 + byte % 8) {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &flipped).unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.contains(&path.display().to_string()), "bit {bit}: {error}");
        assert!(!error.contains("move this server"), "bit {bit}: {error}");
    }
    for length in 0..whole.len() {
        fs::write(&path, &whole[..length]).unwrap();
        let error = read(&path).unwrap_err();
        assert!(
            matches!(
                error,
                KeystoreFileError::Truncated { .. } | KeystoreFileError::Foreign { .. }
            ),
            "{length}: {error}"
        );
    }
    fs::write(&path, [whole.as_slice(), b"x"].concat()).unwrap();
    assert!(matches!(read(&path), Err(KeystoreFileError::Damaged { .. })));
    fs::write(&path, b"something else entirely").unwrap();
    assert!(matches!(read(&path), Err(KeystoreFileError::Foreign { .. })));
}

#[test]
fn a_newer_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let mut whole = bytes(&keystore(1, 1));
    whole[8] = 2;
    let end = 16 + u32::from_le_bytes(whole[12..16].try_into().unwrap()) as usize;
    let crc = crc32c::crc32c(&whole[..end]);
    whole[end..end + 4].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, whole).unwrap();
    assert!(matches!(read(&path), Err(KeystoreFileError::NewerVersion { version: 2, .. })));
}

/// A server that runs until this is dropped.
struct Served {
    peer: std::net::SocketAddr,
    key: ClusterKey,
    was_asked: Arc<AtomicBool>,
    _stop: tokio_util::sync::DropGuard,
}

impl Served {
    /// Fetches a backup. A stalled test machine can exceed the handshake timeouts of half a second
    /// and more, so this redials if that much time has passed without a request reaching the
    /// server.
    fn fetch(
        &self,
        out: &mut dyn Write,
        mut progress: impl FnMut(&FetchProgress<BackupMeta>),
    ) -> Result<FetchProgress<BackupMeta>, FetchError> {
        self.was_asked.store(false, Ordering::SeqCst);
        let give_up_at = Instant::now() + Duration::from_secs(60);
        loop {
            let late_at = Instant::now() + Duration::from_millis(500);
            let result = fetch(self.peer, &self.key, link::FetchKind::Backup, out, &mut progress);
            let has_no_link = matches!(result, Err(FetchError::Lost { .. }))
                && !self.was_asked.load(Ordering::SeqCst);
            if !(has_no_link && (late_at..give_up_at).contains(&Instant::now())) {
                return result;
            }
        }
    }
}

/// Starts a server on its own thread that handles backup requests with `answer`.
fn served(answer: impl Fn(serve::BackupRequest) + Clone + Send + Sync + 'static) -> Served {
    let key = ClusterKey::generate();
    let own_key = key.clone();
    let was_asked = Arc::new(AtomicBool::new(false));
    let noted = Arc::clone(&was_asked);
    let answer = move |asked| {
        noted.store(true, Ordering::SeqCst);
        answer(asked);
    };
    let (sender, address) = mpsc::channel();
    let stop = tokio_util::sync::CancellationToken::new();
    let stopped = stop.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_nonblocking(true).unwrap();
            let peer = socket.local_addr().unwrap();
            let cluster = ClusterId(1);
            let id = ServerId(1);
            let folder = FolderId(1);
            let from =
                Party::Member { cluster, id, folder, peer, incarnations: Vec::new(), disk: None };
            let hello = Hello::new(from);
            let endpoint = Endpoint::new(socket, &own_key, hello).unwrap();
            sender.send(peer).unwrap();
            loop {
                tokio::select! {
                    Some((link, _)) = endpoint.accept() => {
                        serve::listen(&link, "test", answer.clone(), |_| false);
                    }
                    () = stopped.cancelled() => break,
                }
            }
        });
    });
    Served { peer: address.recv().unwrap(), key, was_asked, _stop: stop.drop_guard() }
}

#[test]
fn a_backup_travels_over_a_link_with_back_pressure() {
    let keystore = keystore(20_000, 1000);
    let whole = bytes(&keystore).len() as u64;
    assert!(whole > 3 * link::WINDOW_BYTES as u64);
    let frozen = Arc::new(std::sync::Mutex::new((3, Some(keystore.freeze()))));
    let meta_there = meta(&keystore);
    let server = served(move |asked| {
        let mut state = frozen.lock().unwrap();
        // The first three requests are refused, as they would be without a leader.
        if state.0 > 0 {
            state.0 -= 1;
            return asked.refuse("no leader", true);
        }
        let Some(frozen) = state.1.take() else { return asked.refuse("there is none", false) };
        let about = BackupMeta::new(&frozen, &meta_there, 5);
        tokio::spawn(asked.send(frozen, meta_there.clone(), about));
    });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let mut file = File::create(&path).unwrap();
    let mut most = 0;
    let fetched = server
        .fetch(&mut file, |so_far| {
            most = so_far.bytes;
        })
        .unwrap();
    assert_eq!(most, fetched.bytes);
    assert_eq!(fetched.bytes, fs::metadata(&path).unwrap().len());
    assert_eq!(contents(&read(&path).unwrap().keystore), contents(&keystore));
    let refused = server.fetch(&mut Vec::new(), |_| ()).unwrap_err();
    assert!(matches!(refused, FetchError::Refused { .. }), "{refused}");
}

#[test]
fn without_the_key_there_is_no_backup() {
    let server = served(|asked| asked.refuse("no", false));
    let mut out = Vec::new();
    let error = fetch::<BackupMeta>(
        server.peer,
        &ClusterKey::generate(),
        link::FetchKind::Backup,
        &mut out,
        |_| (),
    )
    .unwrap_err();
    assert!(matches!(error, FetchError::Lost { .. }), "{error}");
    assert!(out.is_empty());
}

#[test]
fn an_output_that_fails_ends_the_backup() {
    struct Full;
    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let keystore = keystore(10, 10);
    let meta_there = meta(&keystore);
    let frozen = Arc::new(std::sync::Mutex::new(Some(keystore.freeze())));
    let server = served(move |asked| {
        let frozen = frozen.lock().unwrap().take().unwrap();
        let about = BackupMeta::new(&frozen, &meta_there, 5);
        tokio::spawn(asked.send(frozen, meta_there.clone(), about));
    });
    let error = server.fetch(&mut Full, |_| ()).unwrap_err();
    assert!(matches!(error, FetchError::Output(_)), "{error}");
}
