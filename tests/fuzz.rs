//! Feeds invalid bytes to every decoder. A decoder must reject them without panicking and without
//! using more memory than the size of the input justifies.
//!
//! The corpus and the seeds are fixed, so the tests are deterministic. To try more seeds, run
//! `FUZZ_ROUNDS=100 cargo test --test fuzz`.

mod fuzzing;

use std::fs;
use std::path::Path;

use base::input::cluster_file::ClusterFile;
use bytes::{Bytes, BytesMut};
use cluster::control::{Hello, MemberInfo, ToLb, ToPeer, ToServer};
use cluster::forward::{ForwardFrame, decode_forward, decode_requests, encode_requests};
use frontend::commands::RedisDecoder;
use model::limits::MAX_ITEM_BYTES;
use model::operation::{Operation, Store, StoreVerb};
use protocol::memcached::Parser;
use protocol::{BatchEnd, Decoder, Parsed, Protocol, Replies};
use state::command::Command;
use state::keystore::{Keystore, KeystoreLimits};
use storage::identity::{Identity, ServerDir};
use storage::keystore_file::{self, CheckpointMeta};
use storage::log_file::{LogFile, LogOptions, open_read_only};
use transport::ClusterKey;

use fuzzing::{Dice, corpus, fuzz, mutate};

/// Memory that does not depend on the input, such as error texts and hash tables.
const FIXED_BYTES: usize = 64 * 1024;

#[test]
fn peer_message_decoder_survives_fuzzing() {
    fuzz("wire::decode", &corpus::envelopes(), 100_000, FIXED_BYTES, |input| {
        if let Ok(envelope) =
            replica::control::network::wire::decode(&Bytes::copy_from_slice(input))
        {
            let mut again = Vec::new();
            replica::control::network::wire::encode(&envelope, &mut again);
            assert_eq!(
                replica::control::network::wire::decode(&again.into()),
                Ok(envelope),
                "reads what it writes"
            );
        }
    });
}

#[test]
fn forwarded_request_decoders_survive_fuzzing() {
    let frames: Vec<_> = corpus::forwards().iter().map(|frame| frame.to_vec()).collect();
    fuzz("decode_forward", &frames, 50_000, FIXED_BYTES, |input| {
        let frame = Bytes::copy_from_slice(input);
        if let Ok(ForwardFrame::Requests { requests, .. }) = decode_forward(&frame) {
            let _ = decode_requests(requests);
        }
    });
    fuzz("decode_requests", &corpus::batches(), 100_000, FIXED_BYTES, |input| {
        if let Ok(requests) = decode_requests(Bytes::copy_from_slice(input)) {
            let mut again = Vec::new();
            encode_requests(&requests, &mut again);
            assert_eq!(decode_requests(again.into()), Ok(requests), "reads what it writes");
        }
    });
}

/// The parser reserves memory for an announced value, unless the value is too large.
#[test]
fn memcached_parser_survives_fuzzing() {
    const MAX_VALUE_BYTES: usize = 100_000;
    let fixed = FIXED_BYTES + 2 * MAX_VALUE_BYTES;
    let parse = |input: &[u8]| {
        let mut parser = Parser::new(MAX_VALUE_BYTES);
        let mut buffer = BytesMut::new();
        let mut requests = 0;
        for chunk in input.chunks(1 + input.len() / 3) {
            buffer.extend_from_slice(chunk);
            loop {
                match parser.next(&mut buffer) {
                    Parsed::Request(_) => requests += 1,
                    Parsed::Incomplete => break,
                    Parsed::Login(_) | Parsed::Shutdown { .. } => {}
                    Parsed::Broken => return,
                }
                assert!(requests <= input.len() + 1, "the parser makes requests of nothing");
            }
        }
    };
    fuzz("memcached::Parser", &corpus::streams(), 50_000, fixed, parse);
    let fixed = fixed + MAX_ITEM_BYTES;
    fuzz("txn", &corpus::txn_streams(), 20_000, fixed, parse);
}

