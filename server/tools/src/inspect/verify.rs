//! Verifies every byte of a server's files, without modifying them.
//!
//! [`server`] checks one server's files and [`backup_file()`] checks a backup. Both return a
//! [`Finding`] for each healthy file and for each problem.
//!
//! No lock is taken, so the server may be running. In that case, data that is still being written
//! is skipped, and damage to the log is only reported if it is found twice.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use base::os::files::with_suffix;
use raft::Index;
use serde::Serialize;
use storage::backup_file::{self, BackupReader};
use storage::files::File;
use storage::identity::{Identity, ServerDir, ServerDirError, VersionedIdentity};
use storage::keystore_file::{self, KeystoreFileError};
use storage::log_file::{self, LogArchive, LogEnd, LogError};
use storage::recovery::Damage;
use storage::replay::{self, OfflineError};

/// The condition of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// All checksums are valid.
    Well,
    /// Some bytes are corrupt or missing.
    Damaged,
    /// The file should exist, but does not.
    Missing,
    /// The file is of a different kind than expected.
    Foreign,
    /// The file was written by a newer version of this program.
    Newer,
    /// The operating system reported an error.
    Unreadable,
}

/// The result of checking a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// The file or directory that was checked.
    pub file: PathBuf,
    /// The condition of the file.
    pub health: Health,
    /// For a damaged file, the earliest offset that may be corrupt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The first and last index of the affected log entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries: Option<(u64, u64)>,
    /// A summary of the contents, or a description of the damage and what to do.
    pub what: String,
}

impl Finding {
    pub(crate) fn new(file: &Path, health: Health, what: impl Into<String>) -> Finding {
        Finding { file: file.to_owned(), health, offset: None, entries: None, what: what.into() }
    }
}

/// Checks a server's identity, log and checkpoint. `running` indicates that the server may be
/// writing to them.
pub fn server(dir: &Path, log_file: &Path, keystore_file: &Path, running: bool) -> Vec<Finding> {
    let mut findings = check_identity_copies(dir);
    let identity = ServerDir::read_identity(dir).ok().flatten();
    let known_end = identity.as_ref().and_then(|identity| identity.log);
    // Check the log before the checkpoint. If the server writes a checkpoint and compacts its log
    // in between, the newer checkpoint still connects to the log that was read. In the other order,
    // this would look like a gap.
    let (mut found, range) = check_log(log_file, known_end, running);
    if identity.is_some_and(|identity| identity.may_lack_high_water_files()) {
        found.retain(|finding| !is_missing_high_water_file(finding));
    }
    findings.extend(found);
    findings.extend(check_checkpoint(keystore_file, range.as_ref()));
    findings.extend(check_members_file(&with_suffix(keystore_file, ".members")));
    findings
}

/// Checks the two copies of the identity file. Each copy has a write counter, and the intact copy
/// with the higher count is the one in use.
fn check_identity_copies(dir: &Path) -> Vec<Finding> {
    let [(first_file, first), (second_file, second)] = ServerDir::read_identity_copies(dir);
    let intact = [&second, &first].into_iter().flatten().flatten();
    let newer = intact.max_by_key(|(writes, _)| writes).map(|(_, identity)| identity.clone());

    // Two states are not damage: the second copy is older than the first, or it is missing
    // after the very first write. A crash between the writes of the two copies leaves these states,
    // and a running server passes through them.
    let second = match (&first, second) {
        (Ok(Some((ahead, _))), Ok(Some((behind, _)))) if behind < *ahead => {
            unfinished_write_finding(&second_file)
        }
        (Ok(Some((1, _))), Ok(None)) => unfinished_write_finding(&second_file),
        (_, second) => identity_finding(&second_file, second, newer.as_ref()),
    };
    vec![identity_finding(&first_file, first, newer.as_ref()), second]
}

fn unfinished_write_finding(file: &Path) -> Finding {
    Finding::new(file, Health::Well, "its last write has not finished; the other copy is used")
}

