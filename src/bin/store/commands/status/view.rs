//! Renders a snapshot of the cluster's status as text or JSON.
//!
//! Both `store status` and its live view (`screen`) use this module. The figures for a server come
//! from the latest report that the server sent about itself.

use std::collections::BTreeSet;
use std::time::Instant;

use anstyle::{AnsiColor, Style};
use base::os::time::unix_ms;
use cluster::control::Role;
use cluster::health::{self, Finding};
use cluster::ids::split_number;
use cluster::shards::ShardState;
use cluster::status::{Said, Server, State, Status, Vote};
use host::output::table::{self, age, count, micros, size, uptime};
use host::output::{self, backup_schedule};
use serde_json::json;

/// The cluster's status and the time at which it was fetched.
pub(super) struct View {
    pub(super) status: Status,
    pub(super) fetched_at: Instant,
}

impl View {
    /// Returns the named server's report in the previous view, and the seconds elapsed since that
    /// view.
    fn previous_report<'a>(&self, before: Option<&'a View>, name: &str) -> Option<(&'a Said, f64)> {
        let before = before?;
        let seconds = self.fetched_at.duration_since(before.fetched_at).as_secs_f64();
        let said = before.status.servers.get(name)?.said.as_ref()?;
        (seconds > 0.0).then_some((said, seconds))
    }

    /// Renders the status as text with ANSI colors. If the previous view `before` is given, counts
    /// are shown as rates.
    pub(super) fn to_text(&self, before: Option<&View>, is_wide: bool) -> String {
        let mut out = self.summary();
        let shown_columns = if is_wide { Columns::All } else { Columns::Usual };
        let has_servers = !self.status.servers.is_empty();
        let table =
            if has_servers { server_lines(self, before, shown_columns) } else { Vec::new() };
        let parts = [table, self.shard_lines(), self.findings(true)]
            .into_iter()
            .filter(|part| !part.is_empty());
        let blank = || std::iter::once((Tone::Usual, String::new()));
        for (tone, line) in parts.flat_map(|part| blank().chain(part)) {
            let style = tone.style();
            out.push_str(&format!("{style}{line}{style:#}\n"));
        }
        if !health::is_healthy(&health::findings(&self.status)) {
            out.push_str("`store doctor` also checks this machine and its network.\n");
        }
        out
    }

    /// Renders the table of shards, or nothing if the cluster is not a shard.
    pub(super) fn shard_lines(&self) -> Vec<(Tone, String)> {
        let shards = &self.status.shards;
        let is_healthy = shards.iter().map(|shard| shard.state == ShardState::Serving);
        let tones = is_healthy.map(|is| if is { Tone::Usual } else { Tone::Problem });
        let header = (!shards.is_empty()).then_some(Tone::Usual);
        let table = output::shards::render(shards);
        let tones = header.into_iter().chain(tones).chain(header.into_iter().cycle());
        tones.zip(table.lines().map(str::to_owned)).collect()
    }

    /// Renders one line for each finding and one for its advice. The advice for hints is included
    /// only if `advises_on_hints` is true.
    pub(super) fn findings(&self, advises_on_hints: bool) -> Vec<(Tone, String)> {
        let mut lines = Vec::new();
        for Finding { severity, cause, advice, .. } in health::findings(&self.status) {
            let tone = if severity.is_problem() { Tone::Problem } else { Tone::Usual };
            lines.push((tone, format!("{}: {cause}", severity.name())));
            if severity.is_problem() || advises_on_hints {
                lines.push((Tone::Usual, format!("  -> {advice}")));
            }
        }
        lines
    }

    /// Renders the summary of the cluster that precedes the server table.
    pub(super) fn summary(&self) -> String {
        let Status { cluster, leader, lb, servers, .. } = &self.status;
        let mut out = match cluster {
            None => "No cluster yet".to_owned(),
            Some(cluster) => format!("Cluster {cluster}"),
        };
        if let Some(shard) = self.status.shards.iter().find(|shard| shard.is_own) {
            out.push_str(&format!(" (shard {})", shard.id));
        }
        let said = self.status.leader().and_then(|leader| leader.said.as_ref());
        match (leader, said) {
            (None, _) => out.push_str(", no leader"),
            (Some(leader), None) => out.push_str(&format!(", leader {leader}")),
            (Some(leader), Some(said)) => {
                out.push_str(&format!(", leader {leader} (pid {}, term {})", said.pid, said.term));
            }
        }
        let said = servers.values().filter_map(|server| server.said.as_ref());
        let versions: BTreeSet<_> = said.map(|said| said.version.as_str()).collect();
        if !versions.is_empty() {
            let versions: Vec<_> = versions.into_iter().collect();
            out.push_str(&format!(", version {}", versions.join(" and ")));
        }
        let Some(lb) = lb else { return out + "\nWithout a load balancer, the servers say:\n" };
        let up = uptime(lb.uptime_secs);
        out.push_str(&format!("\n{} at {} (pid {}, up {up})", lb.name, lb.client, lb.pid));
        out.push_str(
            &lb.http.map_or("\n".to_owned(), |http| format!(", dashboard http://{http}\n")),
        );
        if self.status.load_balancers.len() > 1 {
            let each = self.status.load_balancers.iter().map(|lb| {
                let state = format!("{:?}", lb.state).to_lowercase();
                format!("{} ({state}{})", lb.name, if lb.is_master { ", master" } else { "" })
            });
            out.push_str(&format!("Load balancers: {}.\n", each.collect::<Vec<_>>().join(", ")));
        }
        for (name, server) in servers.iter().filter(|(_, server)| server.standby) {
            out.push_str(&match server.standby_lag {
                Some(lag) => format!(
                    "Standby {name}: {:.1} s and {} behind.\n",
                    lag.ms as f64 / 1000.0,
                    size(lag.bytes)
                ),
                None => format!("Standby {name}: no leader reports its lag.\n"),
            });
        }
        if let Some(backups) = backup_schedule::describe(&self.status) {
            out.push_str(&format!("Backups: {backups}.\n"));
        }
        out
    }

    pub(super) fn to_json(&self, before: Option<&View>) -> serde_json::Value {
        let mut json = json!(self.status);
        let findings = health::findings(&self.status);
        (json["well"], json["findings"]) = (json!(health::is_healthy(&findings)), json!(findings));
        for (name, server) in &self.status.servers {
            let (Some(said), Some((before, seconds))) =
                (&server.said, self.previous_report(before, name))
            else {
                continue;
            };
            let counts =
                [("reads", said.reads, before.reads), ("writes", said.writes, before.writes)];
            for (field, now, before) in counts {
                if let Some(more) = now.checked_sub(before) {
                    let rate = format!("{field}_per_second");
                    json["servers"][name][rate] = json!(more as f64 / seconds);
                }
            }
        }
        json
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use base::telemetry::counts::Counted;
    use cluster::control::{MemberInfo, MemberRecord, Report, Role, Trouble};
    use cluster::ids::{ClusterId, FolderId, ServerId};

    use super::super::REFRESH_INTERVAL;
    use super::*;

    pub(in super::super) fn report(number: u64, reads: u64) -> Report {
        let at = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
        let info = |number: u64| MemberInfo {
            folder: FolderId(u128::from(number)),
            name: format!("srv-{number}"),
            peer: at(6000 + number),
            client: at(7000 + number),
            incarnation: None,
            standby: false,
        };
        let member =
            |number| MemberRecord { id: ServerId(number), voter: true, info: info(number) };
        let mut report = Report {
            member: Some((ClusterId(u128::MAX), ServerId(number))),
            role: if number == 2 { Role::Leader } else { Role::Follower },
            leader: Some(ServerId(2)),
            members: vec![member(2), member(10)],
            keys: 123_456_789,
            request_us: 12_345,
            sync_us: 999,
            resident_bytes: 999 << 20,
            disk_bytes: 123 << 30,
            uptime_secs: 360_000,
            ..Report::fresh(info(number), 4_194_304)
        };
        report.counts.add_get(reads, reads);
        report.counts.add(Counted::CmdSet, 1_234_567_890);
        report
    }

    pub(in super::super) fn view(reports: &[Report]) -> View {
        View { status: Status::of_servers(reports), fetched_at: Instant::now() }
    }

    /// Renders the view as text without colors.
    fn text(view: &View, before: Option<&View>, is_wide: bool) -> String {
        anstream::adapter::strip_str(&view.to_text(before, is_wide)).to_string()
    }

    #[test]
    fn server_rows_are_sorted_numerically_and_fit_in_100_columns() {
        let mut second = report(2, 1_234_567_890);
        let now = view(&[report(10, 1_234_567_890), second.clone()]);
        let before = View {
            fetched_at: now.fetched_at - REFRESH_INTERVAL,
            ..view(&[report(10, 5), report(2, 5)])
        };
        for before in [None, Some(&before)] {
            let text = text(&now, before, false);
            let lines: Vec<_> = text.lines().collect();
            assert!(lines[0].contains("leader srv-2 (pid 4194304, term 0)"), "{text}");
            assert!(
                lines[4].starts_with("srv-2   leader    live ") && lines[4].contains("100%"),
                "{text}"
            );
            assert!(lines[5].starts_with("srv-10  follower  live "), "{text}");
            assert!(lines[..6].iter().all(|line| line.chars().count() <= 100), "{text}");
        }
        second.trouble = Some(Trouble::DiskFull);
        let wide = text(&view(&[second]), None, true);
        assert!(wide.contains(" disk-full ") && wide.contains("127.0.0.1:7002"), "{wide}");
        assert!(wide.contains("srv-10  10  -       silent"), "{wide}");
    }

    #[test]
    fn leader_unreachable_from_the_load_balancer_is_reported() {
        let mut unseen = view(&[report(10, 0)]);
        assert!(text(&unseen, None, false).contains("Without a load balancer, the servers say:"));
        unseen.status.lb = Some(cluster::status::Balancer {
            settings_version: 0,
            conflicts: Vec::new(),
            overridden: Vec::new(),
            closed: None,
            name: "lb-1".to_owned(),
            client: SocketAddr::from(([127, 0, 0, 1], 5002)),
            peer: SocketAddr::from(([127, 0, 0, 1], 5001)),
            http: None,
            pid: 7,
            uptime_secs: 60,
            version: "0.1.0".to_owned(),
            leader_seen: false,
            relay: Some("srv-10".to_owned()),
            connections: 0,
            open_to_all: false,
            request_times: Default::default(),
            errors: 0,
            expect: 2,
            config_version: 1,
            routing: Default::default(),
            vitals: Default::default(),
        });
        let text = text(&unseen, None, false);
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[1], "lb-1 at 127.0.0.1:5002 (pid 7, up 1 m 0 s)");
        let said =
            "warning: the leader srv-2 is unreachable from lb-1: srv-10 relays requests to it";
        assert_eq!(lines[7], said, "{text}");
    }

    #[test]
    fn missing_majority_is_reported() {
        let without_leader = |number| Report { leader: None, ..report(number, 0) };
        let half = view(&[without_leader(2)]);
        let said =
            "\ncritical: no server leads: 1 of 2 voters are live, and a leader needs 2\n  -> ";
        assert!(text(&half, None, false).contains(said));
        let json = half.to_json(None);
        assert_eq!(
            (&json["well"], &json["findings"][0]["id"]),
            (&json!(false), &json!("no-leader"))
        );
    }

    #[test]
    fn json_has_rates() {
        let before = view(&[report(2, 5)]);
        let now = view(&[report(2, 25)]);
        let now = View { fetched_at: before.fetched_at + Duration::from_secs(2), ..now };
        let json = now.to_json(Some(&before));
        let server = &json["servers"]["srv-2"];
        assert_eq!((&server["reads"], &server["reads_per_second"]), (&json!(25), &json!(10.0)));
        assert_eq!((&json["leader"], &server["vote"]), (&json!("srv-2"), &json!("voter")));
        assert!(now.to_json(None)["servers"]["srv-2"]["reads_per_second"].is_null());
    }
}

