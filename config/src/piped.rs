//! A configuration file that is standard input or a pipe.
//!
//! Such a text can be read only once. But a host runs its command line again to go into the background,
//! after a panic, and for an upgrade. So it passes a redis.conf on in a variable.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use base::input::text_file;

/// The variable with the piped text, for the later processes of a host.
pub const PIPED_CONFIG: &str = "STORE_BEGAN_PIPED";

/// The name by which [`Variables`](crate::sources::Variables) finds [`PIPED_CONFIG`].
pub(crate) const OPTION: &str = "began-piped";

/// The limit of the directives without their comments. Linux limits a variable to 128 KiB.
const MAX_BYTES: usize = 127 * 1024;

/// The limit of standard input, with its comments.
const MAX_INPUT_BYTES: u64 = 16 << 20;

/// Whether another process might find something else at this path.
pub(crate) fn is_piped(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|it| path.starts_with(it))
        || path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir())
}

/// Reads the text, unless an earlier process has passed it on. Comments become empty lines.
pub(crate) fn read(path: &Path, inherited: Option<&OsStr>) -> io::Result<OsString> {
    let too_long = || io::Error::other("a pipe may have 127 KiB of directives: use a file");
    let text = match inherited {
        Some(text) => return Ok(text.to_owned()),
        // Standard input may be a socket, which cannot be opened by a path.
        None if path == "-" || path == "/dev/stdin" => {
            let mut bytes = Vec::new();
            if io::stdin().take(MAX_INPUT_BYTES).read_to_end(&mut bytes)? as u64 == MAX_INPUT_BYTES
            {
                return Err(too_long());
            }
            text_file::decode(&bytes)
        }
        None => text_file::read_decoded(path)?,
    };
    let mut kept = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        if !line.trim_ascii_start().starts_with(b"#") {
            kept.extend(line);
        }
        kept.push(b'\n');
    }
    if kept.len() > MAX_BYTES {
        return Err(too_long());
    }
    Ok(OsString::from_vec(kept))
}
