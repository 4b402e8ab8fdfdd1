//! Displays the progress of a transfer on a terminal.

use std::time::Instant;

use client_bench::progress::bar;
use indicatif::ProgressBar;

/// A progress bar that is drawn on standard error if that is a terminal.
#[derive(Clone, Debug)]
pub struct Progress {
    bar: ProgressBar,
    began: Instant,
}

impl Progress {
    /// Creates a bar for `total` items or bytes. Pass `None` if the total is unknown.
    pub fn new(label: &'static str, total: Option<u64>) -> Self {
        Progress { bar: bar(label, total), began: Instant::now() }
    }

    /// Updates the bar with the current `position` within the total and the number of items so far.
    pub fn show(&self, position: u64, items: u64) {
        if self.bar.is_hidden() {
            return;
        }
        let per_second = items as f64 / self.began.elapsed().as_secs_f64().max(0.001);
        self.bar.set_message(format!("{items} keys, {per_second:.0} per s"));
        self.bar.set_position(position);
    }

    /// Clears the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
