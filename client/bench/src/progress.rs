//! The progress bar for benchmarks and transfers.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Creates a progress bar for `total` steps. It is drawn only if standard error is a terminal.
pub fn bar(label: &'static str, total: Option<u64>) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr());
    let template = match total {
        Some(_) => "{prefix} [{bar:40}] {percent:>3}% {msg}",
        None => "{prefix} {msg}",
    };
    let style = ProgressStyle::with_template(template)
        .map_or_else(|_| ProgressStyle::default_bar(), |style| style.progress_chars("=> "));
    bar.set_style(style);
    bar.set_prefix(label);
    bar
}