/// Which columns of the server table to show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Columns {
    /// The most important columns, which normally fit in 100 characters.
    Usual,
    /// All columns.
    All,
    /// As many columns as fit in the given number of characters.
    Width(usize),
}

/// The kind of a line, which determines its style.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tone {
    /// The table header.
    Header,
    /// An ordinary line.
    Usual,
    /// The leader's row.
    Leader,
    /// A line that reports a problem.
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

/// A row of the server table.
struct Row<'a> {
    name: &'a str,
    server: &'a Server,
    /// The server's previous report and the seconds since then, used to compute rates.
    before: Option<(&'a Said, f64)>,
}

/// A column of the server table.
///
/// - `is_wide`: the column is shown only with `--wide`.
/// - `is_right_aligned`: the column is aligned to the right.
/// - `is_rate`: the column is titled `NAME/S` when it shows a rate.
/// - `cell`: computes the text for a server.
struct Column {
    name: &'static str,
    is_wide: bool,
    is_right_aligned: bool,
    is_rate: bool,
    cell: fn(&Row<'_>) -> Option<String>,
}

impl Column {
    const fn text(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { name, is_wide: false, is_right_aligned: false, is_rate: false, cell }
    }

    const fn number(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { is_right_aligned: true, ..Column::text(name, cell) }
    }

