//! This process and the operating system.
//!
//! | module | contents |
//! | --- | --- |
//! | `signals`, `reexec` | how it ends, and how it starts anew |
//! | `arguments` | its command line, and the passwords in it |
//! | `program` | its program, also after an upgrade has replaced that file |
//! | `handover` | how its sockets get to the next process |
//! | `lifeline` | its connection to a `store up --foreground` |
//! | `image`, `image_user` | what differs in our container image, and who it runs as there |
//! | `open_files` | how many files it may open |
//! | `pid_file` | how init scripts find it |
//! | `logging` | the log of a node, and slow requests as spans |
//! | `state` | whether any process runs, is suspended or exits, and where it listens |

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
