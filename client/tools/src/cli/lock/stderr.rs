//! Messages for the user of `client lock`.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};

use crate::cli::console::Console;

/// How long to wait before telling the user that `client lock` is waiting.
pub(super) const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(500);

/// A message is dropped if standard error does not become writable within this many milliseconds.
const WRITE_TIMEOUT_MS: u8 = 50;

/// Prints a message unless doing so would block, which would prevent the lock from being renewed.
pub(super) fn try_print(console: &mut Console<'_>, text: &str) {
    let stderr = io::stderr();
    let mut poll_fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if !console.is_process || poll(&mut poll_fds, WRITE_TIMEOUT_MS) == Ok(1) {
        let _ = console.stderr.write_all(format!("{text}\n").as_bytes());
    }
}
