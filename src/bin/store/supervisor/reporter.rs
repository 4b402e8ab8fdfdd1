//! How a start is reported: in sentences and with a progress bar for people, or as JSON for programs.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use server::config::{Arriving, Progress};

use crate::output::{emit, say};

/// The time between two lines, if no bar can be drawn.
const LINES: Duration = Duration::from_secs(2);

/// The form of the reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reporter {
    /// Sentences, with a progress bar on a terminal.
    Text,
    /// One JSON object per line.
    Json,
}

#[derive(Serialize)]
struct Line<'a> {
    name: &'a str,
    #[serde(flatten)]
    progress: &'a Progress,
}

impl Reporter {
    /// Prints a text for people.
    pub(crate) fn tell(self, text: impl FnOnce() -> String) {
        if self == Reporter::Text {
            say!("{}", text());
        }
    }

    /// Reports a step of the command itself, and not of the server.
    pub(crate) fn own_step(self, name: &str, step: &str, mut more: serde_json::Value) {
        if self == Reporter::Json {
            more["name"] = json!(name);
            more["step"] = json!(step);
            emit!("{more}");
        }
    }

    pub(crate) fn step(self, name: &str, progress: &Progress) {
        if self == Reporter::Json
            && let Ok(line) = serde_json::to_string(&Line { name, progress })
        {
            emit!("{line}");
        }
    }
}

/// The progress of a server that fetches missing data: as a bar on a terminal, otherwise as an
/// occasional line.
pub(crate) struct Bar {
    bar: Option<ProgressBar>,
    reporter: Reporter,
    said: Option<Instant>,
}

impl Bar {
    pub(crate) fn new(reporter: Reporter) -> Self {
        let drawn = reporter == Reporter::Text && stderr().is_terminal();
        Bar { bar: drawn.then(bar), reporter, said: None }
    }

    /// Shows how much of a snapshot has arrived, or of the entries after it.
    pub(crate) fn show(
        &mut self,
        name: &str,
        applied: u64,
        commit: u64,
        snapshot: Option<Arriving>,
    ) {
        let (what, permille) = match snapshot {
            Some(Arriving { bytes, permille }) => {
                (format!("a snapshot, {}", HumanBytes(bytes)), u64::from(permille))
            }
            None => (format!("entries, {applied} of {commit}"), applied * 1000 / commit.max(1)),
        };
        if let Some(bar) = &self.bar {
            bar.update(|state| state.set_pos(permille));
            bar.set_message(format!("{name} fetches {what}"));
        } else if self.said.is_none_or(|said| said.elapsed() >= LINES) {
            self.said = Some(Instant::now());
            self.reporter.tell(|| format!("{name} fetches {what}, {} %.", permille / 10));
        }
    }

    pub(crate) fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

fn bar() -> ProgressBar {
    let bar = ProgressBar::new(1000);
    // An invalid template would be an error in this line, and the plain bar is good enough then.
    if let Ok(style) = ProgressStyle::with_template("{msg} [{bar:30}] {percent} %") {
        bar.set_style(style);
    }
    bar
}
