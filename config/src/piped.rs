//! Reading a redis.conf from standard input or a pipe.
//!
//! A pipe can be read only once, but a host re-executes its command line when it moves into the
//! background, after a panic, and for an upgrade. The host therefore passes the text on in an
//! environment variable.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use base::input::text_file;

/// The environment variable that passes a piped redis.conf on to the host's later processes.
pub const PIPED_CONFIG: &str = "STORE_BEGAN_PIPED";

/// The name by which [`Variables`](crate::sources::Variables) finds [`PIPED_CONFIG`].
pub(crate) const OPTION: &str = "began-piped";

/// The maximum size of the directives after comments are removed. Linux limits an environment
/// variable to 128 KiB.
const MAX_BYTES: usize = 127 * 1024;

/// The maximum size of standard input, including comments.
const MAX_INPUT_BYTES: u64 = 16 << 20;

/// Returns whether `path` is standard input, a file descriptor or a special file, so that another
/// process might read different contents from it.
pub(crate) fn is_piped(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|it| path.starts_with(it))
        || path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir())
}

/// Reads the piped text, or returns the `inherited` text from an earlier process. Comments are
/// replaced by empty lines, which preserves line numbers.
pub(crate) fn read(path: &Path, inherited: Option<&OsStr>) -> io::Result<OsString> {
    let too_long =
        || io::Error::other("a pipe can supply at most 127 KiB of directives: use a file");
    let text = match inherited {
        Some(text) => return Ok(text.to_owned()),
        // Standard input may be a socket, which cannot be opened by a path.
        None if path == "-" || path == "/dev/stdin" => {
            let mut bytes = Vec::new();
            if io::stdin().take(MAX_INPUT_BYTES).read_to_end(&mut bytes)? as u64 == MAX_INPUT_BYTES
            {
                return Err(too_long());
            }
            text_file::decode(&bytes)?
        }
        None => text_file::read_decoded(path)?,
    };
    let mut kept = Vec::new();
    for line in text.split('\n').map(str::as_bytes) {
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
