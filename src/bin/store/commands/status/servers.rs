//! The table of the servers.

use anstyle::{AnsiColor, Style};
use base::os::time::unix_ms;
use cluster::control::Role;
use cluster::ids::split_number;
use cluster::status::{Said, Server, State, Vote};

use super::view::View;
use crate::output::table::{self, age, count, micros, size};

/// The columns that there is room for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Columns {
    /// The most important ones, in 100 characters.
    Usual,
    /// All.
    All,
    /// As many as fit into so many characters.
    Width(usize),
}

/// What a line says, for its colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tone {
    /// The names of the columns.
    Header,
    /// Nothing special.
    Usual,
    /// The leader.
    Leader,
    /// A problem.
    Problem,
}

impl Tone {
    pub(super) fn style(self) -> Style {
        match self {
            Tone::Header => Style::new().bold(),
            Tone::Usual => Style::new(),
            Tone::Leader => AnsiColor::Green.on_default(),
            Tone::Problem => AnsiColor::Red.on_default(),
        }
    }
}

/// A row of the table.
struct Row<'a> {
    name: &'a str,
    server: &'a Server,
    /// The previous report of the server, and the seconds since then. They turn counts into rates.
    before: Option<(&'a Said, f64)>,
}

/// A column of the table. The fields are its name, whether only `--wide` shows it, whether it is
/// aligned to the right, whether it can be a rate, and its text for a server. In a rate, the name
/// becomes `NAME/S`.
struct Column {
    name: &'static str,
    is_wide: bool,
    is_right: bool,
    is_rate: bool,
    cell: fn(&Row<'_>) -> Option<String>,
}

impl Column {
    const fn text(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { name, is_wide: false, is_right: false, is_rate: false, cell }
    }

    const fn number(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { is_right: true, ..Column::text(name, cell) }
    }

    const fn rate(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { is_rate: true, ..Column::number(name, cell) }
    }

    const fn wide(self) -> Column {
        Column { is_wide: true, ..self }
    }
}

/// The columns. Without the wide ones, a row has at most 100 characters, unless names are long or
/// something is wrong.
const COLUMNS: &[Column] = &[
    Column::text("SERVER", |row| Some(row.name.to_owned())),
    Column::number("ID", |row| Some(row.server.id?.to_string())).wide(),
    Column::text("ROLE", |row| match row.server.vote {
        Some(Vote::Removed) => Some("removed".to_owned()),
        _ => Some(row.server.role?.name().to_owned()),
    }),
    Column::text("STATE", |row| Some(state(row.server).to_owned())),
    Column::text("VOTE", |row| Some(row.server.vote?.name().to_owned())).wide(),
    Column::number("TERM", |row| Some(row.said()?.term.to_string())).wide(),
    Column::number("LAST", |row| Some(row.said()?.last_index.to_string())).wide(),
    Column::number("COMMIT", |row| Some(row.said()?.commit_index.to_string())).wide(),
    Column::number("APPLIED", |row| Some(row.said()?.applied_index.to_string())).wide(),
    Column::number("LAG", |row| Some(count(row.said()?.lag?))),
    Column::number("KEYS", |row| Some(count(row.said()?.keys))),
    Column::number("ITEMS", |row| Some(size(row.said()?.memory_bytes))).wide(),
    Column::rate("READS", |row| row.counted(|said| said.reads)),
    Column::number("HITS", |row| {
        let said = row.said()?;
        Some(format!("{}%", (said.hits * 100).checked_div(said.reads)?))
    }),
    Column::rate("WRITES", |row| row.counted(|said| said.writes)),
    Column::number("REQUEST", |row| micros(row.said()?.request_us)),
    Column::number("SYNC", |row| micros(row.said()?.sync_us)),
    Column::number("MEMORY", |row| measured(row.said()?.resident_bytes)),
    Column::number("DISK", |row| measured(row.said()?.disk_bytes)),
    Column::number("LOG", |row| measured(row.said()?.disk.log_bytes)).wide(),
    Column::number("CHECKPOINT", |row| {
        let at_ms = Some(row.said()?.disk.checkpoint_at_ms).filter(|at_ms| *at_ms > 0)?;
        Some(age(unix_ms().saturating_sub(at_ms) / 1000))
    })
    .wide(),
    Column::number("UP", |row| Some(age(row.said()?.uptime_secs))),
    Column::number("CONNS", |row| Some(row.said()?.connections.to_string())).wide(),
    Column::number("PID", |row| Some(row.said()?.pid.to_string())).wide(),
    Column::text("VERSION", |row| Some(row.said()?.version.clone())).wide(),
    Column::text("CLIENTS", |row| Some(row.server.client.to_string())).wide(),
    Column::text("SERVERS", |row| Some(row.server.peer.to_string())).wide(),
];

/// The state of a server. If a live server has a problem, this is the problem's name.
fn state(server: &Server) -> &'static str {
    let trouble = server.said.as_ref().and_then(|said| said.trouble);
    match (server.state, trouble) {
        (State::Live, Some(trouble)) => trouble.name(),
        (State::Live, None) => "live",
        (State::Fresh, _) => "fresh",
        (State::Silent, _) => "silent",
        (State::Stopped, _) => "stopped",
    }
}

