//! `store verify`: verifies all checksums in server files and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config::values::resolve_data_dir;
use host::data_dir::{DataDir, Node, Settings, is_dir};
use host::output::{CommandResult, Failure, emit, say, table};
use model::shards::{Layout, ShardId, coverage};
use serde_json::json;
use tools::backup::repository::{Location, Repository};
use tools::inspect::verify::{self, Finding, Health};

use super::backup::set;
use super::server_files::ServerFiles;
use crate::command_line::VerifyArgs;

/// Advice about damaged files.
const DAMAGE_ADVICE: &str = "\
A server repairs itself from the others when it starts, or reports why it cannot. docs/troubleshooting.md
explains each finding. For a damaged backup, use another copy, or take a new one with `store backup`.";

/// Advice about files that could not be read.
const UNREADABLE_ADVICE: &str =
    "Files marked UNREADABLE may be intact: check them again when they can be read.";

/// The findings about one server or backup.
struct Report {
    path: String,
    running_pid: Option<u32>,
    findings: Vec<Finding>,
}

/// Runs `store verify`.
pub(crate) fn run(args: &VerifyArgs) -> CommandResult {
    let mut reports = Vec::new();
    for path in &args.paths {
        verify_path(&super::server_files::resolve_node_name(path, &args.data_dir), &mut reports)?;
    }
    let findings = reports.iter().flat_map(|report| &report.findings);
    let bad = findings.filter(|finding| finding.health != Health::Well);
    let (unread, flawed): (Vec<_>, Vec<_>) =
        bad.clone().partition(|finding| finding.health == Health::Unreadable);
    let bad = bad.map(|finding| &finding.file).collect::<BTreeSet<_>>().len();
    if args.json {
        let reports: Vec<_> = reports.iter().map(Report::to_json).collect();
        emit!("{}", json!({ "well": bad == 0, "reports": reports }));
    } else {
        for report in &reports {
            say!("{}", report.to_text());
        }
        if !unread.is_empty() {
            say!("{UNREADABLE_ADVICE}");
        }
        if !flawed.is_empty() {
            say!("{DAMAGE_ADVICE}");
        }
    }
    match bad {
        0 if args.json => Ok(()),
        0 => {
            say!("Everything is well.");
            Ok(())
        }
        1 => Err(Failure::refused("1 file has a problem")),
        _ => Err(Failure::refused(format!("{bad} files have problems"))),
    }
}

/// Verifies whatever is at `path`: a bucket or a directory of scheduled backups, a backup file, a
/// server's directory, or a data directory. Appends the results to `reports`.
fn verify_path(path: &Path, reports: &mut Vec<Report>) -> CommandResult {
    let path = &match super::server_files::parse_location(path)? {
        Location::Dir(path) => path,
        bucket @ Location::Bucket { .. } => {
            let found = verify_scheduled(&bucket)?;
            if found.is_empty() {
                return Err(Failure::usage(format!("{bucket} holds no backup")));
            }
            reports.extend(found);
            return Ok(());
        }
    };
    let shown = path.display().to_string();
    if path.is_file() {
        let findings = verify::backup_file(path);
        reports.push(Report { path: shown, running_pid: None, findings });
        return Ok(());
    }
    if !is_dir(path)? {
        return Err(Failure::usage(format!(
            "{shown} does not exist: give a server's directory, a data directory or a \
                 backup"
        )));
    }
    if let Some(files) = ServerFiles::in_dir(path)? {
        reports.push(verify_server(&files));
        return Ok(());
    }

    // The directory may be a data directory, and may also hold backups of either kind.
    let before = reports.len();
    let shards = DataDir::at(path)?.further_shards();
    let shards = shards.filter_map(|shard| Some(path.join(shard.dir().file_name()?)));
    for dir in std::iter::once(path.clone()).chain(shards) {
        for node in DataDir::at(&dir)?.nodes()? {
            if let Some(files) = ServerFiles::in_dir(&dir.join(&node.name))? {
                reports.push(verify_server(&files));
            }
        }
    }
    reports.extend(verify_scheduled(&Location::Dir(path.to_owned()))?);
    reports.extend(verify_set(path, &set::files(path, set::EXTENSION)?));
    if reports.len() == before {
        // Nothing was found, but the directory may contain a data directory, as Redis's `dir` does.
        let inner = resolve_data_dir(path.clone());
        if inner != *path {
            return verify_path(&inner, reports);
        }
        return Err(Failure::usage(format!(
            "{shown} holds no server and no scheduled backup: give a server's directory, a data directory \
             or a backup"
        )));
    }
    Ok(())
}