/// The parser reserves memory for one announced word. What is sent also stands in for the reply of
/// a server, which the codec reads, too.
#[test]
fn resp_parser_survives_fuzzing() {
    let fixed = FIXED_BYTES + MAX_ITEM_BYTES;
    fuzz("resp::Resp", &corpus::resp_streams(), 30_000, fixed, |input| {
        let _ = Protocol::of_client(input);
        let mut replies = Replies::default();
        Protocol::Resp.relay(bytes::Bytes::copy_from_slice(input).into(), &mut replies);
        assert!(Protocol::Resp.count_refusals(&replies) <= input.len() as u64);
        let mut codec = RedisDecoder::before_login();
        let mut buffer = BytesMut::new();
        let mut requests = 0;
        if input.len() % 8 != 0 {
            codec.admit(1024);
        }
        for chunk in input.chunks(1 + input.len() / 3) {
            buffer.extend_from_slice(chunk);
            loop {
                match codec.decode(&mut buffer) {
                    Parsed::Request(request) => {
                        let requests = vec![request];
                        let mut frame = Vec::new();
                        encode_requests(&requests, &mut frame);
                        assert_eq!(decode_requests(frame.into()), Ok(requests), "it is forwarded");
                    }
                    Parsed::Login(_) | Parsed::Shutdown { .. } => {}
                    Parsed::Incomplete if codec.is_paused() => continue,
                    Parsed::Incomplete => break,
                    Parsed::Broken => return,
                }
                requests += 1;
                assert!(requests <= input.len(), "the parser makes requests of nothing");
                if let Some(awaited) = codec.awaited() {
                    awaited.process_reply(&mut replies.clone());
                }
                if codec.ends_batch() == Some(BatchEnd::Closes) {
                    return;
                }
            }
        }
    });
}

/// Every valid command can be applied.
#[test]
fn log_command_decoder_survives_fuzzing() {
    // The keystore's table is there before anything counts.
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let mut index = 0;
    fuzz("Command::decode", &corpus::commands(), 100_000, 4 * 1024 * 1024, |input| {
        if let Ok(command) = Command::decode(input) {
            let mut again = Vec::new();
            command.encode(&mut again);
            assert_eq!(again, input, "there is one encoding");
            index += 1;
            keystore.apply(index, &command);
        }
    });
    assert!(index > 0);
}

#[test]
fn control_message_decoders_survive_fuzzing() {
    fuzz("control messages", &corpus::controls(), 20_000, FIXED_BYTES, |input| {
        let _ = serde_json::from_slice::<Hello>(input);
        let _ = serde_json::from_slice::<ToLb>(input);
        let _ = serde_json::from_slice::<ToServer>(input);
        let _ = serde_json::from_slice::<ToPeer>(input);
        let _ = serde_json::from_slice::<MemberInfo>(input);
    });
}

#[test]
fn cluster_file_parser_survives_fuzzing() {
    fuzz("ClusterFile::parse", &corpus::configs(), 20_000, FIXED_BYTES, |input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(file) = ClusterFile::parse(Path::new("config.json"), &text) {
            let _ = file.server(1);
        }
    });
}

/// Creates a new file. If a file is emptied and written again, some file systems flush it to the
/// disk, which takes time.
fn put(path: &Path, bytes: &[u8]) {
    let _ = fs::remove_file(path);
    fs::write(path, bytes).expect("writable");
}

/// The small files of a folder.
#[test]
fn small_file_loaders_survive_fuzzing() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cluster.key");
    let keys = [b"00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff\n".to_vec()];
    fuzz("ClusterKey::load", &keys, 2_000, FIXED_BYTES, |input| {
        put(&path, input);
        let _ = ClusterKey::load(&path);
    });
    let address = "127.0.0.1:6001".parse().expect("an address");
    let identity = Identity::new("srv-1", address, address, vec![address]);
    let identities = [serde_json::to_vec(&identity).expect("is JSON")];
    fuzz("identity", &identities, 2_000, FIXED_BYTES, |input| {
        put(&dir.path().join("identity"), input);
        let _ = ServerDir::read_identity(dir.path());
    });
}

/// A checkpoint is read back as it was written, or not at all.
#[test]
fn checkpoint_loader_survives_fuzzing() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("keystore-file");
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for index in 1..=20 {
        let key = format!("key-{index}");
        let operation = Operation::Store(Store {
            verb: StoreVerb::Set,
            key: key.as_bytes(),
            flags: 0,
            exptime: 0,
            value: b"value",
        });
        keystore.apply(index, &Command::write(7, None, operation));
    }
    let meta = CheckpointMeta { index: 20, term: 3, membership: corpus::membership() };
    keystore_file::write(&path, &keystore.freeze(), &meta).expect("writable");
    let whole = [fs::read(&path).expect("readable")];
    // A keystore alone takes some hundred kilobytes.
    fuzz("keystore_file::load", &whole, 1_000, 1024 * 1024, |input| {
        put(&path, input);
        if let Ok(Some((loaded, found))) = keystore_file::load(&path) {
            assert_eq!((loaded.len(), found), (20, meta.clone()), "damage went unnoticed");
            assert_eq!(input, whole[0], "damage went unnoticed");
        }
    });
}

