//! The screen layout of `store status --watch`.
//!
//! ```text
//! Cluster b4b5..., leader srv-2 (pid 5679, term 1), version 2.0.0
//! lb-1 at 127.0.0.1:5002 (pid 5672, up 16 s), dashboard http://127.0.0.1:5080
//!
//! reads/s      17988  ▁▂▄▆▇█▇▇    one bar per second, the newest on the right
//! writes/s      2310  ▁▂▄▆▇█▇▇
//! median       0.4ms  ▁▁▁▁▂▁▁▁    request latencies
//! 99 of 100    1.9ms  ▁▁▁▁█▁▁▁
//!
//! SERVER  ROLE      STATE ...     as many columns as fit
//! warning: srv-3 is down ...      the findings of the health check
//!
//!  12s  srv-2 leads in term 1     the newest event first
//! ```

use base::os::terminal;
use cluster::samples::{Sample, Samples};
use cluster::status::ClusterEvent;
use host::data_dir::last_exit;
use host::output::suggestions;
use host::output::table::{age, count, micros};

use super::Observation;
use super::view::{self, Columns, Tone, View};

/// The combined width of a chart's name and its latest value.
const CHART_LABEL_WIDTH: usize = 18;

/// The number of lines that must remain for events before charts are shown.
const MIN_EVENT_LINES: usize = 4;

/// The key help on the last line.
const KEY_HELP: &str = "q, Esc or Ctrl-C: leave";

/// The result of one poll: the cluster's status, or the reason why no node replied.
pub(super) struct Update {
    pub(super) observed: Result<Observation, String>,
    /// The cluster's recent events, oldest first.
    pub(super) events: Vec<ClusterEvent>,
}

/// The state of the live view.
pub(super) struct Screen {
    is_wide: bool,
    /// The latest successful observation.
    observed: Option<Observation>,
    /// The view of the observation before that, from which rates are computed.
    previous_view: Option<View>,
    /// The reason why the latest poll failed, if it did.
    poll_error: Option<String>,
    events: Vec<ClusterEvent>,
    samples: Samples,
}

/// A sparkline of one metric.
struct Chart {
    name: &'static str,
    value_of: fn(&Sample) -> Option<f64>,
    format: fn(u64) -> String,
}

const CHARTS: [Chart; 4] = [
    Chart { name: "reads/s", value_of: |sample| Some(sample.reads), format: count },
    Chart { name: "writes/s", value_of: |sample| Some(sample.writes), format: count },
    Chart { name: "median", value_of: |sample| sample.p50_us, format: format_latency },
    Chart { name: "99 of 100", value_of: |sample| sample.p99_us, format: format_latency },
];

fn format_latency(us: u64) -> String {
    micros(us).unwrap_or_else(|| "-".to_owned())
}

impl Screen {
    pub(super) fn new(is_wide: bool) -> Screen {
        Screen {
            is_wide,
            observed: None,
            previous_view: None,
            poll_error: None,
            events: Vec::new(),
            samples: Samples::default(),
        }
    }

    /// Applies the result of a poll. `now_ms` is the current Unix time in milliseconds.
    pub(super) fn update(&mut self, update: Update, now_ms: u64) {
        match update.observed {
            // Keep showing the last successful observation.
            Err(why) => self.poll_error = Some(why),
            Ok(observed) => {
                self.samples.add(&observed.view.status, now_ms);
                self.previous_view = self.observed.replace(observed).map(|observed| observed.view);
                self.events = update.events;
                self.poll_error = None;
            }
        }
    }

