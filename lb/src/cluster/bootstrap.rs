//! Decides when to form a new cluster, and from which servers.
//!
//! A second cluster must never be formed where one already exists. Three rules ensure this:
//!
//! 1. A server that holds data never becomes an initial voter.
//! 2. A load balancer that has seen or remembers a cluster never forms another one.
//! 3. A load balancer that knows no cluster first waits for [`BOOTSTRAP_WAIT`], during which every
//!    live member of an existing cluster reports to it several times. The wait is skipped if the
//!    cluster key was just generated, because no existing member could have that key.
//!
//! Load balancers do not coordinate with each other. Instead, each server lists its load balancers,
//! and only the one with the smallest address may form a cluster with that server.
//!
//! A *fresh* server is one that belongs to no cluster yet. It reports what its other load balancers
//! have told it. No cluster is formed if one of them knows of a cluster, or has not replied yet.

use std::time::Duration;

use cluster::control::{MemberInfo, MemberRecord, Waiting};
use cluster::ids::{ServerId, split_number};
use model::limits::REPORT_INTERVAL;

/// How long a newly started load balancer waits for members of an existing cluster to report before
/// it forms a new cluster.
pub const BOOTSTRAP_WAIT: Duration = Duration::from_millis(1000);

// The wait must cover a member whose first reports were lost while it was reconnecting.
const _: () = assert!(BOOTSTRAP_WAIT.as_millis() >= 4 * REPORT_INTERVAL.as_millis());

/// Whether to form a new cluster now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Do not form a cluster yet. The value describes what the fresh servers are waiting for.
    Wait(Waiting),
    /// Form a cluster with these initial voters. The first voter in the list campaigns.
    Form(Vec<MemberRecord>),
}

/// Decides whether a load balancer that knows no cluster should form one.
///
/// `up_for` is the time since the load balancer started. `fresh` yields, in registration order, the
/// live fresh servers that are reachable and that allow this load balancer to form a cluster. The
/// first `expect` of them are assigned the ids 1, 2, ... in the order of their names.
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
    // Give srv-1 the id 1, so that ids in the logs match the names that operators know. The sort
    // key includes the unique directory id, so the resulting ids are unique.
    let rank = |info: &MemberInfo| {
        let key = |info: &MemberInfo| (split_number(&info.name).1, info.name.clone(), info.folder);
        1 + first.iter().filter(|other| key(other) < key(info)).count() as u64
    };
    let voters = first.iter().map(|&info| MemberRecord {
        id: ServerId(rank(info)),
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
    fn decide_waits_for_enough_servers_and_the_bootstrap_delay() {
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
    fn initial_voters_get_ids_in_name_order() {
        // The registration order is srv-11, srv-10, srv-9, srv-8.
        let registered = servers(11).into_iter().rev().take(4).collect::<Vec<_>>();
        let Decision::Form(voters) = decide(BOOTSTRAP_WAIT, 3, registered.iter()) else {
            panic!("did not form a cluster");
        };
        let ids: Vec<_> = voters.iter().map(|voter| (voter.id.0, &*voter.info.name)).collect();
        assert_eq!(ids, [(3, "srv-11"), (2, "srv-10"), (1, "srv-9")], "the first one campaigns");
        assert!(voters.iter().all(|voter| voter.voter));
    }

    #[test]
    fn expecting_zero_servers_still_requires_one() {
        let waiting = Waiting { what: "1 more server".to_owned(), missing_servers: 1 };
        assert_eq!(decide(BOOTSTRAP_WAIT, 0, [].iter()), Decision::Wait(waiting));
        assert!(
            matches!(decide(BOOTSTRAP_WAIT, 0, servers(1).iter()), Decision::Form(v) if v.len() == 1)
        );
    }
}
