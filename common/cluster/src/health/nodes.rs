//! [Health checks](super) of the nodes' configuration: certificates, settings, open ports, versions
//! and clocks. A *node* is a server or a load balancer. In a [`Status`], `said` holds a server's
//! last report.

use std::collections::BTreeMap;

use base::os::time::format_duration;
use base::telemetry::vitals::ClientCertificate;
use model::limits::CERT_EXPIRY_WARNING;
use model::settings::{AUTH_FILE, Conflict, REQUIRE_TLS, Shown};

use super::finding::{Finding, Kind};
use crate::control::{CertificateGap, LbState, ListedLb};
use crate::status::{Condition, Node, Status, Vote};

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in status.nodes() {
        let own = check_certificates(&node, status.at_ms)
            .chain(check_option_conflicts(status, &node))
            .chain(check_not_serving(&node))
            .chain(check_plain_port(&node))
            .chain(check_refused_replica(&node))
            .chain(check_client_certificate(&node, status.at_ms));
        found.extend(own.map(|finding| finding.with_node(node.name)));
    }
    if let Some(lb) = &status.lb {
        let words = Conflict::overrides_in_words(&lb.overridden);
        found.extend(words.map(|(cause, advice)| {
            Finding::new(Kind::DirectiveOverridden, cause, advice).with_node(&lb.name)
        }));
    }
    found.extend(status.load_balancers.iter().filter_map(check_certificate_address));
    found.extend(
        [check_memory_limits(status), check_open_ports(status), check_versions(status)]
            .into_iter()
            .flatten(),
    );
    found
}

/// Reports each of the node's own certificates that has expired or will soon.
fn check_certificates(node: &Node<'_>, now_ms: u64) -> impl Iterator<Item = Finding> {
    let name = node.name;
    let each = [
        (node.vitals.tls_cert_expires_ms, "clients", "the files of --tls-cert and --tls-key"),
        (node.vitals.host_cert_expires_ms, "other nodes", "the files that its cluster.key names"),
    ];
    each.into_iter().filter_map(move |(expires_ms, peers, files)| {
        let expires_ms = expires_ms?;
        let time = format_duration(expires_ms.abs_diff(now_ms) / 1000);
        let (kind, when) = match expires_ms.checked_sub(now_ms) {
            None => (Kind::CertificateExpired, format!("expired {time} ago, so they refuse it")),
            Some(left_ms) if u128::from(left_ms) < CERT_EXPIRY_WARNING.as_millis() => {
                (Kind::CertificateExpiring, format!("expires in {time}"))
            }
            Some(_) => return None,
        };
        let cause = format!("the certificate that {name} presents to {peers} {when}");
        Some(Finding::new(
            kind,
            cause,
            format!("replace {files}: the node reloads them automatically"),
        ))
    })
}

/// Reports a certificate that lacks its load balancer's IP address. Sentinels and `CLUSTER SLOTS`
/// direct clients to the master's IP address, so the problem would otherwise only surface in a
/// failover.
fn check_certificate_address(lb: &ListedLb) -> Option<Finding> {
    let gap = lb.certificate_gap.filter(|_| lb.state != LbState::Silent)?;
    let (kind, alternative) = match (gap, lb.may_be_master) {
        (CertificateGap::OtherAddresses, true) => (Kind::CertificateLacksAddress, ""),
        (CertificateGap::OnlyNames, false) => return None,
        _ => (Kind::CertificateNeedsName, "let clients check a name that the certificate has, or "),
    };
    let ip = lb.client.ip();
    let cause = format!(
        "the certificate of {} lacks its address {ip}, so clients that check the address refuse it",
        lb.name
    );
    let advice = format!(
        "{alternative}issue a certificate with IP:{ip} in its subjectAltName, and replace \
             the files of --tls-cert and --tls-key: the node reloads them automatically"
    );
    Some(Finding::new(kind, cause, advice).with_node(&lb.name))
}

