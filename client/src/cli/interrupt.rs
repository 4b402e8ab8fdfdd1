//! Events that end a measurement early: Ctrl-C, SIGTERM, a closed terminal, a closed output pipe.
//! It still deletes its keys, unless a second signal comes.

use std::future::poll_fn;
use std::io;
use std::process::exit;
use std::sync::Arc;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::closed_pipe;
use super::exit::{DONE, by_signal};
use crate::bench::Ends;

/// Listens until the process ends.
pub(super) fn listen() -> io::Result<Arc<Ends>> {
    let ends = Arc::new(Ends::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = {
        let _context = runtime.enter();
        Signals::listen(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()])?
    };
    let told = ends.clone();
    std::thread::spawn(move || {
        loop {
            let code = runtime.block_on(signals.next());
            if told.set(code).is_err() {
                exit(code.into());
            }
        }
    });
    let told = ends.clone();
    closed_pipe::when_nobody_reads(move || {
        // This has no effect if a signal came before.
        let _ = told.set(DONE);
    });
    Ok(ends)
}

/// Signals that no longer end this process, with their exit codes.
struct Signals(Vec<(Signal, u8)>);

impl Signals {
    /// Starts to listen. Needs a runtime.
    fn listen(kinds: &[SignalKind]) -> io::Result<Self> {
        let each = kinds.iter().map(|&kind| Ok((signal(kind)?, by_signal(kind.as_raw_value()))));
        each.collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for the next signal, and returns its exit code.
    async fn next(&mut self) -> u8 {
        poll_fn(|context| {
            for (signal, code) in &mut self.0 {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*code);
                }
            }
            Poll::Pending
        })
        .await
    }
}
