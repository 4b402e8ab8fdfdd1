//! The status codes of the binary protocol, with memcached's texts for them.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Status(pub(super) u16, pub(super) &'static str);

pub(super) const DONE: Status = Status(0x00, "");
pub(super) const NOT_FOUND: Status = Status(0x01, "Not found");
pub(super) const EXISTS: Status = Status(0x02, "Data exists for key.");
pub(super) const TOO_BIG: Status = Status(0x03, "Too large.");
pub(super) const INVALID: Status = Status(0x04, "Invalid arguments");
pub(super) const NOT_STORED: Status = Status(0x05, "Not stored.");
pub(super) const NOT_A_NUMBER: Status =
    Status(0x06, "Non-numeric server-side value for incr or decr");
pub(super) const NOT_ALLOWED: Status = Status(0x20, "Auth failure.");
pub(super) const UNKNOWN_COMMAND: Status = Status(0x81, "Unknown command");
pub(super) const NO_MEMORY: Status = Status(0x82, "Out of memory allocating item");

/// The status of an error that carries its own message. The request may have been executed.
pub(super) const INTERNAL_ERROR: u16 = 0x84;
/// The status of an error that carries its own message, when the request was not executed and can
/// be retried.
pub(super) const TEMPORARY_FAILURE: u16 = 0x86;