    /// Renders the lines for a terminal of the given size. If space is short, the server table
    /// takes priority over charts and events.
    pub(super) fn lines(&self, width: usize, height: usize) -> Vec<(Tone, String)> {
        let blank = || (Tone::Usual, String::new());
        let mut lines = self.summary_lines(width);
        lines.push(blank());
        let shards = self.observed.iter().flat_map(|observed| observed.view.shard_lines());
        let table = [self.table(width), shards.collect(), self.findings(width)].concat();

        // Reserve one row for the blank line after the table, and one for the key help.
        let used_rows = lines.len() + table.len() + 2;
        if used_rows + CHARTS.len() + 1 + MIN_EVENT_LINES <= height {
            lines.extend(CHARTS.iter().map(|chart| (Tone::Usual, self.chart(chart, width))));
            lines.push(blank());
        }
        lines.extend(table);
        lines.push(blank());
        let event_rows = height.saturating_sub(lines.len() + 1);
        lines.extend(self.events.iter().rev().take(event_rows).map(|event| {
            let tone = if event.is_warning { Tone::Problem } else { Tone::Usual };
            (tone, format!("{:>4}  {}", age(event.ago_ms / 1000), event.text))
        }));
        lines.resize(height.saturating_sub(1), blank());
        lines.push((Tone::Usual, KEY_HELP.to_owned()));
        lines.truncate(height);
        for (_, line) in &mut lines {
            // Names, events and reasons come from other nodes. Escape control characters, so that
            // they cannot alter the terminal or span several rows.
            *line = terminal::escaped(line.as_bytes()).replace(['\n', '\t'], " ");
            if let Some((end, _)) = line.char_indices().nth(width) {
                line.truncate(end);
            }
        }
        lines
    }

    /// Renders the summary of the cluster, followed by any connection errors and node exits.
    fn summary_lines(&self, width: usize) -> Vec<(Tone, String)> {
        let mut lines = Vec::new();
        let mut add = |tone, text: &str| {
            let text = suggestions::complete_commands(text);
            lines.extend(text.lines().flat_map(|line| wrapped(line, width)).map(|it| (tone, it)));
        };
        match &self.observed {
            None if self.poll_error.is_none() => add(Tone::Usual, "Asking the cluster."),
            None => {}
            Some(observed) => add(Tone::Usual, &observed.view.summary()),
        }
        if let Some(why) = &self.poll_error {
            let since =
                self.observed.as_ref().map(|observed| observed.view.fetched_at.elapsed().as_secs());
            let since = since.map_or(String::new(), |since| format!("No answer for {since} s: "));
            add(Tone::Problem, &format!("{since}{why}"));
        }
        if let Some(observed) = &self.observed {
            observed.lb_error.iter().for_each(|why| add(Tone::Problem, why));
            add(Tone::Problem, &last_exit::format_lines(&observed.unexpected_exits));
        }
        lines
    }

    fn table(&self, width: usize) -> Vec<(Tone, String)> {
        let columns = if self.is_wide { Columns::All } else { Columns::Width(width) };
        match &self.observed {
            Some(observed) if !observed.view.status.servers.is_empty() => {
                view::server_lines(&observed.view, self.previous_view.as_ref(), columns)
            }
            _ => Vec::new(),
        }
    }

    fn findings(&self, width: usize) -> Vec<(Tone, String)> {
        let findings = self.observed.iter().flat_map(|observed| observed.view.findings(false));
        let parts = |(tone, line): (Tone, String)| {
            wrapped(&suggestions::complete_commands(&line), width)
                .into_iter()
                .map(move |part| (tone, part))
        };
        findings.flat_map(parts).collect()
    }

    /// Renders a chart: its latest value, and one bar per second for as many seconds as fit.
    fn chart(&self, chart: &Chart, width: usize) -> String {
        const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        let bar_count = width.saturating_sub(CHART_LABEL_WIDTH + 2);
        let samples = self.samples.list();
        let shown = samples.iter().skip(samples.len().saturating_sub(bar_count));
        let values: Vec<_> = shown.map(chart.value_of).collect();
        let highest = values.iter().flatten().copied().fold(0.0, f64::max);
        let bar = |value: &Option<f64>| match value {
            None => ' ',
            Some(value) if highest > 0.0 => BARS[(value / highest * 7.0).round() as usize],
            Some(_) => BARS[0],
        };
        let bars: String = values.iter().map(bar).collect();
        let newest = values.last().copied().flatten();
        let newest = newest.map_or("-".to_owned(), |value| (chart.format)(value as u64));
        let value_width = CHART_LABEL_WIDTH - chart.name.len();
        format!("{}{newest:>value_width$}  {bars:>bar_count$}", chart.name)
    }
}