/// Builds the finding for one copy of the identity file. `newer` is the identity in the newest
/// intact copy, if there is one.
fn identity_finding(
    file: &Path,
    found: Result<Option<VersionedIdentity>, ServerDirError>,
    newer: Option<&Identity>,
) -> Finding {
    let error = match found {
        Ok(Some((_, identity))) if newer != Some(&identity) => {
            let what = "it is older than the other copy, which is used; the next start repairs it";
            return Finding::new(file, Health::Damaged, what);
        }
        Ok(Some((_, identity))) => {
            let what = match (identity.cluster, identity.server) {
                (Some(cluster), Some(id)) => {
                    format!("{}, server {id} of cluster {cluster}", identity.name)
                }
                _ => format!("{}, in no cluster yet", identity.name),
            };
            return Finding::new(file, Health::Well, what);
        }
        Ok(None) => {
            let what = match newer {
                Some(_) => "it is missing; the next start restores it from the other copy",
                None => "it is missing",
            };
            return Finding::new(file, Health::Missing, what);
        }
        Err(error) => error,
    };
    let health = match &error {
        ServerDirError::Damaged { .. } => Health::Damaged,
        ServerDirError::NewerVersion { .. } => Health::Newer,
        ServerDirError::Lock(_) | ServerDirError::Io { .. } => Health::Unreadable,
    };
    let repair = match (health, newer) {
        (Health::Damaged, Some(_)) => {
            "; the other copy is intact, so the next start repairs this one"
        }
        _ => "",
    };
    Finding::new(file, health, format!("{error}{repair}"))
}

/// The first and last index of a log.
struct LogRange {
    first: u64,
    last: u64,
}

/// Checks the log. If the server is `running`, a concurrent write can look like damage, so only
/// problems that a second pass finds again are reported.
fn check_log(
    path: &Path,
    known_end: Option<LogEnd>,
    running: bool,
) -> (Vec<Finding>, Option<LogRange>) {
    if !path.exists() {
        return (vec![Finding::new(path, Health::Missing, "it is missing")], None);
    }
    let (mut findings, range) = check_log_once(path, known_end);
    if running && findings.iter().any(|finding| finding.health != Health::Well) {
        let (again, range) = check_log_once(path, known_end);
        findings.retain(|finding| again.contains(finding));
        if findings.is_empty() {
            let what = "the server wrote to it during the check";
            findings.push(Finding::new(path, Health::Well, what));
        }
        return (findings, range);
    }
    (findings, range)
}

