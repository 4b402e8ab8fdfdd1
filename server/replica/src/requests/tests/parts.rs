//! Tests for individual components of the driver.

use frontend::Batch;
use raft::{Body, Entry};
use state::command::Payload;

use super::*;
use crate::requests::job::Job;
use crate::requests::reads::Reads;
use crate::requests::writes::proposals::Proposals;

fn job(text: &str) -> Box<Job> {
    let origin = Arc::new(Answer::default());
    let batch = Batch::new(requests(text), BytesMut::new(), text.len(), origin);
    Job::new(batch, WriteIds::default(), REQUEST_DEADLINE, None)
}

/// Returns a committed entry with this index and term.
fn committed(index: u64, term: u64) -> Entry<Payload> {
    Entry { index, term, body: Body::Noop }
}

#[test]
fn a_proposed_batch_is_taken_for_its_own_entries_and_lost_to_others() {
    let mut cluster = Cluster::led(1);
    let now = cluster.now();
    let node = &mut cluster.driver(1).local.node;
    let first = node.status().last_index + 1;
    let term = node.term();
    let mut proposals = Proposals::default();
    for text in ["get k\r\ndelete a\r\ndelete b\r\n", "delete c\r\n", "delete d\r\n"] {
        assert!(proposals.propose(now, node, 0.into(), job(text), usize::MAX).is_none());
    }
    // Returns whether a batch is lost, whether one is answered, and whether one is finished.
    let apply = |proposals: &mut Proposals, index: u64, term: u64| {
        let entry = committed(index, term);
        let is_lost = proposals.take_lost(&entry).is_some();
        let lent =
            proposals.lend(&entry).map(|(place, job)| proposals.give_back(place, index, job));
        proposals.applied(index);
        [is_lost, lent.is_some(), proposals.take_finished().is_some()]
    };
    assert_eq!(apply(&mut proposals, first - 1, term), [false; 3]);
    assert_eq!(apply(&mut proposals, first, term), [false, true, false], "it has another entry");
    assert_eq!(apply(&mut proposals, first + 1, term), [false, true, true]);

    // The batch is aborted, but its entry still commits.
    assert_eq!(proposals.take_if(|last, _| last == first + 2).len(), 1);
    assert!(!proposals.is_idle());
    assert_eq!(apply(&mut proposals, first + 2, term), [false; 3]);
    let replaced = apply(&mut proposals, first + 3, term + 1);
    assert_eq!(replaced, [true, false, false], "another entry has its place");
    assert_eq!(proposals.len(), 0);

    for text in ["delete e\r\n", "delete f\r\n"] {
        assert!(proposals.propose(now, node, 0.into(), job(text), usize::MAX).is_none());
    }
    assert_eq!(proposals.take_up_to(first + 4).len(), 1);
    assert_eq!(proposals.len(), 1, "the other one still waits");
}

#[test]
fn reads_of_a_turn_share_an_index_and_are_answered_in_order() {
    let mut cluster = Cluster::led(1);
    let now = cluster.now();
    let node = &mut cluster.driver(1).local.node;
    let mut reads = Reads::default();
    reads.request_read_index(now, node);
    assert_eq!(reads.len(), 0, "nobody asks");
    for count in [2, 1, 1] {
        (0..count).for_each(|_| reads.push(job("get k\r\n")));
        reads.request_read_index(now, node);
    }
    reads.confirmed(2, 5);
    assert!(reads.take_confirmed(9).is_none(), "the first group comes first");
    reads.confirmed(1, 5);
    assert!(reads.take_confirmed(4).is_none());
    assert_eq!(reads.take_confirmed(5).map(|jobs| jobs.len()), Some(2));
    assert_eq!(reads.take_confirmed(5).map(|jobs| jobs.len()), Some(1));
    assert_eq!((reads.failed(3).len(), reads.failed(3).len()), (1, 0));
    assert_eq!(reads.len(), 0);
}
