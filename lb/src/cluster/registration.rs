//! Decides whether to accept a server's report.
//!
//! Two servers may claim the same name, address or id, or even the same data directory if one
//! directory is a copy. The earlier server keeps its claim as long as it is alive. To find out
//! whether it is, the later server is put on hold and gets no reply:
//!
//! - If the earlier server reports again, the later server is refused.
//! - If the earlier server falls silent, the later server is accepted.
//!
//! As a result, a server that is killed and immediately restarted is never refused because of its
//! own previous process.

use std::time::Duration;

use cluster::control::{MemberInfo, MemberRecord, Report};
use cluster::ids::ClusterId;
use cluster::incarnations::detect_stale;
use model::limits::REPORT_INTERVAL;

use super::registry::{Entry, LinkId, MAX_SERVERS, Registry};
use super::saved_state;

/// The maximum length of a server name in bytes. Names appear as single words in stats lines and
/// tables.
const MAX_NAME_BYTES: usize = 64;

/// How long after a restarted server's first report a report from its previous process may still
/// arrive.
const IN_FLIGHT_GRACE: Duration = REPORT_INTERVAL.checked_div(2).expect("the divisor is not zero");

/// The decision about a report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The report is accepted.
    Accept,
    /// The report is ignored for now, because it conflicts with a server that may be dead.
    Hold,
    /// The server is refused for the given reason.
    Refuse(String),
}

/// The state against which a report is checked.
pub(crate) struct Context<'a> {
    pub(crate) registry: &'a Registry,
    /// The cluster of this load balancer.
    pub(crate) cluster: Option<ClusterId>,
    /// The time of the first report over this link.
    pub(crate) first_report: Duration,
}

/// Decides whether to accept `report`, which arrived on `link`.
pub(crate) fn check_report(context: &Context<'_>, link: LinkId, report: &Report) -> Admission {
    let registry = context.registry;
    if let Some(why) = name_or_address_error(&report.info) {
        return Admission::Refuse(why);
    }

    // Refuse a member of another cluster.
    if let (Some((cluster, _)), Some(ours)) = (report.member, context.cluster)
        && cluster != ours
    {
        if ours.supersedes(cluster) {
            let name = &report.info.name;
            return Admission::Refuse(format!(
                "{name} belongs to cluster {cluster}, which the recovered cluster {ours} \
                     has replaced"
            ));
        }
        return Admission::Refuse(format!(
            "{name} belongs to cluster {cluster}, this load balancer to cluster {ours}: register it \
             with a load balancer of its own cluster. If {name} was restored or recovered just now, \
             the load balancer is out of date: stop it, remove {MEMORY} and {MEMORY}.copy in its \
             directory, and start it",
            name = report.info.name,
            MEMORY = saved_state::FILE_NAME,
        ));
    }

    // Refuse a server whose load balancers belong to different clusters.
    if let (Some(heard_of), Some(ours)) = (report.heard_of, context.cluster)
        && heard_of != ours
    {
        return Admission::Refuse(format!(
            "{} is also registered with a load balancer of cluster {heard_of}, this one belongs to \
             cluster {ours}: name load balancers of one cluster only",
            report.info.name
        ));
    }
    if let Some(why) =
        id_ownership_error(report, context).or_else(|| stale_dir_error(report, context))
    {
        return Admission::Refuse(why);
    }

    // A server that was already accepted on this link needs no further checks. The same directory
    // id at another address means that the server has moved, or that the directory was copied.
    let own = registry.get(report.info.folder);
    match own {
        Some(own) if own.link == Some(link) => return Admission::Accept,
        Some(own) if own.is_live() && own.report.info.peer != report.info.peer => {
            return resolve_conflict(context, own, || {
                format!(
                    "directory {} is in use by the live server {} at {}: is this one a copy of it? \
                     Give each server a directory of its own",
                    report.info.folder,
                    own.name(),
                    own.report.info.peer
                )
            });
        }
        None if registry.len() >= MAX_SERVERS => {
            return Admission::Refuse(format!(
                "this load balancer already knows {MAX_SERVERS} servers; \
                 those that are gone are forgotten after a minute"
            ));
        }
        _ => {}
    }
    match find_collision(registry, report) {
        Some((other, what)) => resolve_conflict(context, other, || {
            format!("{what} is taken by the live server {}: choose another one", other.name())
        }),
        None => Admission::Accept,
    }
}

