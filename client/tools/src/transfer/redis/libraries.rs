//! Copies Redis function libraries. They do not belong to a database, so every copy includes all of
//! them.

use std::collections::BTreeSet;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Reply, TransactionError};
use model::limits::MAX_LIBRARIES_BYTES;
use model::rdb::{Payload, crc64};

use super::link::{self, SourceError};
use super::reader::Reader;
use super::report::{CopyError, Left, Report, escape_truncated};

const TOO_LARGE: &str = "larger than the store's limits for libraries";

/// The error of `FUNCTION DELETE` for a library that does not exist.
pub(super) const LIBRARY_NOT_FOUND: &str = "ERR Library not found";

/// The function libraries of a source or of the cluster.
#[derive(Default)]
pub(super) struct Libraries {
    codes: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// The number of additional libraries that could not be read, and the reason.
    unread: (u64, String),
}

impl Libraries {
    pub(super) async fn of_redis(reader: &mut Reader) -> Result<Self, SourceError> {
        let count = reader.info.number("number_of_libraries");
        if count == Some(0) || count.is_none() && !reader.info.is_at_least("redis", [7, 0]) {
            return Ok(Libraries::default());
        }
        let read = match reader.link.request(&[b"FUNCTION", b"DUMP"], MAX_LIBRARIES_BYTES).await? {
            link::Reply::Bytes(payload) => Libraries::of_payload(&payload),
            link::Reply::TooLarge => Err(TOO_LARGE.to_owned()),
            // Nothing indicates that the server has any libraries, so ignore the error.
            link::Reply::Error(_) if count.is_none() => Ok(Libraries::default()),
            link::Reply::Error(why) => Err(format!("allow the user +function|dump ({why})")),
            other => return Err(other.unexpected("FUNCTION DUMP")),
        };
        let unread = |why| Libraries { unread: (count.unwrap_or(1), why), ..Libraries::default() };
        Ok(read.unwrap_or_else(unread))
    }

    /// Reads the cluster's libraries. There are none for a user who may not read them.
    pub(super) async fn of_cluster(cluster: &Cluster) -> Result<Self, CopyError> {
        match function_command(cluster, &[b"dump"]).await? {
            Ok(Reply::Bytes(payload)) => Libraries::of_payload(&payload).map_err(CopyError::Unfit),
            Ok(_) => Err(TransactionError::misfit().into()),
            Err(_) => Ok(Libraries::default()),
        }
    }

    fn of_payload(payload: &[u8]) -> Result<Self, String> {
        let payload = Payload::open(payload).ok_or("this release cannot read their dump")?;
        let codes = payload.libraries(MAX_LIBRARIES_BYTES).map_err(|error| error.to_string())?;
        let mut libraries = Libraries::default();
        for code in codes.ok_or(TOO_LARGE)? {
            libraries.add(Some(code));
        }
        Ok(libraries)
    }

    /// Adds a library. `None` stands for code that was too large to read.
    pub(super) fn add(&mut self, code: Option<Vec<u8>>) {
        match code.filter(|code| self.bytes + code.len() <= MAX_LIBRARIES_BYTES) {
            Some(code) => {
                self.bytes += size_of_val(&code) + code.len();
                self.codes.insert(code);
            }
            None => self.unread = (self.unread.0 + 1, TOO_LARGE.to_owned()),
        }
    }

    /// Adds the libraries of another primary, which normally has the same ones.
    pub(super) fn merge(&mut self, other: Libraries) {
        for code in other.codes {
            if !self.codes.contains(&code) {
                self.add(Some(code));
            }
        }
        if other.unread.0 > self.unread.0 {
            self.unread = other.unread;
        }
    }

    /// Returns a checksum of the libraries' code that is the same in every process.
    pub(super) fn checksum(&self) -> u64 {
        self.codes.iter().fold(0, |crc, code| crc64(crc, code))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }

    /// Loads the libraries into the cluster. If `keep` is set, existing libraries with the same
    /// names are kept.
    pub(super) async fn store(
        self,
        to: &Cluster,
        keep: bool,
        report: &mut Report,
    ) -> Result<(), CopyError> {
        report.left.record_libraries(self.unread.0, self.unread.1);
        let load: &[&[u8]] = if keep { &[b"load"] } else { &[b"load", b"replace"] };
        let mut waiting = self.codes;
        // Make two passes. A function may have moved to another library since an earlier copy, and
        // its old library must then be replaced first.
        for is_last_try in [false, true] {
            for code in std::mem::take(&mut waiting) {
                match function_command(to, &[load, &[&code[..]]].concat()).await? {
                    Ok(_) => report.libraries += 1,
                    Err(why) if keep && why.starts_with("ERR Library '") => {}
                    Err(why) if is_last_try => {
                        report
                            .left
                            .record_libraries(1, format!("{why}; for example {}", title(&code)));
                    }
                    Err(_) => _ = waiting.insert(code),
                }
            }
        }
        Ok(())
    }

    /// Records in `left` the libraries that a copy would skip.
    pub(super) async fn check(self, to: &Cluster, left: &mut Left) -> Result<(), CopyError> {
        let missing = self.differences(to).await?.len() as u64;
        left.record_libraries(self.unread.0, self.unread.1);
        // No library has an empty name, so this changes nothing, but it requires the same release
        // and permissions as loading one.
        if missing > 0
            && let Err(why) = function_command(to, &[b"delete", b""]).await?
            && why != LIBRARY_NOT_FOUND
        {
            let needs = "they need this release on all nodes, and a user who may write any key";
            left.record_libraries(missing, needs.to_owned());
        }
        Ok(())
    }

    /// Returns a message for each library that was read but is missing or different in the cluster.
    pub(super) async fn differences(&self, cluster: &Cluster) -> Result<Vec<String>, CopyError> {
        if self.is_empty() {
            return Ok(Vec::new());
        }
        let ours = Libraries::of_cluster(cluster).await?;
        let lacking = self.codes.difference(&ours.codes);
        Ok(lacking
            .map(|it| format!("the library {} is not the same in the cluster", title(it)))
            .collect())
    }
}

/// Runs a subcommand of `FUNCTION`. The inner error holds the message if the cluster refuses it.
async fn function_command(
    cluster: &Cluster,
    args: &[&[u8]],
) -> Result<Result<Reply, String>, CopyError> {
    match cluster.command([&[&b"function"[..]], args].concat()).await {
        Ok(reply) => Ok(Ok(reply)),
        Err(TransactionError::Failed(why)) => Ok(Err(why)),
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
        Err(refusal) => Ok(Err(refusal.to_string())),
    }
}

/// Returns the first line of `code`, which contains the library's name.
fn title(code: &[u8]) -> String {
    format!("`{}`", escape_truncated(code.split(|byte| *byte == b'\n').next().unwrap_or(code)))
}
