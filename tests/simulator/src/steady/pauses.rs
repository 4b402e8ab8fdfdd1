//! Checks that clients of a load balancer experience a failover only as a pause, even when reads
//! precede a write in the batch.
//!
//! The reply "no leader" must therefore not arrive before the deadline. There are two exceptions:
//! the batch's session has ended, or the leader cannot know what the reads saw because it has
//! restarted or has received a snapshot in the meantime.

use std::collections::BTreeMap;

use model::limits::REQUEST_DEADLINE;
use model::request::Request;
use model::response::Refusal;
use model::version::OLDEST_PEER;

use crate::answers::is_refusal;
use crate::jobs::Node;
use crate::plan::MAX_LBS;
use crate::queue::Micros;
use crate::world::World;

/// What the rule needs to know.
#[derive(Default)]
pub(crate) struct Pauses {
    /// When batches have reached their load balancers.
    arrived: BTreeMap<u64, Micros>,
    /// When a server has last taken its state from a file.
    pub(crate) loaded_at: Micros,
    /// When each load balancer was last told that a session has ended.
    pub(crate) session_ended_at: [Micros; MAX_LBS],
}

impl World {
    /// Notes that a batch reaches a load balancer. The rule applies once the cluster has begun to
    /// serve, which is when all running servers have applied the first entry in a current format.
    pub(crate) fn expect_pause(&mut self, batch: u64) {
        let mut drivers = self.hosts.iter().filter_map(|host| host.driver()).peekable();
        if drivers.peek().is_some()
            && drivers.all(|it| it.keystore().now_stamp().version >= OLDEST_PEER)
        {
            self.steady.pauses.arrived.insert(batch, self.now);
        }
    }

    /// Checks the answer of a load balancer.
    pub(crate) fn check_pause(&mut self, lb: usize, batch: u64, answer: &[u8]) {
        let Some(arrived) = self.steady.pauses.arrived.remove(&batch) else { return };
        let lines = || answer.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        let says = |why| lines().any(|line| is_refusal(line, why));
        let took = self.now - arrived;
        // A write without a reply cannot say that its outcome is unknown. If its batch was split,
        // the answer comes only when the later slices are done.
        let is_silent = self.requests.get(&batch).is_some_and(|it| it.iter().any(Request::noreply));
        let is_excused = took >= REQUEST_DEADLINE.as_micros() as Micros
            || self.steady.pauses.loaded_at >= arrived
            || self.lbs[lb].port.as_ref().is_none_or(|port| port.stops.is_some())
            || (is_silent && self.steady.pauses.session_ended_at[lb] >= arrived)
            || (is_silent && self.has_lost_lone_server(Node::Lb(lb), arrived))
            || says(Refusal::OutcomeUnknown);
        if !is_excused && says(Refusal::NoLeader) {
            let what = format!("lb-{} says \"no leader\" of batch {batch} after {took} µs", lb + 1);
            self.fail("a failover is a pause", what);
        }
    }
}
