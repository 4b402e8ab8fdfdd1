//! The arguments of the single-request commands, both on the command line and in `client shell`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use base::input;
use base::input::expiry::{self, Expiry};
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum Request {
    /// Print `key value` for each key that exists; for a collection, print its type, size and
    /// elements
    Get(GetArgs),
    /// Print `key token value` for each key that exists; pass the token to `cas`
    Gets(GetArgs),
    /// Print `key value` like `get`, and set a new expiry time for the keys
    Gat(GatArgs),
    /// Store a value
    Set(StoreArgs),
    /// Store a value only if the key does not exist
    Add(StoreArgs),
    /// Store a value only if the key already exists
    Replace(StoreArgs),
    /// Append to an existing value
    Append(StoreArgs),
    /// Prepend to an existing value
    Prepend(StoreArgs),
    /// Store a value only if the key has not changed since `gets` printed TOKEN
    Cas(CasArgs),
    /// Delete a key, or all keys with a prefix
    Delete(DeleteArgs),
    /// List the keys of all types in one database, optionally only those with a prefix
    List(ListArgs),
    /// Delete all keys in one database, leaving the other databases unchanged
    Flush(FlushArgs),
    /// Set a new expiry time for a key
    Touch(TouchArgs),
    /// Print the number of seconds until a key expires, or `never`
    Ttl {
        /// Key to inspect
        key: OsString,
    },
    /// Increment a number and print the result
    Incr(NumberArgs),
    /// Decrement a number, stopping at 0, and print the result
    Decr(NumberArgs),
    /// Print the server's statistics; `stats raft` prints only those about replication
    Stats(StatsArgs),
    /// Print the version of the server
    Version,
    /// Read a key, and print which server replied and how long it took
    Ping {
        /// Any key that the user is permitted to read; it need not exist [default: the key `ping`,
        /// if the user may read it]
        key: Option<OsString>,
    },
}

impl Request {
    pub(super) fn is_write(&self) -> bool {
        match self {
            Request::Get(_)
            | Request::Gets(_)
            | Request::List(_)
            | Request::Ttl { .. }
            | Request::Stats(_)
            | Request::Version
            | Request::Ping { .. } => false,
            Request::Gat(_)
            | Request::Set(_)
            | Request::Add(_)
            | Request::Replace(_)
            | Request::Append(_)
            | Request::Prepend(_)
            | Request::Cas(_)
            | Request::Delete(_)
            | Request::Flush(_)
            | Request::Touch(_)
            | Request::Incr(_)
            | Request::Decr(_) => true,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    /// Keys to read
    #[arg(value_name = "KEY", required_unless_present = "keys_option")]
    keys: Vec<OsString>,
    /// Alternative to the positional KEY arguments
    #[arg(long = "keys", alias = "key", id = "keys_option", value_name = "KEY", num_args = 1..)]
    keys_option: Vec<OsString>,
    #[command(flatten)]
    pub(super) style: Style,
}

/// Options for how values are printed.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Style {
    /// Do not escape values that are not plain text. Control characters are still escaped on a
    /// terminal
    #[arg(long)]
    pub(super) raw: bool,
    /// Print only the value, byte for byte; requires exactly one key
    #[arg(long)]
    pub(super) value_only: bool,
}

impl GetArgs {
    pub(super) fn keys(&self) -> Vec<Vec<u8>> {
        self.keys.iter().chain(&self.keys_option).map(bytes).collect()
    }
}

#[derive(Args, Debug)]
pub(crate) struct GatArgs {
    #[arg(value_parser = Expiry::parse, help = expiry::HELP)]
    #[arg(value_name = "TIME", allow_negative_numbers = true)]
    pub(super) exptime: Expiry,
    /// Keys to read
    #[arg(value_name = "KEY", required = true)]
    pub(super) keys: Vec<OsString>,
    #[command(flatten)]
    pub(super) style: Style,
}

/// Options of commands that store a value.
#[derive(Args, Debug)]
pub(crate) struct ValueArgs {
    /// Read the value from FILE, byte for byte
    #[arg(long, value_name = "FILE")]
    pub(super) file: Option<PathBuf>,
    /// Number to store alongside the value
    #[arg(long, default_value_t = 0)]
    pub(super) flags: u32,
    #[arg(long, default_value = "0", value_parser = Expiry::parse, help = expiry::HELP)]
    #[arg(value_name = "TIME", allow_negative_numbers = true)]
    pub(super) exptime: Expiry,
}

#[derive(Args, Debug)]
pub(crate) struct StoreArgs {
    /// Key of 1 to 250 bytes without spaces. With --db, the key may contain any bytes and be up to
    /// 64 KiB long
    #[arg(required_unless_present = "key_option", conflicts_with = "key_option")]
    key: Option<OsString>,
    /// Value to store; `-` reads it from standard input, including any newline that `echo` adds
    #[arg(required_unless_present_any = ["value_option", "file"])]
    #[arg(conflicts_with_all = ["value_option", "file"], allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Alternative to the positional KEY
    #[arg(long = "key", id = "key_option", value_name = "KEY")]
    key_option: Option<OsString>,
    /// Alternative to the positional VALUE
    #[arg(long = "value", id = "value_option", value_name = "VALUE", allow_hyphen_values = true)]
    value_option: Option<OsString>,
    #[command(flatten)]
    pub(super) with: ValueArgs,
}

impl StoreArgs {
    pub(super) fn key(&self) -> Vec<u8> {
        self.key_option.as_ref().or(self.key.as_ref()).map_or_default(bytes)
    }

