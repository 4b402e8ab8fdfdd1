//! Reports the progress of a start, either as text with a progress bar or as JSON.

use std::io::{IsTerminal, stderr};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use config::Config;
use config::options::LISTEN;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use server::config::{SnapshotProgress, StartupStep};

use crate::operator::access;
use crate::output::{emit, say};

/// The interval between progress lines if no bar can be drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// The output format of startup reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reporter {
    /// Sentences, with a progress bar on a terminal.
    Text,
    /// One JSON object per line.
    Json,
}

/// One line of JSON output: the server's name, and the fields of its step.
#[derive(Serialize)]
struct Line<'a> {
    name: &'a str,
    #[serde(flatten)]
    progress: &'a StartupStep,
}

impl Reporter {
    /// Prints a human-readable message, unless the format is JSON.
    pub fn print_text(self, text: &str) {
        if self == Reporter::Text {
            say!("{text}");
        }
    }

    /// Reports a step of the command itself, rather than of the server, if the format is JSON.
    /// `more` is an object with additional fields.
    pub fn report_command_step(self, name: &str, step: &str, mut more: serde_json::Value) {
        if self == Reporter::Json {
            more["name"] = json!(name);
            more["step"] = json!(step);
            emit!("{more}");
        }
    }

    /// Reports a step of the server. In text format, steps whose wording depends on earlier ones
    /// are left to the caller.
    pub(super) fn report_server_step(self, name: &str, progress: &StartupStep) {
        if self == Reporter::Json
            && let Ok(line) = serde_json::to_string(&Line { name, progress })
        {
            emit!("{line}");
        }
        self.print_text(&match progress {
            StartupStep::Member { id, role, .. } => format!("{name} is server {id}, {}.", role.name()),
            StartupStep::Rejoins { before, id } => format!(
                "{name} was removed from the cluster, as server {before}: it returns as server {id} \
                 with its data."
            ),
            StartupStep::Repairing { what } => format!("{name} is repairing its files: {what}"),
            StartupStep::SetAside { why, aside } => format!(
                "{name} joins as a new server, because its files are damaged: {why}\n\
                 Its old files are in {}.",
                aside.display()
            ),
            _ => return,
        });
    }

    /// Warns about mistakes in the access files of a node that serves at `client`, and about a port
    /// that other hosts can use without logging in.
    pub fn warn_about_access(self, options: &Config, client: SocketAddr) {
        let files = options.access_files();
        access::print_warnings(std::slice::from_ref(&files));
        if !options.given(LISTEN).unwrap_or(client.ip()).is_loopback() && files.are_open() {
            self.print_text(&format!(
                "Warning: anyone who reaches {client} can read and write everything, unless the \
                 cluster has users."
            ));
        }
    }
}

/// Shows the progress of a server that is catching up: as a bar on a terminal, or else as an
/// occasional line. The bar is cleared when this is dropped.
pub(super) struct Bar {
    bar: Option<ProgressBar>,
    reporter: Reporter,
    last_printed_at: Option<Instant>,
}

impl Bar {
    pub(super) fn new(reporter: Reporter) -> Self {
        let drawn = reporter == Reporter::Text && stderr().is_terminal();
        Bar { bar: drawn.then(bar), reporter, last_printed_at: None }
    }

    /// Shows how much of the snapshot, or of the entries after it, has arrived.
    pub(super) fn show(
        &mut self,
        name: &str,
        applied: u64,
        commit: u64,
        snapshot: Option<SnapshotProgress>,
    ) {
        let (what, permille) = match snapshot {
            Some(SnapshotProgress { bytes, permille }) => {
                (format!("a snapshot, {}", HumanBytes(bytes)), u64::from(permille))
            }
            None => (format!("entries, {applied} of {commit}"), applied * 1000 / commit.max(1)),
        };
        if let Some(bar) = &self.bar {
            bar.update(|state| state.set_pos(permille));
            bar.set_message(format!("{name} is fetching {what}"));
        } else if self.last_printed_at.is_none_or(|at| at.elapsed() >= LINE_INTERVAL) {
            self.last_printed_at = Some(Instant::now());
            self.reporter.print_text(&format!("{name} is fetching {what}, {} %.", permille / 10));
        }
    }

    pub(super) fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

fn bar() -> ProgressBar {
    let bar = ProgressBar::new(1000);
    // The template is a constant. If it were invalid, the default bar would be good enough.
    if let Ok(style) = ProgressStyle::with_template("{msg} [{bar:30}] {percent} %") {
        bar.set_style(style);
    }
    bar
}