/// Resolves a conflict between a new server and the `older` one. The older server proves that it is
/// alive by reporting after the new server's first report.
fn resolve_conflict(
    context: &Context<'_>,
    older: &Entry,
    why: impl FnOnce() -> String,
) -> Admission {
    if older.last_heard >= context.first_report + IN_FLIGHT_GRACE {
        Admission::Refuse(why())
    } else {
        Admission::Hold
    }
}

/// Finds a live server that already uses something that `report` claims, and returns it with a
/// description of the conflict. For a returning member, only the id is checked, not the name or
/// addresses.
fn find_collision<'a>(registry: &'a Registry, report: &Report) -> Option<(&'a Entry, String)> {
    let info = &report.info;
    let others = || registry.iter().filter(|e| e.is_live() && e.report.info.folder != info.folder);
    if let Some(member) = report.member {
        return others()
            .find(|entry| entry.report.member == Some(member))
            .map(|entry| (entry, format!("the id {} of cluster {}", member.1, member.0)));
    }
    others().find_map(|entry| {
        let other = &entry.report.info;
        if other.name == info.name {
            Some((entry, format!("the name {}", info.name)))
        } else if other.peer == info.peer {
            Some((entry, format!("the UDP address {}", info.peer)))
        } else if other.client == info.client {
            Some((entry, format!("the client address {}", info.client)))
        } else {
            None
        }
    })
}

/// Returns a reason for refusal if the reported id belongs to a different directory, even if the
/// id's owner is dead. The leader's membership is the authority on ids.
fn id_ownership_error(report: &Report, context: &Context<'_>) -> Option<String> {
    let (cluster, id) = report.member?;
    let members: &[MemberRecord] = &context.registry.leader(cluster)?.report.members;
    let owner = members.iter().find(|member| member.id == id)?;
    (owner.info.folder != report.info.folder).then(|| {
        format!(
            "the id {id} of cluster {cluster} belongs to {} with directory {}, not to directory {}: \
             start this server on an empty directory to join as a new one",
            owner.info.name, owner.info.folder, report.info.folder
        )
    })
}

/// Returns a reason for refusal if the reported directory is a copy or an older state, even if the
/// other server with that directory is dead.
///
/// The membership records the latest known incarnation of each directory, and a stale directory
/// lacks that incarnation. Servers report only committed memberships, so a follower's report is
/// sufficient while the leader is unreachable.
fn stale_dir_error(report: &Report, context: &Context<'_>) -> Option<String> {
    let members = context.registry.membership(context.cluster?);
    let folder = report.info.folder;
    let member = members.iter().find(|member| member.info.folder == folder)?;
    Some(
        detect_stale(member.info.incarnation, &report.incarnations)?
            .explain(&member.info.name, member.id),
    )
}

/// Returns a reason for refusal if the server's name or one of its addresses is unusable.
fn name_or_address_error(info: &MemberInfo) -> Option<String> {
    let name = &info.name;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.bytes().all(plain) {
        return Some(format!(
            "the name {name:?} is not 1 to {MAX_NAME_BYTES} letters, digits, dots, dashes \
             and underscores: choose another one with --name"
        ));
    }
    for (what, address) in [("UDP", info.peer), ("client", info.client)] {
        if address.port() == 0 || address.ip().is_unspecified() {
            return Some(format!(
                "{name} gives {address} as its {what} address, where nobody can reach it: \
                     use the address of one of its interfaces"
            ));
        }
    }
    None
}
