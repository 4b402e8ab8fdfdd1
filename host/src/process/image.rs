//! Behavior that is specific to the project's container image.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use base::os::container::runs_in_image;

/// The image's value of `STORE_KEY_FILE`. Containers that run one node each share a volume at this
/// path.
pub(super) const KEY_FILE: &str = "/key/cluster.key";

/// Other programs that users commonly run as the command of Redis's image.
const TOOLS: [&str; 5] = ["sh", "bash", "redis-cli", "valkey-cli", "redis-benchmark"];

/// Returns whether this process runs in the image, and no cluster key is mounted.
pub(crate) fn lacks_key() -> bool {
    std::env::var_os("STORE_KEY_FILE").is_some_and(|path| path == KEY_FILE)
        && matches!(Path::new(KEY_FILE).try_exists(), Ok(false))
}

/// If this is the image's entry point and the first argument names one of the known tools, replaces
/// this process with that tool.
pub fn run_tool() -> io::Result<()> {
    let mut words = std::env::args_os().skip(1);
    let is_tool = |word: &OsString| TOOLS.iter().any(|tool| Path::new(word).ends_with(tool));
    match words.next().filter(|word| is_tool(word) && runs_in_image()) {
        Some(tool) => Err(Command::new(tool).args(words).exec()),
        None => Ok(()),
    }
}
