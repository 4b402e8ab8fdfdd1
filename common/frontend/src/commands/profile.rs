//! The options that a client has chosen for its connection, and the `CLIENT` subcommands that read
//! and change them.

use bytes::Bytes;
use model::commands::{SYNTAX_ERROR, database, error_quoting, help};
use model::transaction::{Reply, ReplyEncoding};
use protocol::resp::parse::Command;

use crate::introspection::ClientState;

/// The maximum length of a client or library name, in bytes.
const MAX_NAME_BYTES: usize = 1024;

/// The user implied by `AUTH` without a name, and the only user of a port without users.
pub(super) const DEFAULT_USER: &[u8] = model::settings::DEFAULT_USER.as_bytes();

/// The state of a connection, apart from `MULTI` and `WATCH`.
#[derive(Clone, Debug)]
pub(super) struct ConnectionProfile {
    /// The `CLIENT ID`, assigned by the node.
    pub(super) id: u64,
    pub(super) form: ReplyEncoding,
    pub(super) db: u8,
    /// Whether `CLIENT NO-TOUCH` is on. Such a client's reads do not mark keys as used, and so do
    /// not delay their eviction.
    pub(super) is_no_touch: bool,
    /// Whether `CLIENT NO-EVICT` is on. `maxmemory-clients` never disconnects such a client.
    pub(super) is_no_evict: bool,
    /// Whether the client has sent `CLIENT CAPA redirect`. This is only reported, because every
    /// node forwards writes instead of redirecting the client.
    accepts_redirects: bool,
    pub(super) name: Bytes,
    pub(super) library: Bytes,
    pub(super) library_version: Bytes,
    /// The server mode that `HELLO` reports.
    pub(super) mode: Mode,
    /// Whether `HELLO` reports the role `replica` instead of `master`.
    pub(super) is_at_replica: bool,
}

/// Equivalent to the derived implementation, but avoids calling `memcmp` on empty names. Every
/// `EXEC` compares two profiles, whose names are usually empty. An empty slice may point to
/// unmapped memory, which makes `memcmp` slow on some CPUs.
impl PartialEq for ConnectionProfile {
    fn eq(&self, other: &Self) -> bool {
        let ConnectionProfile {
            id,
            form,
            db,
            is_no_touch,
            is_no_evict,
            accepts_redirects,
            name,
            library,
            library_version,
            mode,
            is_at_replica,
        } = self;
        let is_same = |one: &Bytes, other: &Bytes| {
            one.len() == other.len() && (one.is_empty() || one == other)
        };
        (*id, *form, *db, *mode) == (other.id, other.form, other.db, other.mode)
            && [*is_no_touch, *is_no_evict, *accepts_redirects, *is_at_replica]
                == [
                    other.is_no_touch,
                    other.is_no_evict,
                    other.accepts_redirects,
                    other.is_at_replica,
                ]
            && is_same(name, &other.name)
            && is_same(library, &other.library)
            && is_same(library_version, &other.library_version)
    }
}

/// The kinds of Redis deployment that a node can present itself as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Standalone,
    Cluster,
    Sentinel,
}

impl ConnectionProfile {
    pub(super) fn new() -> Self {
        ConnectionProfile {
            id: 0,
            form: ReplyEncoding::Resp2,
            db: 0,
            is_no_touch: false,
            is_no_evict: false,
            accepts_redirects: false,
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            mode: Mode::Standalone,
            is_at_replica: false,
        }
    }

    /// Handles `RESET`, which keeps the library name and version.
    pub(super) fn reset(&mut self) {
        self.is_no_touch = false;
        self.is_no_evict = false;
        (self.form, self.db, self.name) = (ReplyEncoding::Resp2, 0, Bytes::new());
    }

    /// Handles `SELECT`.
    pub(super) fn select(&mut self, db: &[u8]) -> Result<Reply, Reply> {
        self.db = database(db)?;
        Ok(Reply::OK)
    }

