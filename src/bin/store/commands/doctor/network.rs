//! Checks that the other nodes are reachable, over TCP as a client would and over UDP as a node
//! would, and reads their clocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::os::time::unix_ms;
use client::Options;
use cluster::health::{self, Kind};
use cluster::status::{Status, Vote};
use host::data_dir::launcher;
use host::data_dir::{DataDir, Settings};
use host::operator::{access, diagnosis, query};
use host::output::CommandResult;
use host::output::table::micros;
use transport::{ClusterKey, ConnectError};

use super::cluster::{ClockOffset, compare_clocks};
use super::{Finding, LocalNode, min_election_timeout};

/// The timeout for a request over TCP.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A node to probe.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Target {
    name: String,
    is_lb: bool,
    /// The node's address for clients, if it is known.
    client: Option<SocketAddr>,
}

/// The results of probing a node.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ProbeResults {
    /// The round-trip time of a request over TCP, or `None` if the node's address for clients is
    /// unknown.
    tcp: Option<Result<Duration, ProbeError>>,
    /// The time to establish a link over UDP, or `None` if the cluster key is unavailable.
    udp: Option<Result<Duration, ProbeError>>,
    /// The node's clock, or `None` if the node did not reply over TCP.
    clock: Option<ClockOffset>,
}

/// The reason why a probe failed.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ProbeError {
    /// There was no response at all. This is the only case that suggests a firewall.
    NoResponse(String),
    /// The host reported that nothing listens on the port.
    PortClosed(String),
    /// The client port replied, but requires a login or a certificate.
    AccessDenied(String),
    /// The node replied, but one side refused the other. The message says what to do.
    Refusal(String),
}

impl ProbeError {
    fn from_tcp(error: &client::Error) -> ProbeError {
        let said = match error {
            client::Error::Unreachable { tried, .. } => tried.last().map(|it| it.said.clone()),
            client::Error::ClientError(why) => Some(why.clone()),
            _ => None,
        };
        match said.unwrap_or_else(|| error.to_string()) {
            why if client::is_about_access(&why) => ProbeError::AccessDenied(why),
            why if why.contains("Connection refused") => ProbeError::PortClosed(why),
            why if error.is_refusal() => ProbeError::Refusal(why),
            why => ProbeError::NoResponse(why),
        }
    }

    fn from_udp(error: &ConnectError) -> ProbeError {
        match error {
            ConnectError::Timeout { .. } | ConnectError::Broken { .. } => {
                ProbeError::NoResponse(error.to_string())
            }
            _ => ProbeError::Refusal(error.to_string()),
        }
    }
}

impl ProbeResults {
    fn is_udp_only(&self) -> bool {
        matches!(
            (&self.tcp, &self.udp),
            (Some(Err(ProbeError::NoResponse(_) | ProbeError::PortClosed(_))), Some(Ok(_)))
        )
    }

    /// Returns the error if the node was probed and did not reply over either protocol.
    fn unreachable_reason(&self) -> Option<&str> {
        match (&self.tcp, &self.udp) {
            (_, Some(Ok(_) | Err(ProbeError::Refusal(_)))) => None,
            (Some(Err(ProbeError::NoResponse(why) | ProbeError::PortClosed(why))), _) => Some(why),
            (None, Some(Err(_))) => Some(diagnosis::NO_UDP_REPLY),
            _ => None,
        }
    }
}