fn measured(bytes: u64) -> Option<String> {
    (bytes > 0).then(|| size(bytes))
}

impl Row<'_> {
    fn said(&self) -> Option<&Said> {
        self.server.said.as_ref()
    }

    /// A count, or its rate.
    fn counted(&self, of: fn(&Said) -> u64) -> Option<String> {
        let now = of(self.said()?);
        let Some((before, seconds)) = self.before else { return Some(count(now)) };
        // The counts of a restarted server begin at zero again.
        Some(count((now.checked_sub(of(before))? as f64 / seconds) as u64))
    }

    fn tone(&self) -> Tone {
        match state(self.server) {
            "live" if self.server.role == Some(Role::Leader) => Tone::Leader,
            "live" | "fresh" => Tone::Usual,
            _ => Tone::Problem,
        }
    }
}

/// The lines of the table: a header, then the servers in the order of their numbers.
pub(super) fn lines(
    view: &View,
    before: Option<&View>,
    shown_columns: Columns,
) -> Vec<(Tone, String)> {
    let mut servers: Vec<_> = view.status.servers.iter().collect();
    servers.sort_by_key(|(name, _)| split_number(name));
    let rows = servers.into_iter().map(|(name, server)| Row {
        name,
        server,
        before: view.said_before(before, name),
    });
    let rows: Vec<_> = rows.collect();
    let draw = |columns: &[&Column]| render(columns, &rows, before.is_some());
    let all: Vec<_> = COLUMNS.iter().collect();
    let usual: Vec<_> = COLUMNS.iter().filter(|column| !column.is_wide).collect();
    let text = match shown_columns {
        Columns::All => draw(&all),
        Columns::Usual => draw(&usual),
        Columns::Width(width) => {
            let fits = |text: &String| text.lines().all(|line| line.chars().count() <= width);
            // The usual columns are sorted by importance.
            let fewer = (1..=usual.len()).rev().map(|count| draw(&usual[..count]));
            std::iter::once(draw(&all)).chain(fewer).find(fits).unwrap_or_default()
        }
    };
    let tones = std::iter::once(Tone::Header).chain(rows.iter().map(Row::tone));
    tones.zip(text.lines().map(str::to_owned)).collect()
}

fn render(columns: &[&Column], rows: &[Row<'_>], has_rates: bool) -> String {
    let name = |column: &&Column| match has_rates && column.is_rate {
        true => format!("{}/S", column.name),
        false => column.name.to_owned(),
    };
    let header: Vec<_> = columns.iter().map(name).collect();
    let header: Vec<_> = header.iter().map(String::as_str).collect();
    let right: Vec<_> = columns.iter().map(|column| column.is_right).collect();
    let cell = |row, column: &&Column| (column.cell)(row).unwrap_or_else(|| "-".to_owned());
    let cells: Vec<Vec<_>> =
        rows.iter().map(|row| columns.iter().map(|column| cell(row, column)).collect()).collect();
    table::render(&header, &right, &cells)
}