/// Verifies the scheduled backups at `location`. If they are those of a deployment's first shard,
/// also verifies the backups of the other shards.
fn verify_scheduled(location: &Location) -> CommandResult<Vec<Report>> {
    let mut reports = Vec::new();
    let mut layouts: Vec<Layout> = Vec::new();
    let mut visited = BTreeSet::new();
    let mut next = Some(1);
    while let Some(id) = next {
        visited.insert(id);
        let location = location.of_shard(id);
        let repository = Repository::open_with_retries(&location)?;
        let findings = repository.verify()?;
        if !findings.is_empty() {
            reports.push(Report { path: location.to_string(), running_pid: None, findings });
        }
        // A backup whose layout cannot be read is among the findings already.
        let newest = repository.list()?.iter().rev().find_map(|kept| {
            let is_related =
                |it: &Layout| layouts.first().is_none_or(|first| first.deployment == it.deployment);
            let layout = repository.read_layout(kept).ok()?;
            (id == 1 || layout.as_ref().is_some_and(is_related)).then_some(layout)
        });
        layouts.extend(newest.flatten().filter(|layout| layout.own == id));
        next = coverage::overview(&layouts)
            .and_then(|it| it.current_members().map(|it| it.id).find(|id| !visited.contains(id)));
    }
    if let Some(first) = reports.first_mut().filter(|_| !layouts.is_empty()) {
        first.findings.push(coverage_finding(location.to_string().into(), &layouts));
    }
    Ok(reports)
}

/// Verifies the `files` that `store backup` has written to `dir`. Returns `None` if there are none.
fn verify_set(dir: &Path, files: &BTreeMap<ShardId, PathBuf>) -> Option<Report> {
    let mut findings = Vec::from_iter(files.values().flat_map(|file| verify::backup_file(file)));
    if findings.iter().all(|finding| finding.health == Health::Well) {
        findings.push(match set::read_layouts(files) {
            Ok(layouts) => coverage_finding(dir.to_owned(), &layouts),
            Err(Failure { message: what, .. }) => {
                let (file, health) = (dir.to_owned(), Health::Foreign);
                Finding { file, health, offset: None, entries: None, what }
            }
        });
    }
    let path = dir.display().to_string();
    (!files.is_empty()).then_some(Report { path, running_pid: None, findings })
}

/// Returns the finding on whether the backups at `file`, which have these `layouts`, cover every
/// slot.
fn coverage_finding(file: PathBuf, layouts: &[Layout]) -> Finding {
    let (health, what) = match coverage::check(layouts) {
        Ok(()) => (Health::Well, "the backups cover all slots and databases".to_owned()),
        Err(gap) => (Health::Missing, gap.to_string()),
    };
    Finding { file, health, offset: None, entries: None, what }
}

/// Verifies a server's data files and its settings files.
fn verify_server(files: &ServerFiles) -> Report {
    let node = &files.node;
    let running_pid = node.running_pid();
    let mut findings =
        verify::server(&node.dir, &files.log, &files.keystore, running_pid.is_some());
    for file in node.settings_files() {
        let (health, what) = match Node::read_settings(&file) {
            Ok(None) => continue,
            Ok(Some(Settings::Fixed(_) | Settings::Server(_))) => (Health::Well, "readable".into()),
            Ok(Some(Settings::LoadBalancer(_))) => {
                (Health::Foreign, "it is that of a load balancer".into())
            }
            Err(failure) => (Health::Damaged, failure.message),
        };
        findings.push(Finding { file, health, offset: None, entries: None, what });
    }
    Report { path: node.dir.display().to_string(), running_pid, findings }
}

impl Report {
    fn to_json(&self) -> serde_json::Value {
        json!({ "path": self.path, "running_pid": self.running_pid, "files": self.findings })
    }

    fn to_text(&self) -> String {
        let mut text = match self.running_pid {
            None => format!("{}\n", self.path),
            Some(pid) => format!(
                "{} is in use by process {pid}: data that it is writing right now is not \
                     checked.\n",
                self.path
            ),
        };
        let rows: Vec<_> = self.findings.iter().map(|finding| self.row(finding)).collect();
        text.push_str(&table::render(&["  FILE", "STATE", ""], &[false; 3], &rows));
        text
    }

    fn row(&self, finding: &Finding) -> Vec<String> {
        let short = finding.file.strip_prefix(&self.path).unwrap_or(&finding.file);
        let name = if short.is_empty() { &finding.file } else { short };
        let state = match finding.health {
            Health::Well => "well",
            Health::Damaged => "DAMAGED",
            Health::Missing => "MISSING",
            Health::Foreign => "FOREIGN",
            Health::Newer => "NEWER",
            Health::Unreadable => "UNREADABLE",
        };
        let mut what = finding.what.clone();
        if let Some(offset) = finding.offset {
            what = format!("at byte {offset}: {what}");
        }
        if let Some((from, to)) = finding.entries.filter(|_| !what.contains("entries")) {
            what.push_str(&format!(", entries {from} to {to}"));
        }
        vec![format!("  {}", name.display()), state.to_owned(), what]
    }
}
