//! Messages for the user of `client lock`.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};

use crate::cli::console::Console;

/// A message appears after this time of waiting.
pub(super) const SILENT_FOR: Duration = Duration::from_millis(500);

/// A message is dropped if standard error has no room for it within this many milliseconds.
const SAY_WITHIN_MS: u8 = 50;

/// Prints a message, unless that would block: the lock has to be renewed meanwhile.
pub(super) fn say(console: &mut Console<'_>, text: &str) {
    let stderr = io::stderr();
    let mut asked = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if !console.is_process || poll(&mut asked, SAY_WITHIN_MS) == Ok(1) {
        let _ = console.stderr.write_all(format!("{text}\n").as_bytes());
    }
}
