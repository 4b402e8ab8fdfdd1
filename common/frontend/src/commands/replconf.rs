//! Implements as much of `REPLCONF` and `SYNC` as tools like `redis-cli --rdb` need. No replication
//! stream follows the file, so real replicas are rejected. They would otherwise fetch the file over
//! and over.

use model::commands::{SYNTAX_ERROR, error_quoting};
use model::transaction::Reply;
use protocol::resp::parse::Command;
use protocol::{RdbFraming, RdbRequest};

const NO_REPLICAS: Reply =
    Reply::static_error("ERR this store feeds no replicas: fetch a file with redis-cli --rdb");

/// What a client has requested with `REPLCONF` and `SYNC`.
#[derive(Default, Debug)]
pub(super) struct ReplicaOptions {
    request: RdbRequest,
    /// Whether the client has sent `REPLCONF listening-port`, which identifies a real replica.
    is_replica: bool,
    /// Whether the client has sent a `SYNC` that was accepted.
    is_sync_requested: bool,
}

impl ReplicaOptions {
    pub(super) fn rdb_request(&self) -> Option<RdbRequest> {
        self.is_sync_requested.then_some(self.request)
    }

    /// Handles `REPLCONF [option value]...`.
    #[cold]
    pub(super) fn replconf(&mut self, command: Command<'_>) -> Result<Reply, Reply> {
        let arguments = command.arguments();
        let (pairs, []) = arguments.as_chunks() else { return Err(SYNTAX_ERROR) };

        for [option, value] in pairs {
            match &option.to_ascii_lowercase()[..] {
                b"capa" if value.eq_ignore_ascii_case(b"eof") => {
                    self.request.framing = RdbFraming::Mark;
                }
                b"capa" | b"rdb-only" => {}
                b"rdb-filter-only" if value.eq_ignore_ascii_case(b"functions") => {
                    self.request.has_only_functions = true;
                }
                b"rdb-filter-only" => {
                    return Err(error_quoting(
                        "ERR Unsupported rdb-filter-only option: ",
                        value,
                        "",
                    ));
                }
                b"listening-port" => {
                    self.is_replica = true;
                    return Err(NO_REPLICAS);
                }
                _ => {
                    let shown = option[..option.len().min(128)].escape_ascii();
                    return Err(Reply::error(format!("ERR Unrecognized REPLCONF option: {shown}")));
                }
            }
        }
        Ok(Reply::OK)
    }

    /// Records a `SYNC`. The handler checks the permissions and sends the file.
    pub(super) fn sync(&mut self) -> Result<(), Reply> {
        self.is_sync_requested = !self.is_replica;
        if self.is_replica { Err(NO_REPLICAS) } else { Ok(()) }
    }
}