/// Wraps `text` at spaces, so that no line is longer than `width` unless a single word is.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last().map_or(0, |line| line.chars().count());
        if line > 0 && line + 1 + word.chars().count() > width {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::view::tests::{report, view};
    use super::*;

    fn event(number: u64) -> ClusterEvent {
        let text = format!("event {number}");
        ClusterEvent { number, ago_ms: 60_000 - number * 1000, text, ..ClusterEvent::default() }
    }

    /// Returns a screen after two updates from a cluster whose read rate is rising.
    fn screen() -> Screen {
        let mut screen = Screen::new(false);
        for (now_ms, reads) in [(1000, 1000), (2000, 5000)] {
            let view = view(&[report(2, reads), report(10, 0)]);
            let observed = Observation { view, lb_error: None, unexpected_exits: Vec::new() };
            let update = Update { observed: Ok(observed), events: (1..=30).map(event).collect() };
            screen.update(update, now_ms);
        }
        screen
    }

    /// Renders the screen, and asserts that it has exactly `height` lines of at most `width`
    /// characters.
    fn drawn(screen: &Screen, width: usize, height: usize) -> Vec<String> {
        let lines: Vec<_> = screen.lines(width, height).into_iter().map(|(_, line)| line).collect();
        assert_eq!(lines.len(), height, "{lines:#?}");
        assert!(lines.iter().all(|line| line.chars().count() <= width), "{lines:#?}");
        lines
    }

    fn row<'a>(rows: &'a [String], begin: &str) -> &'a str {
        rows.iter().find(|row| row.starts_with(begin)).unwrap_or_else(|| panic!("{rows:#?}"))
    }

    #[test]
    fn servers_charts_and_events_are_shown_together() {
        let rows = drawn(&screen(), 100, 30);
        assert!(row(&rows, "Cluster").contains("leader srv-2"));
        assert!(row(&rows, "reads/s").ends_with("▁█"), "{rows:#?}");
        assert!(row(&rows, "SERVER").contains("READS/S"));
        assert!(row(&rows, "srv-10").contains("follower"));
        let newest = rows.iter().position(|row| row.contains("event 30")).unwrap();
        assert!(rows[newest].starts_with(" 30s  ") && rows[newest + 1].contains("event 29"));
        assert_eq!(rows.last().unwrap(), KEY_HELP);
        // A wide terminal shows all columns.
        assert!(row(&drawn(&screen(), 250, 30), "SERVER").contains("VERSION"));
    }

    #[test]
    fn a_small_terminal_shows_the_servers_first() {
        let rows = drawn(&screen(), 40, 14);
        assert!(row(&rows, "SERVER").contains("STATE"), "{rows:#?}");
        assert!(!rows.iter().any(|row| row.contains("reads/s")), "{rows:#?}");
        assert!(row(&rows, "srv-10").contains("live"));
        for (width, height) in [(0, 0), (1, 1), (3, 50), (200, 2)] {
            drawn(&screen(), width, height);
        }
    }

    #[test]
    fn control_characters_from_other_nodes_are_escaped() {
        let odd = "a\x1b]0;b\x07\x1b[31m\r\n\t\u{9b}2J";
        let mut view = view(&[report(2, 0)]);
        let server = view.status.servers["srv-2"].clone();
        view.status.servers.insert(odd.to_owned(), server);
        let observed =
            Observation { view, lb_error: Some(odd.to_owned()), unexpected_exits: Vec::new() };
        let events = vec![ClusterEvent { text: odd.to_owned(), ..event(1) }];
        let mut screen = Screen::new(false);
        screen.update(Update { observed: Ok(observed), events }, 1000);
        for width in [10, 200] {
            let rows = drawn(&screen, width, 40);
            assert!(!rows.concat().contains(char::is_control), "{rows:#?}");
        }
        let shown = r"a\x1b]0;b\x07\x1b[31m\r  \u009b2J";
        assert!(row(&drawn(&screen, 200, 40), " 59s").ends_with(shown));
    }

    #[test]
    fn last_status_stays_visible_while_no_node_replies() {
        let began = std::time::Instant::now();
        let mut screen = screen();
        let observed = Err("no load balancer answers".to_owned());
        screen.update(Update { observed, events: Vec::new() }, 3000);
        let rows = drawn(&screen, 100, 30);
        let said = row(&rows, "No answer for ");
        let text = |seconds| format!("No answer for {seconds} s: no load balancer answers");
        assert!(
            (0..=began.elapsed().as_secs()).any(|seconds| said.starts_with(&text(seconds))),
            "{said}"
        );
        assert!(row(&rows, "srv-2 ").contains("leader"));
    }
}