    const fn rate(name: &'static str, cell: fn(&Row<'_>) -> Option<String>) -> Column {
        Column { is_rate: true, ..Column::number(name, cell) }
    }

    const fn wide(self) -> Column {
        Column { is_wide: true, ..self }
    }
}

/// The columns of the server table. Without the wide ones, a row has at most 100 characters, unless
/// names are long or a server has a problem.
const COLUMNS: &[Column] = &[
    Column::text("SERVER", |row| Some(row.name.to_owned())),
    Column::number("ID", |row| Some(row.server.id?.to_string())).wide(),
    Column::text("ROLE", |row| match row.server.vote {
        Some(Vote::Removed) => Some("removed".to_owned()),
        _ if row.server.standby => Some("standby".to_owned()),
        _ => Some(row.server.role?.name().to_owned()),
    }),
    Column::text("STATE", |row| Some(state_label(row.server).to_owned())),
    Column::text("VOTE", |row| Some(row.server.vote?.name().to_owned())).wide(),
    Column::number("TERM", |row| Some(row.report()?.term.to_string())).wide(),
    Column::number("LAST", |row| Some(row.report()?.last_index.to_string())).wide(),
    Column::number("COMMIT", |row| Some(row.report()?.commit_index.to_string())).wide(),
    Column::number("APPLIED", |row| Some(row.report()?.applied_index.to_string())).wide(),
    Column::number("LAG", |row| Some(count(row.report()?.lag?))),
    Column::number("KEYS", |row| Some(count(row.report()?.keys))),
    Column::number("ITEMS", |row| Some(size(row.report()?.memory_bytes))).wide(),
    Column::rate("READS", |row| row.format_counter(|said| said.reads)),
    Column::number("HITS", |row| {
        let said = row.report()?;
        Some(format!("{}%", (said.hits * 100).checked_div(said.reads)?))
    }),
    Column::rate("WRITES", |row| row.format_counter(|said| said.writes)),
    Column::number("REQUEST", |row| micros(row.report()?.request_us)),
    Column::number("SYNC", |row| micros(row.report()?.sync_us)),
    Column::number("MEMORY", |row| nonzero_size(row.report()?.resident_bytes)),
    Column::number("DISK", |row| nonzero_size(row.report()?.disk_bytes)),
    Column::number("LOG", |row| nonzero_size(row.report()?.disk.log_bytes)).wide(),
    Column::number("CHECKPOINT", |row| {
        let at_ms = Some(row.report()?.disk.checkpoint_at_ms).filter(|at_ms| *at_ms > 0)?;
        Some(age(unix_ms().saturating_sub(at_ms) / 1000))
    })
    .wide(),
    Column::number("UP", |row| Some(age(row.report()?.uptime_secs))),
    Column::number("CONNS", |row| Some(row.report()?.connections.to_string())).wide(),
    Column::number("PID", |row| Some(row.report()?.pid.to_string())).wide(),
    Column::text("VERSION", |row| Some(row.report()?.version.clone())).wide(),
    Column::text("CLIENTS", |row| Some(row.server.client.to_string())).wide(),
    Column::text("SERVERS", |row| Some(row.server.peer.to_string())).wide(),
];

