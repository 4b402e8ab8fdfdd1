//! What differs if this process runs in our container image.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use base::os::container::is_image;

/// The image's `STORE_KEY_FILE`. Containers with one node each share a volume there.
pub(super) const KEY_FILE: &str = "/key/cluster.key";

/// The other programs that people name as the command of Redis's image.
const TOOLS: [&str; 5] = ["sh", "bash", "redis-cli", "valkey-cli", "redis-benchmark"];

/// Whether this is the image, and no cluster key is mounted in it.
pub(crate) fn lacks_key() -> bool {
    std::env::var_os("STORE_KEY_FILE").is_some_and(|path| path == KEY_FILE)
        && matches!(Path::new(KEY_FILE).try_exists(), Ok(false))
}

/// As the image's entry point, becomes the tool that the command line names, if it names one.
pub fn run_tool() -> io::Result<()> {
    let mut words = std::env::args_os().skip(1);
    let is_tool = |word: &OsString| TOOLS.iter().any(|tool| Path::new(word).ends_with(tool));
    match words.next().filter(|word| is_tool(word) && is_image()) {
        Some(tool) => Err(Command::new(tool).args(words).exec()),
        None => Ok(()),
    }
}