/// A log whose segments were changed gives back a part of what was written, or
/// says what is wrong; it invents nothing.
#[test]
fn log_segment_recovery_survives_fuzzing() {
    let source = tempfile::tempdir().expect("a directory");
    let options = LogOptions { segment_bytes: 1024, ..LogOptions::default() };
    let part = corpus::entries(1).len() as u64;
    let written: Vec<_> = (0..6).flat_map(|at| corpus::entries(1 + at * part)).collect();
    let (mut log, _) = LogFile::open(source.path(), options, 0).expect("a new log");
    for batch in written.chunks(5) {
        log.append(None, batch, batch[0].index - 1).expect("writable");
        log.sync().expect("writable");
    }
    drop(log);
    let files: Vec<_> = fs::read_dir(source.path())
        .expect("readable")
        .map(|file| file.expect("a file").path())
        .map(|path| (path.file_name().expect("a name").to_owned(), fs::read(path).expect("bytes")))
        .collect();
    let mut recovered_parts = 0;
    let which = [files.iter().flat_map(|(_, bytes)| bytes.clone()).collect::<Vec<u8>>()];
    // The input only seeds what happens to the files.
    fuzz("log-file", &which, 150, 64 * 1024 * 1024, |input| {
        let mut dice =
            Dice::new(input.iter().fold(7, |sum, &byte| sum * 31 % 1_000_003 + u64::from(byte)));
        let dir = tempfile::tempdir().expect("a directory");
        let victim = dice.below(files.len());
        for (at, (name, bytes)) in files.iter().enumerate() {
            let mut bytes = bytes.clone();
            if at == victim {
                mutate(&mut dice, &mut bytes, &files[0].1);
            }
            fs::write(dir.path().join(name), bytes).expect("writable");
        }
        let _ = open_read_only(dir.path());
        if let Ok((_, recovered)) = LogFile::open(dir.path(), options, 0) {
            recovered_parts += 1;
            let same = recovered.entries.iter().zip(&written).all(|(found, entry)| found == entry);
            assert!(same && recovered.entries.len() <= written.len(), "it invents entries");
        }
    });
    assert!(recovered_parts > 0, "some changes only cut the tail");
}

/// The snapshots of real servers, and each of their values as a payload with the right checksum.
#[test]
fn rdb_snapshot_and_payload_decoders_survive_fuzzing() {
    use model::rdb::{Element, Error, Payload, Section, Snapshot, crc64};

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/rdb");
    let names = "redis-6.2 redis-7.0 redis-7.4 redis-8.8 valkey-9.1 extras redis-8.12-encodings \
                 redis-8.12-extras valkey-9.2-extras";
    let read = |name| fs::read(folder.join(format!("{name}.rdb"))).unwrap();
    let files = Vec::from_iter(names.split(' ').map(read));
    let mut ignore = |_: Element<'_>| Ok(());
    // Returns each key as a snapshot of its own, without an end, and each value without its code.
    let mut split = |file: &[u8]| {
        let mut snapshot = Snapshot::open(file)?;
        let mut parts = Vec::new();
        let mut start = 9;
        while let Some(section) = snapshot.section()? {
            let middle = snapshot.position() as usize;
            snapshot.value(20_000, &mut ignore)?;
            let end = snapshot.position() as usize;
            if let Section::Key(_) = section {
                parts.push(([&file[..9], &file[start..end]].concat(), file[middle..end].to_vec()));
            }
            start = end;
        }
        Ok::<_, Error>(parts)
    };
    let (keys, values): (Vec<_>, Vec<_>) = files.iter().flat_map(|it| split(it).unwrap()).unzip();
    // LZF expands by up to 88.
    let fixed = 4 * FIXED_BYTES;
    fuzz("rdb::Snapshot", &files, 1000, fixed, |input| drop(split(input)));
    fuzz("rdb::Snapshot of one key", &keys, 50_000, fixed, |input| drop(split(input)));
    fuzz("rdb::Payload", &values, 3000, fixed, |input| {
        for code in 0..37 {
            let version = if matches!(code, 22 | 23) { 81 } else { 17 };
            let mut bytes = [&[code], input, &[version, 0]].concat();
            bytes.extend(crc64(0, &bytes).to_le_bytes());
            let _ = Payload::open(&bytes).unwrap().value(20_000, &mut ignore);
        }
    });
}
