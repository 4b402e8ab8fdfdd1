//! Detects when the reader of standard output closes the pipe, as `head` does.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Waits up to `timeout` for the reader of standard output to go away, and returns whether it has.
/// Only pipes, sockets and terminals have a reader.
fn has_no_reader(timeout: PollTimeout) -> bool {
    let stdout = io::stdout();
    let mut poll_fds = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    loop {
        match poll(&mut poll_fds, timeout) {
            Err(Errno::EINTR) => {}
            Err(_) | Ok(0) => return false,
            Ok(_) => {
                let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
                return poll_fds[0].revents().is_some_and(|found| found.intersects(closed));
            }
        }
    }
}

/// Calls `then` as soon as the reader of standard output goes away. A process would otherwise
/// notice only at its next write, which may be much later.
pub fn when_nobody_reads(then: impl FnOnce() + Send + 'static) {
    if has_no_reader(PollTimeout::ZERO) {
        return then();
    }
    std::thread::spawn(|| {
        if has_no_reader(PollTimeout::NONE) {
            then();
        }
    });
}

/// Makes this process exit with status 0 when the reader of its standard output goes away. Use this
/// for commands that only read or wait.
pub fn end_with_reader() {
    when_nobody_reads(|| std::process::exit(0));
}