    /// Handles a `CLIENT` subcommand whose arity has been validated.
    pub(super) fn client(&mut self, arguments: &[&[u8]]) -> Result<Reply, Reply> {
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"id", _) => return Ok(Reply::count(self.id)),
            (b"getname", _) if self.name.is_empty() => return Ok(Reply::Nil),
            (b"getname", _) => return Ok(Reply::Bulk(self.name.clone())),
            (b"no-touch", [word]) if word.eq_ignore_ascii_case(b"on") => self.is_no_touch = true,
            (b"no-touch", [word]) if word.eq_ignore_ascii_case(b"off") => self.is_no_touch = false,
            (b"no-evict", [word]) if word.eq_ignore_ascii_case(b"on") => self.is_no_evict = true,
            (b"no-evict", [word]) if word.eq_ignore_ascii_case(b"off") => self.is_no_evict = false,
            (b"no-touch" | b"no-evict", _) => return Err(SYNTAX_ERROR),
            // Unknown capabilities are ignored, so that clients can declare newer ones.
            (b"capa", names) => {
                self.accepts_redirects |=
                    names.iter().any(|it| it.eq_ignore_ascii_case(b"redirect"));
            }
            (b"setname", [name]) => self.name = client_name(name)?,
            (b"setinfo", [what, value]) => {
                let field = match &what.to_ascii_lowercase()[..] {
                    b"lib-name" => &mut self.library,
                    b"lib-ver" => &mut self.library_version,
                    _ => return Err(error_quoting("ERR Unrecognized option '", what, "'")),
                };
                *field = valid_name(value, &String::from_utf8_lossy(what))?;
            }
            _ => return Ok(help("client")),
        }
        Ok(Reply::OK)
    }

    pub(super) fn is_resp3(&self) -> bool {
        self.form == ReplyEncoding::Resp3
    }

    /// Returns the RESP version, 2 or 3.
    pub(super) fn version(&self) -> u8 {
        if self.form == ReplyEncoding::Resp3 { 3 } else { 2 }
    }

    /// Returns the part of the profile that other clients can see.
    pub(super) fn client_state(&self) -> ClientState {
        let ConnectionProfile { name, library, library_version, db, .. } = self.clone();
        ClientState {
            name,
            library,
            library_version,
            db,
            is_no_touch: self.is_no_touch,
            is_no_evict: self.is_no_evict,
            accepts_redirects: self.accepts_redirects,
            resp: self.version(),
            ..ClientState::default()
        }
    }
}

/// Validates a client name and returns a copy of it.
pub(super) fn client_name(name: &[u8]) -> Result<Bytes, Reply> {
    valid_name(name, "Client names")
}

fn valid_name(name: &[u8], what: &str) -> Result<Bytes, Reply> {
    let flaw = if !name.iter().all(u8::is_ascii_graphic) {
        "contain spaces, newlines or special characters.".to_owned()
    } else if name.len() > MAX_NAME_BYTES {
        format!("be longer than {MAX_NAME_BYTES} bytes.")
    } else {
        return Ok(Bytes::copy_from_slice(name));
    };
    Err(Reply::error(format!("ERR {what} cannot {flaw}")))
}

/// The mode set by `CLIENT REPLY`. It applies to an entire *batch*, the pipelined commands that are
/// executed together, so changing it starts a new batch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Set by `CLIENT REPLY SKIP`. Neither that command nor the next gets a reply. Each runs in a
    /// batch of its own.
    SkipsTwo,
    /// The current command gets no reply, but the next one does.
    SkipsOne,
}

impl ReplyMode {
    #[inline]
    pub(super) fn skips(self) -> bool {
        matches!(self, ReplyMode::SkipsTwo | ReplyMode::SkipsOne)
    }

    /// Handles `CLIENT REPLY ON | OFF | SKIP`.
    #[cold]
    pub(super) fn set(&mut self, command: Command<'_>) -> Result<Reply, Reply> {
        let mode = command.args().last().unwrap_or_default().to_ascii_lowercase();
        *self = match (&mode[..], *self) {
            (b"on", _) => ReplyMode::On,
            (b"off", _) | (b"skip", ReplyMode::Off) => ReplyMode::Off,
            (b"skip", _) => ReplyMode::SkipsTwo,
            _ => return Err(SYNTAX_ERROR),
        };
        Ok(Reply::OK)
    }

    /// Returns the mode for the next batch.
    pub(super) fn next(self) -> Self {
        match self {
            ReplyMode::On | ReplyMode::SkipsOne => ReplyMode::On,
            ReplyMode::Off => ReplyMode::Off,
            ReplyMode::SkipsTwo => ReplyMode::SkipsOne,
        }
    }
}