/// Makes one pass over the log. Returns the findings, and the range of indexes if any are readable.
/// `known_end` is the end of the log as recorded in the identity file.
fn check_log_once(path: &Path, known_end: Option<LogEnd>) -> (Vec<Finding>, Option<LogRange>) {
    let (scan, torn) = match log_file::verify(path, known_end) {
        Ok(found) => found,
        Err(error) => return (vec![log_finding(path, &error)], None),
    };
    let mut findings: Vec<_> = scan.damage.iter().map(damage_finding).collect();

    // A stretch is a run of consecutive readable entries. Entries between two stretches are lost.
    let pairs = scan.stretches.iter().zip(scan.stretches.iter().skip(1));
    let gaps = pairs.filter(|(before, behind)| behind.first > before.last + 1);
    let gaps: Vec<_> = gaps.map(|(before, behind)| (before.last + 1, behind.first - 1)).collect();

    // `hidden` counts the entries lost after the last stretch. If the end of the log is damaged,
    // that number may be unknown.
    let is_known = scan.end.index < Index::MAX;
    let hidden = scan.end.index.saturating_sub(scan.stretches.last().map_or(0, |s| s.last));

    // Attribute the lost entries to a finding: a single gap to a single finding, or else a lost
    // tail to the last finding.
    if let ([finding], [gap]) = (findings.as_mut_slice(), gaps.as_slice()) {
        finding.entries = Some(*gap);
    } else if let (Some(finding), true) = (findings.last_mut(), hidden > 0 && is_known) {
        finding.entries = Some((scan.end.index - hidden + 1, scan.end.index));
    }

    let Some(first) = scan.stretches.first().map(|stretch| stretch.first) else {
        if findings.is_empty() {
            findings.push(Finding::new(path, Health::Well, "it holds no entries"));
        }
        return (findings, None);
    };
    let last = scan.stretches.last().map_or(0, |stretch| stretch.last);
    let commit = scan.stretches.iter().map(|stretch| stretch.commit).max().unwrap_or(0);

    // Run the remaining checks only on an undamaged log. If entries were lost, summarize which
    // ones are left instead.
    if findings.is_empty() {
        findings.push(check_commands(path, first, last, commit, torn.is_some()));
        findings.extend(check_archive(path));
        findings.extend(log_file::high_water_damage(path).iter().map(stale_high_water_finding));
    } else if !gaps.is_empty() || hidden > 0 {
        let mut what = format!("entries {first} to {last} are present");
        for (from, to) in &gaps {
            what.push_str(&format!(", except {from} to {to}"));
        }
        if hidden > 0 {
            what.push_str("; there may have been more");
        }
        if hidden > 0 && is_known {
            what.push_str(&format!(", up to {}", scan.end.index));
        }
        findings.push(Finding::new(path, Health::Damaged, what));
    }
    (findings, Some(LogRange { first, last }))
}

/// Checks that every command in the log can be decoded. Called after all checksums have been
/// verified.
fn check_commands(path: &Path, first: u64, last: u64, commit: u64, torn: bool) -> Finding {
    if first > last {
        return Finding::new(path, Health::Well, format!("no entries after {last}"));
    }
    let mut commands = 0u64;
    let read =
        log_file::open_read_only(path).map_err(OfflineError::from).and_then(|(reader, _)| {
            // The server may have removed or added entries meanwhile.
            let (begin, end) = reader.range();
            let from = first.max(begin);
            let to = last.min(end);
            replay::for_each_entry(&reader, from, to, |entry| -> Result<(), OfflineError> {
                if let raft::Body::Command(payload) = &entry.body {
                    replay::decode_command(entry.index, payload)?;
                    commands += 1;
                }
                Ok(())
            })
        });
    match read {
        Ok(()) => {
            let torn = if torn { ", followed by a write that never finished" } else { "" };
            let what = format!(
                "entries {first} to {last} ({commands} commands), committed up to {commit}{torn}"
            );
            Finding::new(path, Health::Well, what)
        }
        Err(OfflineError::Log(error)) => log_finding(path, &error),
        Err(OfflineError::Command { index, source }) => Finding {
            entries: Some((index, index)),
            ..Finding::new(path, Health::Damaged, format!("entry {index}: {source}"))
        },
        Err(error) => Finding::new(path, Health::Damaged, error.to_string()),
    }
}

/// Checks the archive of old segments, if there is one.
fn check_archive(log_file: &Path) -> Vec<Finding> {
    let path = log_file.join("archive");
    if !path.exists() {
        return Vec::new();
    }
    let archive = match LogArchive::open(log_file) {
        Ok(archive) => archive,
        Err(error) => return vec![log_finding(&path, &error)],
    };
    let mut findings: Vec<_> = archive.damage().iter().map(damage_finding).collect();
    let (first, last) = archive.range();
    let error = archive.entries(first..=last).find_map(Result::err);
    findings.extend(error.map(|error| log_finding(&path, &error)));
    if findings.is_empty() {
        let what = format!("together with the log, entries {first} to {last}");
        findings.push(Finding::new(&path, Health::Well, what));
    }
    findings
}

/// Builds the finding for a stale high-water file, one of the two files that record the end of the
/// log.
fn stale_high_water_finding(damage: &Damage) -> Finding {
    let finding = damage_finding(damage);
    let what = format!("{}; the next start rewrites it", finding.what);
    Finding { what, ..finding }
}