/// Returns the text of the STATE column. For a live server with a problem, this is the name of the
/// problem.
fn state_label(server: &Server) -> &'static str {
    let trouble = server.said.as_ref().and_then(|said| said.trouble);
    match (server.state, trouble) {
        (State::Live, Some(trouble)) => trouble.name(),
        (State::Live, None) => "live",
        (State::Fresh, _) => "fresh",
        (State::Silent, _) => "silent",
        (State::Stopped, _) => "stopped",
    }
}

fn nonzero_size(bytes: u64) -> Option<String> {
    (bytes > 0).then(|| size(bytes))
}

impl Row<'_> {
    fn report(&self) -> Option<&Said> {
        self.server.said.as_ref()
    }

    /// Formats a counter, or its rate if there is a previous report.
    fn format_counter(&self, of: fn(&Said) -> u64) -> Option<String> {
        let now = of(self.report()?);
        let Some((before, seconds)) = self.before else { return Some(count(now)) };
        // A restarted server's counters begin at zero, in which case there is no rate.
        Some(count((now.checked_sub(of(before))? as f64 / seconds) as u64))
    }

    fn tone(&self) -> Tone {
        match state_label(self.server) {
            "live" if self.server.role == Some(Role::Leader) => Tone::Leader,
            "live" | "fresh" => Tone::Usual,
            _ => Tone::Problem,
        }
    }
}

/// Renders the server table: a header, then the servers in numerical order.
pub(super) fn server_lines(
    view: &View,
    before: Option<&View>,
    shown_columns: Columns,
) -> Vec<(Tone, String)> {
    let mut servers: Vec<_> = view.status.servers.iter().collect();
    servers.sort_by_key(|(name, _)| split_number(name));
    let rows = servers.into_iter().map(|(name, server)| Row {
        name,
        server,
        before: view.previous_report(before, name),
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
            // The usual columns are ordered by importance, so drop them from the end.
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
    let right: Vec<_> = columns.iter().map(|column| column.is_right_aligned).collect();
    let cell = |row, column: &&Column| (column.cell)(row).unwrap_or_else(|| "-".to_owned());
    let cells: Vec<Vec<_>> =
        rows.iter().map(|row| columns.iter().map(|column| cell(row, column)).collect()).collect();
    table::render(&header, &right, &cells)
}