/// Probes all nodes that this machine must be able to reach. `health_findings` holds the findings
/// about the cluster, so that they are not repeated.
pub(super) fn check(
    data_dir: &DataDir,
    nodes: &[LocalNode],
    status: Option<&Status>,
    health_findings: &[health::Finding],
) -> CommandResult<Vec<Finding>> {
    let key = ClusterKey::load(&data_dir.key_file()).ok();
    let has_finding = |name: &str, kind| {
        health_findings
            .iter()
            .any(|finding| finding.id == kind && finding.node.as_deref() == Some(name))
    };

    // Skip the TCP probe of a node that is already reported as serving no clients.
    let mut targets = targets(nodes, status);
    for target in targets.values_mut().filter(|target| has_finding(&target.name, Kind::NodeClosed))
    {
        target.client = None;
    }
    // A node without a client address can only be probed with the cluster key. A missing key is
    // reported separately.
    targets.retain(|_, target| target.client.is_some() || key.is_some());

    // Run all probes concurrently, and collect their results in the order of `targets`.
    let reached = query::block_on(async {
        let spawn_probe = |(&peer, target): (&SocketAddr, &Target)| {
            tokio::spawn(probe(peer, target.client, key.clone()))
        };
        let probes: Vec<_> = targets.iter().map(spawn_probe).collect();
        let mut reached = Vec::new();
        for task in probes {
            reached.push(task.await);
        }
        reached
    })?;
    let timeout = min_election_timeout(nodes);
    let is_local = |name: &str| nodes.iter().any(|it| it.node.name == name);
    let mut findings = Vec::new();
    let mut clocks = Vec::new();
    for ((peer, target), reached) in targets.iter().zip(reached) {
        let reached = reached.map_err(anyhow::Error::from)?;
        let timeout = if involves_standby(nodes, status, *peer) { Duration::MAX } else { timeout };

        // Two failures are harmless: no reply at a load balancer's stale address, and a server on
        // another host that replies only over UDP.
        findings.push(match reached.unreachable_reason().filter(|_| target.is_lb) {
            Some(_) if is_stale_address(*peer, data_dir, status) => Finding::ok(
                &target.name,
                "nothing answers, but no member has this address any more",
            ),
            Some(error) => {
                Finding::failed(&target.name, diagnosis::explain_no_reply(data_dir, *peer, error))
            }
            None if !target.is_lb && !is_local(&target.name) && reached.is_udp_only() => {
                udp_only_hint(&target.name)
            }
            None => grade_probe(&target.name, *peer, &reached, timeout),
        });
        clocks.extend(reached.clock.map(|clock| (target.name.as_str(), clock)));
    }
    if health_findings.iter().all(|finding| finding.id != Kind::ClockOff) {
        findings.extend(compare_clocks(&clocks));
    }
    Ok(findings)
}

/// Returns whether either end of the path to `peer` is a standby, in which case its latency does
/// not affect elections.
fn involves_standby(nodes: &[LocalNode], status: Option<&Status>, peer: SocketAddr) -> bool {
    let mut servers = status.into_iter().flat_map(|status| &status.servers);
    servers.any(|(name, server)| {
        server.standby
            && (server.peer.ip() == peer.ip() || nodes.iter().any(|it| it.node.name == *name))
    })
}

/// Returns all known load balancers and live servers, keyed by their addresses for other nodes.
fn targets(nodes: &[LocalNode], status: Option<&Status>) -> BTreeMap<SocketAddr, Target> {
    let mut targets = BTreeMap::new();
    for known in nodes {
        match &known.settings {
            Some(Settings::LoadBalancer(lb)) => {
                let name = known.node.name.clone();
                let client = Some(lb.client);
                targets.insert(lb.server, Target { name, is_lb: true, client });
            }
            Some(Settings::Server(server)) => {
                for lb in &server.lbs {
                    let name = lb.to_string();
                    let peer = lb.clone().resolved().address();
                    targets.entry(peer).or_insert(Target { name, is_lb: true, client: None });
                }
            }
            Some(Settings::Fixed(_)) | None => {}
        }
    }
    let Some(status) = status else { return targets };
    if let Some(lb) = &status.lb {
        let name = lb.name.clone();
        let client = Some(lb.client);
        targets.insert(lb.peer, Target { name, is_lb: true, client });
    }
    for (name, server) in status.servers.iter().filter(|(_, server)| server.state.is_live()) {
        let name = name.clone();
        let client = Some(server.client);
        targets.insert(server.peer, Target { name, is_lb: false, client });
    }
    targets
}

