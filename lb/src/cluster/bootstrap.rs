//! When a cluster is formed, and of which servers.
//!
//! There must never be two clusters where there was one. Three rules ensure that:
//!
//! 1. A server that holds data never becomes a first voter.
//! 2. A load balancer that has seen or remembers a cluster never forms another one.
//! 3. A load balancer that knows nothing waits for [`BOOTSTRAP_WAIT`]. In this time, every live
//!    member of an existing cluster reports to it several times. It need not wait if its cluster key
//!    was made just now, as no member could report.
//!
//! Several load balancers know nothing of each other. So each server lists its load balancers, and
//! only the one with the smallest address may form a cluster with that server. No load balancer may
//! do so while a fresh server has heard of a cluster from another load balancer, or has not yet
//! heard what one of them knows.

use std::time::Duration;

use cluster::control::{MemberInfo, MemberRecord, Waiting};
use cluster::ids::{ServerId, split_number};
use model::limits::REPORT_INTERVAL;

/// A load balancer that has just started listens this long for members of an existing cluster
/// before it forms one.
pub const BOOTSTRAP_WAIT: Duration = Duration::from_millis(1000);

// Long enough for a member whose first reports got lost while its link was rebuilt.
const _: () = assert!(BOOTSTRAP_WAIT.as_millis() >= 4 * REPORT_INTERVAL.as_millis());

/// The decision about a cluster that does not exist yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Not yet: the fresh servers wait for this.
    Wait(Waiting),
    /// Form a cluster of these first voters. The first of them campaigns.
    Form(Vec<MemberRecord>),
}

/// Decides whether to form a cluster, for a load balancer that neither sees nor remembers one.
///
/// `up_for` is the time since its start. `fresh` has the live fresh servers whose addresses answer,
/// and that leave the founding to this load balancer, in the order of their registration. The first
/// `expect` of them get the ids 1, 2, ... in the order of their names.
pub fn decide<'a>(
    up_for: Duration,
    expect: usize,
    fresh: impl ExactSizeIterator<Item = &'a MemberInfo>,
) -> Decision {
    let expect = expect.max(1);
    let missing = expect.saturating_sub(fresh.len());
    if missing > 0 {
        let servers = if missing == 1 { "server" } else { "servers" };
        let what = format!("{missing} more {servers}");
        return Decision::Wait(Waiting { what, missing_servers: missing });
    }
    if up_for < BOOTSTRAP_WAIT {
        return Decision::Wait(Waiting::for_what(
            "a second to pass in which members of an existing cluster can report",
        ));
    }
    let first: Vec<_> = fresh.take(expect).collect();
    // srv-1 becomes server 1, so that an id in a log means the server that an operator thinks of.
    // Folders are unique, and so are the ids.
    let place = |info: &MemberInfo| {
        let key = |info: &MemberInfo| (split_number(&info.name).1, info.name.clone(), info.folder);
        1 + first.iter().filter(|other| key(other) < key(info)).count() as u64
    };
    let voters = first.iter().map(|&info| MemberRecord {
        id: ServerId(place(info)),
        voter: true,
        info: info.clone(),
    });
    Decision::Form(voters.collect())
}

#[cfg(test)]
mod tests {
    use cluster::ids::FolderId;

    use super::*;

    fn servers(count: u16) -> Vec<MemberInfo> {
        (1..=count)
            .map(|number| MemberInfo {
                folder: FolderId(u128::from(number)),
                name: format!("srv-{number}"),
                peer: ([127, 0, 0, 1], 6000 + number).into(),
                client: ([127, 0, 0, 1], 7000 + number).into(),
                incarnation: None,
                standby: false,
            })
            .collect()
    }

    #[test]
    fn waits_for_servers_and_for_the_second() {
        let text = |decision| match decision {
            Decision::Wait(waiting) => waiting.what,
            Decision::Form(voters) => panic!("formed {voters:?}"),
        };
        let late = BOOTSTRAP_WAIT * 10;
        assert_eq!(text(decide(late, 3, servers(1).iter())), "2 more servers");
        assert_eq!(text(decide(late, 3, servers(2).iter())), "1 more server");
        let early = BOOTSTRAP_WAIT - Duration::from_millis(1);
        assert!(text(decide(early, 3, servers(3).iter())).contains("a second"));
    }

    #[test]
    fn the_first_ones_get_ids_in_the_order_of_their_names() {
        // As they registered: srv-11, srv-10, srv-9, srv-8.
        let registered = servers(11).into_iter().rev().take(4).collect::<Vec<_>>();
        let Decision::Form(voters) = decide(BOOTSTRAP_WAIT, 3, registered.iter()) else {
            panic!("did not form a cluster");
        };
        let ids: Vec<_> = voters.iter().map(|voter| (voter.id.0, &*voter.info.name)).collect();
        assert_eq!(ids, [(3, "srv-11"), (2, "srv-10"), (1, "srv-9")], "the first one campaigns");
        assert!(voters.iter().all(|voter| voter.voter));
    }

    #[test]
    fn nobody_expected_still_takes_one() {
        let waiting = Waiting { what: "1 more server".to_owned(), missing_servers: 1 };
        assert_eq!(decide(BOOTSTRAP_WAIT, 0, [].iter()), Decision::Wait(waiting));
        assert!(
            matches!(decide(BOOTSTRAP_WAIT, 0, servers(1).iter()), Decision::Form(v) if v.len() == 1)
        );
    }
}