/// Reports a client certificate that has expired or will soon. This is only a hint, because anyone
/// can present an expired certificate, and a warning would let them make the cluster appear
/// unhealthy.
fn check_client_certificate(node: &Node<'_>, now_ms: u64) -> Option<Finding> {
    let ClientCertificate { from, expires_ms } = node.vitals.expiring_client_cert?;
    let time = format_duration(expires_ms.abs_diff(now_ms) / 1000);
    let when = match expires_ms < now_ms {
        true => format!("expired {time} ago"),
        false => format!("expires in {time}"),
    };
    Some(Finding::new(
        Kind::ClientCertificateExpiring,
        format!("a client at {from} presented {} with a certificate that {when}", node.name),
        "give that client a new certificate; this finding clears an hour after the old one \
             was last presented",
    ))
}

/// Reports a node's options that differ from the cluster's settings. A difference is expected, and
/// only a hint, if an operator has since changed the setting. Access control settings are the
/// exception, because the node's own files still decide who can connect.
fn check_option_conflicts(status: &Status, node: &Node<'_>) -> impl Iterator<Item = Finding> {
    let is_overridden = |conflict: &&Conflict| {
        let is_set = |it: &Shown| it.name == conflict.setting && it.source.starts_with("set by ");
        status.settings.iter().any(is_set)
            && ![AUTH_FILE, REQUIRE_TLS].contains(&&*conflict.setting)
    };
    let (overridden, differing) = node.conflicts.iter().partition(is_overridden);
    let finding = |kind, conflicts: Vec<&Conflict>, advice| {
        let each = conflicts.iter().map(|Conflict { setting, node, cluster }| {
            format!("{setting} is {node} there, but {cluster} in the cluster")
        });
        let each = each.collect::<Vec<_>>().join("; ");
        let cause = format!("the options of {} differ: {each}", node.name);
        (!conflicts.is_empty()).then(|| Finding::new(kind, cause, advice))
    };
    let differing_advice = "restart it with the cluster's values, or change the cluster's settings; `store \
         config` shows them";
    let overridden_advice =
        "the cluster's values apply: update the node's options at its next start";
    let differing = finding(Kind::SettingsDiffer, differing, differing_advice);
    differing.into_iter().chain(finding(Kind::OptionOverridden, overridden, overridden_advice))
}

fn check_plain_port(node: &Node<'_>) -> Option<Finding> {
    let port = node.vitals.open_plain_port?;
    let cause = format!(
        "{} asks for client certificates, but accepts any client on port {port}",
        node.name
    );
    Some(Finding::new(Kind::PlainPortOpen, cause, "start it with `port 0`, or with a password"))
}

fn check_refused_replica(node: &Node<'_>) -> Option<Finding> {
    let from = node.vitals.refused_replica?;
    let cause = format!(
        "a Redis replica at {from} is trying to replicate from {}, and receives no writes. \
             If a sentinel promotes it, clients will see stale data",
        node.name
    );
    let advice = "stop Redis's sentinels, and then its replicas; this finding clears a minute after \
             the last attempt";
    Some(Finding::new(Kind::ReplicaRefused, cause, advice))
}

fn check_not_serving(node: &Node<'_>) -> Option<Finding> {
    let cause = format!("{} serves no clients: {}", node.name, node.closed?);
    let advice = "restart it with the missing options, or change the setting; `store config` shows the \
         settings";
    Some(Finding::new(Kind::NodeClosed, cause, advice))
}

/// Reports differing memory limits. Until a cluster has its own settings, each server uses its own
/// limit.
fn check_memory_limits(status: &Status) -> Option<Finding> {
    if status.wanted_voters.is_some() {
        return None;
    }
    let members = status.live().filter(|(_, server, _)| server.id.is_some());
    let groups = format_groups(members.map(|(name, _, said)| {
        let limit = match (said.condition.limit_bytes, said.condition.evicts) {
            (0, _) => "none".to_owned(),
            (bytes, false) => format!("{} MiB", bytes >> 20),
            (bytes, true) => format!("{} MiB with eviction", bytes >> 20),
        };
        (limit, name)
    }))?;
    Some(Finding::new(
        Kind::SettingsDiffer,
        format!("the servers differ in their memory limit: {groups}"),
        "the leader's limit applies: restart the others with the same --memory-limit and \
             --evict",
    ))
}