/// Returns whether `lb` is an address that a host no longer has, but that servers still remember.
/// Every host runs a server as well as a load balancer. If no member of the cluster has this IP
/// address, no current host has it either.
fn is_stale_address(lb: SocketAddr, data_dir: &DataDir, status: Option<&Status>) -> bool {
    let is_unused = |status: &Status| {
        status.servers.values().all(|it| it.peer.ip() != lb.ip() || it.vote == Some(Vote::Removed))
    };
    data_dir.dir().join(launcher::FILE).exists()
        && status.is_some_and(|it| it.lb.is_some() && is_unused(it))
}

/// Probes one node: over UDP if the cluster key is available, and over TCP if its client address is
/// known.
async fn probe(
    peer: SocketAddr,
    client: Option<SocketAddr>,
    key: Option<ClusterKey>,
) -> ProbeResults {
    let udp = match &key {
        None => None,
        Some(key) => {
            let began = Instant::now();
            let greeted = query::greet(peer, key).await;
            let took = began.elapsed();
            if let Ok((endpoint, ..)) = &greeted {
                endpoint.close().await;
            }
            Some(greeted.map(|_| took).map_err(|error| ProbeError::from_udp(&error)))
        }
    };
    let (tcp, clock) = match client {
        None => (None, None),
        Some(client) => match probe_tcp(client).await {
            Ok((took, clock)) => (Some(Ok(took)), Some(clock)),
            Err(error) => (Some(Err(ProbeError::from_tcp(&error))), None),
        },
    };
    ProbeResults { tcp, udp, clock }
}

/// Returns the round-trip time of a request, and the offset of the node's clock.
async fn probe_tcp(client: SocketAddr) -> Result<(Duration, ClockOffset), client::Error> {
    let access = access::access();
    let options = Options { deadline: REPLY_TIMEOUT, access, ..Options::default() };
    let node = client::Cluster::with_servers(vec![client], options);
    // Leave the first request out of the measurement, because it includes connecting.
    node.stats("").await?;
    let sent_ms = unix_ms();
    let began = Instant::now();
    let stats = node.stats("").await?;
    let took = began.elapsed();
    Ok((took, ClockOffset::from_stats(&stats, sent_ms, unix_ms())))
}

/// Grades the results of probing a node. A failed probe is a problem, and a round trip that is slow
/// compared with the election timeout is a hint.
fn grade_probe(
    name: &str,
    peer: SocketAddr,
    reached: &ProbeResults,
    election_timeout: Duration,
) -> Finding {
    let shown = |time: &Duration| micros(time.as_micros().max(1) as u64).unwrap_or_default();
    let mut successes = Vec::new();
    for (protocol, result) in [("TCP", &reached.tcp), ("UDP", &reached.udp)] {
        match result {
            None => {}
            Some(Ok(took)) => successes.push(format!("by {protocol} in {}", shown(took))),
            Some(Err(miss)) => return failed_probe_finding(name, peer, protocol, miss),
        }
    }
    let what = format!("it answers {}", successes.join(", "));
    // The election timeout should cover a heartbeat's round trip, with a margin for a lost packet.
    match &reached.tcp {
        Some(Ok(took)) if 4 * *took >= election_timeout => Finding::hint(
            name,
            format!("{what}: that is long for an election timeout of {}", shown(&election_timeout)),
            "if the network is always like this, set a longer --election-timeout",
        ),
        _ => Finding::ok(name, what),
    }
}

/// Returns the finding for a server that is reachable only over UDP. This is a hint, because hosts
/// need only each other's UDP ports.
fn udp_only_hint(name: &str) -> Finding {
    Finding::hint(
        name,
        "it answers by UDP, which is all that the cluster needs, but not by TCP",
        "open its TCP port for clients that ask servers directly, and for a faster failover after a crash",
    )
}

