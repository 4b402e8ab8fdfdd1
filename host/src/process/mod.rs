//! The interface between this process and the operating system.
//!
//! | module | contents |
//! | --- | --- |
//! | `signals`, `reexec` | stopping on a signal, and re-executing the process |
//! | `arguments` | the command line, and hiding the passwords in it |
//! | `program` | finding the executable, even after an upgrade has replaced its file |
//! | `handover` | passing sockets to the node's next process |
//! | `lifeline` | the connection to `store up --foreground` |
//! | `image`, `image_user` | behavior in the container image, and the user to run as there |
//! | `open_files` | the open file limit |
//! | `pid_file` | the pid file for init scripts |
//! | `logging` | the log of a node, and slow requests as spans |
//! | `state` | whether a process is running, suspended or exiting, and where it listens |

pub(crate) mod arguments;
pub mod handover;
pub mod image;
pub mod image_user;
pub mod lifeline;
pub mod logging;
pub mod open_files;
pub mod pid_file;
pub mod program;
pub mod reexec;
pub mod signals;
pub mod state;

use nix::sys::signal::{SigSet, SigmaskHow};

/// Spawns a thread with all signals blocked. Returns `false` if the thread cannot be created.
pub(crate) fn spawn_without_signals(name: &str, work: impl FnOnce() + Send + 'static) -> bool {
    // A new thread inherits the signal mask of the thread that spawns it.
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    if let Ok(mask) = mask {
        let _ = mask.thread_set_mask();
    }
    thread.is_ok()
}