fn is_missing_high_water_file(finding: &Finding) -> bool {
    finding.health == Health::Missing
        && finding.file.file_stem().is_some_and(|name| name == "high-water")
}

fn damage_finding(damage: &Damage) -> Finding {
    if !damage.file.exists() {
        return Finding::new(&damage.file, Health::Missing, damage.what.as_str());
    }
    let what = match damage.bytes {
        0 => damage.what.clone(),
        bytes => format!("{} ({bytes} bytes)", damage.what),
    };
    let finding = Finding::new(&damage.file, Health::Damaged, what);
    Finding { offset: Some(damage.offset), ..finding }
}

fn log_finding(path: &Path, error: &LogError) -> Finding {
    match error {
        LogError::Damaged { file, offset, what, .. } => {
            let finding = Finding::new(file, Health::Damaged, what.as_str());
            Finding { offset: Some(*offset), ..finding }
        }
        LogError::MissingSegment { file, what, .. } => {
            Finding::new(file, Health::Missing, what.as_str())
        }
        LogError::Foreign { file, what } => Finding::new(file, Health::Foreign, what.as_str()),
        LogError::NewerVersion { file, version, .. } => {
            Finding::new(file, Health::Newer, format!("format version {version}"))
        }
        LogError::Io { path, source, .. } | LogError::NoRoom { path, source } => {
            Finding::new(path, Health::Unreadable, source.to_string())
        }
        _ => Finding::new(path, Health::Damaged, error.to_string()),
    }
}

/// Checks a checkpoint, and that no entries are missing between it and the log's `range`.
fn check_checkpoint(path: &Path, range: Option<&LogRange>) -> Vec<Finding> {
    let file = match File::open(path).and_then(|file| Ok((file.len()?, file))) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return vec![Finding::new(path, Health::Missing, "it is missing")];
        }
        Err(error) => return vec![Finding::new(path, Health::Unreadable, error.to_string())],
    };
    let mut items = 0;
    let read = keystore_file::read_in_parts(path, file.1, file.0, &mut |part| items += part.len());
    let meta = match read {
        Ok(meta) => meta,
        Err(first) => return scan_checkpoint_damage(path, first),
    };
    let what = format!("{items} items as of entry {} of term {}", meta.index, meta.term);
    vec![match range {
        Some(range) if range.first > meta.index + 1 => {
            let gap = (meta.index + 1, range.first - 1);
            let what = format!("{what}; entries {} to {} are in neither file", gap.0, gap.1);
            Finding { entries: Some(gap), ..Finding::new(path, Health::Damaged, what) }
        }
        Some(range) if range.last < meta.index => {
            let what = format!("{what}; the log ends earlier, at entry {}", range.last);
            Finding::new(path, Health::Well, what)
        }
        _ => Finding::new(path, Health::Well, what),
    }]
}

/// Scans a checkpoint for all its damage, after reading it failed with the error `first`.
fn scan_checkpoint_damage(path: &Path, first: KeystoreFileError) -> Vec<Finding> {
    let opened = File::open(path).and_then(|file| Ok((file.len()?, file)));
    let flaws = opened.map(|(size, file)| keystore_file::examine(path, file, size).flaws);
    let flaws = flaws.ok().filter(|flaws| !flaws.is_empty()).unwrap_or_else(|| vec![first]);
    flaws.iter().map(|flaw| keystore_finding(path, flaw)).collect()
}

/// Checks the members file, if it exists. It is only a copy of the membership, for a server that
/// loses its checkpoint.
fn check_members_file(path: &Path) -> Vec<Finding> {
    match path.exists() {
        true => check_checkpoint(path, None),
        false => Vec::new(),
    }
}

