//! This process and the operating system.
//!
//! | module | contents |
//! | --- | --- |
//! | `signals`, `reexec` | how it ends, and how it starts anew |
//! | `program` | its program, also after an upgrade has replaced that file |
//! | `handover` | how its sockets get to the next process |
//! | `lifeline` | its connection to a `store up --foreground` |
//! | `image`, `image_user` | what differs in our container image, and who it runs as there |
//! | `open_files` | how many files it may open |
//! | `pid_file` | how init scripts find it |
//! | `logging` | the log of a node, and slow requests as spans |
//! | `state` | whether any process runs, is suspended or exits, and where it listens |

pub(crate) mod handover;
pub(crate) mod image;
pub(crate) mod image_user;
pub(crate) mod lifeline;
pub(crate) mod logging;
pub(crate) mod open_files;
pub(crate) mod pid_file;
pub(crate) mod program;
pub(crate) mod reexec;
pub(crate) mod signals;
pub(crate) mod state;

use nix::sys::signal::{SigSet, SigmaskHow};

/// Starts a thread that takes no signals. Returns false if the machine has no more threads.
pub(crate) fn spawn_without_signals(name: &str, work: impl FnOnce() + Send + 'static) -> bool {
    // A thread has the signal mask of the one that starts it.
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    if let Ok(mask) = mask {
        let _ = mask.thread_set_mask();
    }
    thread.is_ok()
}