fn check_open_ports(status: &Status) -> Option<Finding> {
    let open = status.open_to_all();
    let cause = format!("anyone who can reach {} can read and write everything", open.join(", "));
    let advice = "require passwords (--auth-file), or protect the ports with a firewall";
    (!open.is_empty()).then(|| Finding::new(Kind::OpenToAll, cause, advice))
}

fn check_versions(status: &Status) -> Option<Finding> {
    let groups = format_groups(status.nodes().map(|node| (node.version.to_owned(), node.name)))?;
    Some(Finding::new(
        Kind::VersionsDiffer,
        format!("the nodes run several versions: {groups}"),
        "restart the nodes that run the older version with the new binary, one at a time",
    ))
}

/// Formats each distinct value with the nodes that have it. Returns `None` if all nodes have the
/// same value.
fn format_groups<'a>(values: impl Iterator<Item = (String, &'a str)>) -> Option<String> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for (value, name) in values {
        names.entry(value).or_default().push(name);
    }
    let each = names.iter().map(|(value, names)| format!("{value} ({})", names.join(", ")));
    (names.len() > 1).then(|| each.collect::<Vec<_>>().join(", "))
}

// Checks of the cluster's time and the nodes' clocks.
//
// The cluster's time follows the clocks of a majority, but never goes backwards. If it is ahead of
// most clocks, the cluster's time itself is wrong. Otherwise, any clock that differs from it is
// wrong.

/// The difference from the cluster's time at which a clock is reported.
const CLOCK_SKEW_THRESHOLD_MS: u64 = 2000;

pub(super) fn check_clocks(status: &Status) -> Vec<Finding> {
    let (.., majority) = status.voters();
    let voters = status.live().filter(|(_, server, _)| server.vote == Some(Vote::Voter));
    let mut behind: Vec<_> = voters.map(|(.., said)| said.condition.clock_behind_ms).collect();
    // In descending order, the value at `majority - 1` is how far a majority is at least behind.
    behind.sort_unstable_by(|one, other| other.cmp(one));
    if let Some(ahead_ms) = behind.get(majority - 1).filter(|ms| **ms >= CLOCK_SKEW_THRESHOLD_MS) {
        return vec![Finding::new(
            Kind::ClusterTimeOff,
            format!(
                "the cluster's time is {} s ahead of the servers' clocks, so TTLs stand still \
                 while all servers are down",
                ahead_ms / 1000
            ),
            "once the hosts' clocks are correct, set the cluster's time back with `store \
                 reset-time`",
        )];
    }
    let servers = status.live().filter_map(|(name, _, said)| {
        let Condition { clock_ahead_ms, clock_behind_ms, .. } = said.condition;
        check_clock_skew(name, clock_ahead_ms, clock_behind_ms)
    });
    servers.chain(check_lb_clock(status)).collect()
}

/// Compares the load balancer's clock with the cluster's time. This also detects the case where all
/// servers' clocks are off by the same amount.
fn check_lb_clock(status: &Status) -> Option<Finding> {
    let name = &status.lb.as_ref()?.name;
    let own_ms = status.at_ms;
    let times = status.live().map(|(.., said)| said);
    let times = times.filter_map(|it| Some(it.condition.time_ms?.saturating_add(it.heard_ms)));
    // Use the closest time, because a server whose loop is stalled repeats its last report.
    let time_ms = times.min_by_key(|time_ms| time_ms.abs_diff(own_ms))?;
    check_clock_skew(name, own_ms.saturating_sub(time_ms), time_ms.saturating_sub(own_ms))
}

/// Reports a node whose clock is too far ahead of or behind the cluster's time.
fn check_clock_skew(name: &str, ahead_ms: u64, behind_ms: u64) -> Option<Finding> {
    let (off_ms, way) = (ahead_ms, "ahead of").max((behind_ms, "behind"));
    let seconds = off_ms / 1000;
    let cause =
        format!("the clocks differ: that of {name} is {seconds} s {way} the cluster's time");
    let advice = "synchronize the clocks of all hosts with chrony or systemd-timesyncd: key expiry \
         depends on them";
    (off_ms >= CLOCK_SKEW_THRESHOLD_MS)
        .then(|| Finding::new(Kind::ClockOff, cause, advice).with_node(name))
}