    /// Returns the value given on the command line.
    pub(super) fn value(&self) -> Option<&OsString> {
        self.value_option.as_ref().or(self.value.as_ref())
    }
}

#[derive(Args, Debug)]
pub(crate) struct CasArgs {
    /// Key to update
    pub(super) key: OsString,
    /// The token that `gets` printed after the key
    pub(super) token: u64,
    /// Value to store; `-` reads it from standard input
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    #[arg(allow_negative_numbers = true)]
    pub(super) value: Option<OsString>,
    #[command(flatten)]
    pub(super) with: ValueArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// Key to delete
    #[arg(required_unless_present_any = ["key_option", "prefix"])]
    #[arg(conflicts_with_all = ["key_option", "prefix"])]
    key: Option<OsString>,
    /// Alternative to the positional KEY
    #[arg(long = "key", id = "key_option", value_name = "KEY", conflicts_with = "prefix")]
    key_option: Option<OsString>,
    /// Delete all keys that begin with TEXT. In database 0, this is atomic on each shard if TEXT has
    /// no spaces
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
}

impl DeleteArgs {
    pub(super) fn prefix(&self) -> Option<Vec<u8>> {
        self.prefix.as_ref().map(bytes)
    }

    pub(super) fn key(&self) -> Vec<u8> {
        self.key_option.as_ref().or(self.key.as_ref()).map_or_default(bytes)
    }
}

#[derive(Args, Debug)]
pub(crate) struct TouchArgs {
    /// Key to update
    pub(super) key: OsString,
    #[arg(value_parser = Expiry::parse, help = expiry::HELP)]
    #[arg(value_name = "TIME", allow_negative_numbers = true)]
    pub(super) exptime: Expiry,
}

#[derive(Args, Debug)]
pub(crate) struct NumberArgs {
    /// Key that holds the number
    pub(super) key: OsString,
    /// Number to add or subtract
    #[arg(default_value_t = 1, value_name = "N")]
    pub(super) delta: u64,
}

#[derive(Args, Debug)]
pub(crate) struct StatsArgs {
    /// Group of statistics, e.g. `raft` or `items`
    pub(super) what: Vec<String>,
    /// Keep printing the counters that change, every second or every TIME
    #[arg(long, value_name = "TIME", value_parser = input::positive_duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "1s")]
    pub(super) watch: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Print only keys that begin with PREFIX
    pub(super) prefix: Option<OsString>,
    /// Print the type before each key
    #[arg(long)]
    pub(super) types: bool,
}

#[derive(Args, Debug)]
pub(crate) struct FlushArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

/// Returns the raw bytes of an argument, because keys and values need not be text.
pub(crate) fn bytes(argument: &OsString) -> Vec<u8> {
    argument.as_encoded_bytes().to_vec()
}
