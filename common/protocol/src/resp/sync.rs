//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` and its like need them. No writes follow the
//! file, so a replica is turned away: it would fetch the file again and again.

use bytes::Bytes;
use model::commands::{NOT_IN_A_TRANSACTION, SYNTAX_ERROR};
use model::request::Request;
use model::transaction::Reply;

use super::dispatch::State;
use super::parse::Command;
use crate::codec::RdbFraming;

const NO_REPLICAS: Reply =
    Reply::fixed_error("ERR this store feeds no replicas: fetch a file with redis-cli --rdb");

/// What a client has said with these commands.
#[derive(Default, Debug)]
pub(super) struct Syncing {
    framing: RdbFraming,
    is_replica: bool,
    is_asked: bool,
}

impl Syncing {
    pub(super) fn wanted(&self) -> Option<RdbFraming> {
        self.is_asked.then_some(self.framing)
    }
}

impl State {
    /// `REPLCONF [option value]...`
    #[cold]
    pub(super) fn replconf(&mut self, command: Command<'_>) -> Result<Reply, Reply> {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        let arguments = command.arguments();
        let (pairs, []) = arguments.as_chunks() else { return Err(SYNTAX_ERROR) };
        let syncing = &mut self.tools.syncing;
        for [option, value] in pairs {
            match &option.to_ascii_lowercase()[..] {
                b"capa" if value.eq_ignore_ascii_case(b"eof") => syncing.framing = RdbFraming::Mark,
                b"capa" | b"rdb-only" => {}
                b"listening-port" => {
                    syncing.is_replica = true;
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

    /// `SYNC` is the last command of its connection. The port checks the rights, and sends the file.
    #[cold]
    pub(super) fn sync(&mut self) -> Result<Request, Reply> {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        if self.subscriptions.is_some() {
            return Err(Reply::fixed_error("ERR SYNC needs a connection without subscriptions"));
        }
        if self.tools.syncing.is_replica {
            return Err(NO_REPLICAS);
        }
        self.tools.syncing.is_asked = true;
        self.is_closed = true;
        Ok(Request::Replied(Bytes::new()))
    }
}
