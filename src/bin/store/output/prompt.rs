//! Questions to a person at the terminal.

use std::io::{self, IsTerminal, Write};

use anyhow::Context;

/// Whether there is a terminal for questions.
pub(crate) fn is_possible() -> bool {
    io::stdin().is_terminal()
}

/// Shows `text`, and waits until somebody presses Enter.
pub(crate) fn wait_for_enter(text: &str) -> anyhow::Result<()> {
    is_answered_yes(text).map(|_| ())
}

/// Asks `question`, and returns whether the answer is `yes`. The caller must not have changed
/// anything yet, because the error says so.
pub(crate) fn is_answered_yes(question: &str) -> anyhow::Result<bool> {
    let mut answer = String::new();
    let mut out = io::stdout();
    out.write_all(question.as_bytes())
        .and_then(|()| out.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .context("nothing was changed")?;
    Ok(answer.trim().eq_ignore_ascii_case("yes"))
}
