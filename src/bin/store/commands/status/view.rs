//! The status at one moment, as text and as JSON.

use std::collections::BTreeSet;
use std::time::Instant;

use cluster::health::{self, Finding};
use cluster::status::{Said, Status, Vote};
use serde_json::json;

use super::servers::{self, Columns, Tone};
use crate::output::backup_schedule;
use crate::output::table::uptime;

/// The status at one moment.
pub(super) struct View {
    pub(super) status: Status,
    pub(super) at: Instant,
}

impl View {
    /// The server's report in the previous view, and the seconds since then.
    pub(super) fn said_before<'a>(
        &self,
        before: Option<&'a View>,
        name: &str,
    ) -> Option<(&'a Said, f64)> {
        let before = before?;
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let said = before.status.servers.get(name)?.said.as_ref()?;
        (seconds > 0.0).then_some((said, seconds))
    }

    /// With colours. `before` is the previous view, which turns counts into rates.
    pub(super) fn to_text(&self, before: Option<&View>, is_wide: bool) -> String {
        let mut out = self.head();
        let shown_columns = if is_wide { Columns::All } else { Columns::Usual };
        let has_servers = !self.status.servers.is_empty();
        let table =
            if has_servers { servers::lines(self, before, shown_columns) } else { Vec::new() };
        let parts = [table, self.findings(true)].into_iter().filter(|part| !part.is_empty());
        let blank = || std::iter::once((Tone::Usual, String::new()));
        for (tone, line) in parts.flat_map(|part| blank().chain(part)) {
            let style = tone.style();
            out.push_str(&format!("{style}{line}{style:#}\n"));
        }
        if !health::is_well(&health::findings(&self.status)) {
            out.push_str("`store doctor` also checks this machine and its network.\n");
        }
        out
    }

    /// A line for each finding, and one for its advice. For hints, that is only there if wanted.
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

    /// The lines about the whole cluster.
    pub(super) fn head(&self) -> String {
        let Status { cluster, leader, lb, servers, .. } = &self.status;
        let mut out = match cluster {
            None => "No cluster yet".to_owned(),
            Some(cluster) => format!("Cluster {cluster}"),
        };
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
        if let Some(backups) = backup_schedule::describe(&self.status) {
            out.push_str(&format!("Backups: {backups}.\n"));
        }
        out
    }

    pub(super) fn to_json(&self, before: Option<&View>) -> serde_json::Value {
        let mut json = json!(self.status);
        add_fields_of_b67f1a9(&self.status, &mut json);
        let findings = health::findings(&self.status);
        (json["well"], json["findings"]) = (json!(health::is_well(&findings)), json!(findings));
        for (name, server) in &self.status.servers {
            let (Some(said), Some((before, seconds))) =
                (&server.said, self.said_before(before, name))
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

/// Adds the fields that release b67f1a9 printed. It wrote yes and no as 1 and 0.
fn add_fields_of_b67f1a9(status: &Status, json: &mut serde_json::Value) {
    json["address"] = json!(status.lb.as_ref().map(|lb| lb.client));
    if status.lb.is_some() {
        json["lb"]["cluster"] = json!(status.cluster);
        json["lb"]["leader"] = json!(status.leader);
        json["lb"]["bootstrapped"] = json!(u8::from(status.cluster.is_some()));
    }
    for (name, server) in &status.servers {
        json["servers"][name]["voter"] = match server.vote {
            Some(Vote::Voter) => json!(1),
            Some(Vote::Learner) => json!(0),
            Some(Vote::Removed) | None => json!(null),
        };
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use base::telemetry::counts::Counted;
    use cluster::control::{MemberInfo, MemberRecord, Report, Role, Trouble};
    use cluster::ids::{ClusterId, FolderId, ServerId};

    use super::super::WATCH;
    use super::*;

    pub(in super::super) fn report(number: u64, reads: u64) -> Report {
        let at = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
        let info = |number: u64| MemberInfo {
            folder: FolderId(u128::from(number)),
            name: format!("srv-{number}"),
            peer: at(6000 + number),
            client: at(7000 + number),
            incarnation: None,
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
        View { status: Status::of_servers(reports), at: Instant::now() }
    }

    /// Without colours.
    fn text(view: &View, before: Option<&View>, is_wide: bool) -> String {
        anstream::adapter::strip_str(&view.to_text(before, is_wide)).to_string()
    }

    #[test]
    fn servers_are_rows_of_100_columns_in_the_order_of_their_numbers() {
        let mut second = report(2, 1_234_567_890);
        let now = view(&[report(10, 1_234_567_890), second.clone()]);
        let before = View { at: now.at - WATCH, ..view(&[report(10, 5), report(2, 5)]) };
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
    fn a_leader_that_is_not_seen_is_said_to_be_so() {
        let mut unseen = view(&[report(10, 0)]);
        assert!(text(&unseen, None, false).contains("Without a load balancer, the servers say:"));
        unseen.status.lb = Some(cluster::status::Balancer {
            settings_version: 0,
            conflicts: Vec::new(),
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
            "warning: the leader srv-2 is not seen from lb-1: srv-10 passes requests on to it";
        assert_eq!(lines[7], said, "{text}");
    }

    #[test]
    fn a_missing_majority_is_named() {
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
        let (before, now) = (view(&[report(2, 5)]), view(&[report(2, 25)]));
        let now = View { at: before.at + Duration::from_secs(2), ..now };
        let json = now.to_json(Some(&before));
        let server = &json["servers"]["srv-2"];
        assert_eq!((&server["reads"], &server["reads_per_second"]), (&json!(25), &json!(10.0)));
        assert_eq!((&json["leader"], &server["vote"]), (&json!("srv-2"), &json!("voter")));
        assert!(now.to_json(None)["servers"]["srv-2"]["reads_per_second"].is_null());
    }
}