fn failed_probe_finding(
    name: &str,
    peer: SocketAddr,
    protocol: &str,
    error: &ProbeError,
) -> Finding {
    match error {
        ProbeError::NoResponse(why) => Finding::problem(
            name,
            format!("it is not reachable by {protocol}: {why}"),
            format!("check whether a firewall blocks it; its UDP address is {peer}"),
        ),
        ProbeError::PortClosed(why) => Finding::problem(
            name,
            format!("nothing listens at its {protocol} port: {why}"),
            "check the end of its server.log, and the address that it was given",
        ),
        ProbeError::AccessDenied(why) => Finding::problem(
            name,
            format!("it replies by {protocol}, but denies access to this command: {why}"),
            diagnosis::AUTH_ADVICE,
        ),
        ProbeError::Refusal(why) => {
            Finding::failed(name, format!("it is unusable by {protocol}: {why}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Grade;
    use super::super::tests::stopped;
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(200);

    fn judged(tcp: Result<u64, &str>, udp: Option<Result<u64, &str>>) -> Finding {
        let time = |result: Result<u64, &str>| {
            result.map(Duration::from_millis).map_err(|why| ProbeError::NoResponse(why.to_owned()))
        };
        let reached = ProbeResults { tcp: Some(time(tcp)), udp: udp.map(time), clock: None };
        grade_probe("srv-1", ([10, 0, 0, 1], 6001).into(), &reached, TIMEOUT)
    }

    #[test]
    fn tcp_and_udp_must_both_be_reachable_and_fast() {
        let well = judged(Ok(1), Some(Ok(2)));
        assert_eq!(well.what, "it answers by TCP in 1.0ms, by UDP in 2.0ms");
        assert_eq!((well.state, judged(Ok(1), None).state), (Grade::Ok, Grade::Ok));
        let closed = judged(Ok(1), Some(Err("no answer")));
        assert_eq!(closed.state, Grade::Problem);
        assert!(closed.advice.unwrap().contains("10.0.0.1:6001"));
        assert_eq!(judged(Ok(60), Some(Ok(60))).state, Grade::Hint);
    }

    #[test]
    fn only_silence_is_blamed_on_a_firewall() {
        let addr = ([10, 0, 0, 1], 6001).into();
        let tcp = |said: &str| {
            let kind = cluster::status::NodeKind::Server;
            let tried = vec![client::Tried { address: addr, kind, said: said.to_owned() }];
            ProbeError::from_tcp(&client::Error::Unreachable { tried, advice: "" })
        };
        let udp = |error| ProbeError::from_udp(&error);
        for (miss, is_blamed) in [
            (tcp("no answer in time"), true),
            (tcp("Connection refused (os error 111)"), false),
            (tcp("the name or the password is wrong"), false),
            (tcp("invalid peer certificate: it has expired"), false),
            (tcp("it refuses this client's certificate"), false),
            (udp(ConnectError::Timeout { addr, after: TIMEOUT }), true),
            (udp(ConnectError::DifferentKey { addr, fingerprint: String::new() }), false),
            (udp(ConnectError::Refused { addr, why: "revoked".to_owned() }), false),
        ] {
            let advice =
                failed_probe_finding("srv-1", addr, "TCP", &miss).advice.unwrap_or_default();
            assert_eq!(advice.contains("firewall"), is_blamed, "{miss:?}");
        }
    }

    #[test]
    fn targets_include_the_load_balancers_of_a_server() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        let targets = targets(&[stopped(&data_dir, "srv-1")], None);
        let [(peer, target)] = &targets.into_iter().collect::<Vec<_>>()[..] else { panic!() };
        assert_eq!(peer.to_string(), "127.0.0.1:5001");
        assert!(target.is_lb && target.client.is_none());
    }
}
