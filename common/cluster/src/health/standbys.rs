//! [Health checks](super) of the standbys' lag and of the `--standby` option. A *standby* is a
//! server that replicates the log without voting, typically in another region.

use super::finding::{Finding, Kind};
use crate::status::{Said, Server, Status};

/// The lag at which a standby is reported as behind. Packet loss on a long-distance link accounts
/// for about a second.
const LAG_THRESHOLD_MS: u64 = 10_000;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let of_server = |(name, server, said)| {
        let found =
            check_lag(name, server).into_iter().chain(check_standby_option(name, server, said));
        found.map(move |finding| finding.with_node(name))
    };
    status.live().flat_map(of_server).collect()
}

fn check_lag(name: &str, server: &Server) -> Option<Finding> {
    let lag = server.standby_lag.filter(|lag| lag.ms >= LAG_THRESHOLD_MS)?;
    Some(Finding::new(
        Kind::StandbyBehind,
        format!("the standby {name} lacks the writes of the last {} s", lag.ms / 1000),
        "if the lag does not shrink, its disk or its link to the leader is too slow for the writes",
    ))
}

/// Reports a server whose `--standby` option no longer matches its role. A switchover or a recovery
/// changes roles, but not command lines.
fn check_standby_option(name: &str, server: &Server, said: &Said) -> Option<Finding> {
    (server.vote.is_some() && server.standby != said.standby_option).then(|| {
        let (is, other, option) = match server.standby {
            true => ("standby", "voter", "--standby"),
            false => ("voter", "standby", "--standby=false"),
        };
        Finding::new(
            Kind::StandbyOptionDiffers,
            format!("{name} is a {is}, but if it lost its disk it would join as a {other}"),
            format!("give it {option} at its next start"),
        )
    })
}