fn keystore_finding(path: &Path, error: &KeystoreFileError) -> Finding {
    let (health, offset, what) = match error {
        KeystoreFileError::Io { source, .. } => (Health::Unreadable, None, source.to_string()),
        KeystoreFileError::Damaged { offset, what, .. } => {
            (Health::Damaged, Some(*offset), (*what).to_owned())
        }
        KeystoreFileError::Truncated { offset, .. } => {
            (Health::Damaged, Some(*offset), "it ends before it is complete".to_owned())
        }
        KeystoreFileError::Foreign { what, .. } => (Health::Foreign, None, format!("it {what}")),
        KeystoreFileError::NewerVersion { version, .. } => {
            (Health::Newer, None, format!("format version {version}"))
        }
    };
    Finding { offset, ..Finding::new(path, health, what) }
}

/// Checks a backup.
pub fn backup_file(path: &Path) -> Vec<Finding> {
    check_opened_backup(path, BackupReader::open(path))
}

/// Checks an opened backup, or reports why it could not be opened. `path` is only used in messages.
pub(crate) fn check_opened_backup<R: Read>(
    path: &Path,
    opened: Result<BackupReader<R>, KeystoreFileError>,
) -> Vec<Finding> {
    let opened = match opened {
        Ok(opened) => opened,
        Err(error) => return vec![keystore_finding(path, &error)],
    };
    let BackupReader { about, rest, header_bytes, size } = opened;
    let checked = keystore_file::examine(path, rest, size - header_bytes);
    let flaws =
        checked.flaws.into_iter().map(|flaw| backup_file::to_backup_error(flaw, header_bytes));
    let mut findings: Vec<_> = flaws.map(|flaw| keystore_finding(path, &flaw)).collect();
    let described = checked.meta.is_some_and(|meta| {
        (meta.index, meta.term, checked.items) == (about.index, about.term, about.items)
    });
    if findings.is_empty() && !described {
        let what = "its header does not match its contents";
        findings.push(Finding { offset: Some(0), ..Finding::new(path, Health::Damaged, what) });
    } else if findings.is_empty() {
        let cluster = about.cluster.map_or("an unknown cluster".to_owned(), |c| c.to_string());
        let items = about.visible_items();
        let index = about.index;
        let term = about.term;
        let what = format!(
            "backup of cluster {cluster}: {items} items as of entry {index} of term {term}"
        );
        findings.push(Finding::new(path, Health::Well, what));
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::fs;

    use model::operation::{Operation, Store, StoreVerb};
    use raft::{Membership, NodeId};
    use state::command::Command;
    use state::keystore::{Keystore, KeystoreLimits};
    use storage::backup_file::BackupMeta;
    use storage::keystore_file::CheckpointMeta;

    use super::*;

    fn keystore(items: u64) -> (Keystore, CheckpointMeta) {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        for index in 1..=items {
            let key = format!("key-{index}");
            let verb = StoreVerb::Set;
            let key = key.as_bytes();
            let value = b"value".as_slice();
            let operation = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
            keystore.apply(index, &Command::write(index, None, operation));
        }
        let membership = Membership::from_voters([(NodeId(1), b"there".as_slice().into())]);
        let meta = CheckpointMeta { index: items, term: 3, membership };
        (keystore, meta)
    }

    /// Returns the offsets of `findings`, asserting that all of them report damage.
    fn offsets(findings: &[Finding]) -> Vec<u64> {
        let damaged = |finding: &Finding| {
            assert_eq!(finding.health, Health::Damaged, "{finding:?}");
            finding.offset.unwrap()
        };
        findings.iter().map(damaged).collect()
    }

    fn flip(path: &Path, places: &[usize]) {
        let mut bytes = fs::read(path).unwrap();
        for place in places {
            bytes[*place] ^= 0x10;
        }
        fs::write(path, bytes).unwrap();
    }

    #[test]
    fn unfinished_identity_write_is_distinguished_from_damage() {
        use Health::{Damaged, Missing, Well};
        let dir = tempfile::tempdir().unwrap();
        let files = ["identity", "identity.copy"].map(|name| dir.path().join(name));
        let mut folder = ServerDir::open(dir.path()).unwrap();
        let address = ([127, 0, 0, 1], 1).into();
        let [old, new] = ["old", "new"].map(|name| {
            folder.save(Identity::new(name, address, address, Vec::new())).unwrap();
            Some(fs::read(&files[0]).unwrap())
        });
        for (contents, expected) in [
            ([&new, &new], [Well, Well]),
            ([&new, &old], [Well, Well]),
            ([&old, &None], [Well, Well]),
            ([&old, &new], [Damaged, Well]),
            ([&new, &None], [Well, Missing]),
            ([&None, &new], [Missing, Well]),
            ([&new, &Some(b"{".to_vec())], [Well, Damaged]),
        ] {
            for (file, bytes) in files.iter().zip(contents) {
                bytes
                    .as_ref()
                    .map_or_else(|| fs::remove_file(file), |it| fs::write(file, it))
                    .unwrap();
            }
            assert_eq!(
                Vec::from_iter(check_identity_copies(dir.path()).iter().map(|it| it.health)),
                expected
            );
        }
    }

    #[test]
    fn each_bad_block_of_a_checkpoint_and_of_a_backup_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (keystore, meta) = keystore(2000);
        let checkpoint_file = dir.path().join("keystore-file");
        keystore_file::write(&checkpoint_file, &keystore.freeze(), &meta).unwrap();
        let backup = dir.path().join("backup");
        let about = BackupMeta::new(&keystore.freeze(), &meta, 5);
        let bytes = backup_file::write_to(Vec::new(), &keystore.freeze(), &meta, &about).unwrap();
        fs::write(&backup, bytes).unwrap();
        let size = fs::metadata(&checkpoint_file).unwrap().len();
        let head = fs::metadata(&backup).unwrap().len() - size;

        let well = check_checkpoint(&checkpoint_file, None);
        assert!(well[0].what.contains("2000 items as of entry 2000 of term 3"), "{well:?}");
        assert_eq!(backup_file(&backup)[0].health, Health::Well);

        // Flip bits inside items, because a corrupt block length would hide the following blocks.
        let bytes = fs::read(&checkpoint_file).unwrap();
        let places = [10_000, 20_000, 60_000].map(|from| {
            from + bytes[from..].windows(5).position(|bytes| bytes == b"value").unwrap()
        });
        flip(&checkpoint_file, &places);
        flip(&backup, &places.map(|place| place + head as usize));
        let bad = offsets(&check_checkpoint(&checkpoint_file, None));
        assert_eq!(bad.len(), 3, "{bad:?}");
        // Each block holds a group of a few items, so it starts shortly before the flipped bit.
        for (offset, place) in bad.iter().zip(places) {
            assert!((place as u64 - 1000..=place as u64).contains(offset), "{offset} for {place}");
        }
        let shifted: Vec<_> = bad.iter().map(|offset| offset + head).collect();
        assert_eq!(offsets(&backup_file(&backup)), shifted);
    }

    #[test]
    fn damaged_first_block_or_footer_and_truncation_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let (keystore, meta) = keystore(50);
        let path = dir.path().join("keystore-file");
        let written = keystore_file::write(&path, &keystore.freeze(), &meta).unwrap();
        let whole = fs::read(&path).unwrap();
        for place in [12, 30, written.bytes as usize - 1] {
            fs::write(&path, &whole).unwrap();
            flip(&path, &[place]);
            assert_eq!(offsets(&check_checkpoint(&path, None)).len(), 1, "{place}");
        }
        fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(offsets(&check_checkpoint(&path, None)), [written.bytes - 1]);
        fs::remove_file(&path).unwrap();
        assert_eq!(check_checkpoint(&path, None)[0].health, Health::Missing);
        fs::write(&path, b"something else").unwrap();
        assert_ne!(check_checkpoint(&path, None)[0].health, Health::Well);
    }
}
