//! Requests the [calls made by scripts](model::transaction::ScriptCalls) while the node has a
//! monitor or runs an [audit](cluster::spread_audit), and extracts them from the replies.
//!
//! A *monitor* is a client that has sent `MONITOR`. Scripts run on a server, so the client's node
//! can show their calls only if the server returns them with the reply.

use std::sync::{Arc, Weak};

use model::request::Request;
use protocol::resp::scan;

use crate::batch::{BatchOrigin, FinishedBatch, LogPosition};
use crate::commands::RedisDecoder;
use crate::handler::core::Core;
use crate::introspection::Registration;

/// Wraps the origin of a batch with monitored scripts, and sends their calls to the monitors and
/// the audits.
struct ScriptCallExtractor {
    origin: Arc<dyn BatchOrigin>,
    /// A weak reference, because a batch may outlive its connection.
    node: Weak<Registration>,
}

impl BatchOrigin for ScriptCallExtractor {
    fn finish(&self, mut finished: FinishedBatch) {
        if finished.complete {
            let calls = scan::take_script_calls(&finished.requests, &mut finished.out);
            finished.complete = calls.is_some();
            if let Some(node) = self.node.upgrade() {
                for (transaction, calls) in calls.iter().flatten() {
                    node.publish_script_calls(calls);
                    node.audit_script_calls(transaction, calls);
                }
            }
        }
        self.origin.finish(finished);
    }

    fn take_position(&self, place: LogPosition) {
        self.origin.take_position(place);
    }
}

/// The part of a handler that requests script calls for `MONITOR` and for audits.
#[derive(Default)]
pub(super) struct Monitored {
    /// Whether the handler has ever requested script calls. Such a request may be retried after the
    /// last monitor has left, and its reply must still be unwrapped.
    has_asked: bool,
}

impl Monitored {
    /// Marks the scripts among the requests about to be sent, and returns the origin to use for
    /// their batch.
    #[inline]
    pub(super) fn send(
        &mut self,
        core: &mut Core<RedisDecoder>,
        origin: Arc<dyn BatchOrigin>,
    ) -> Arc<dyn BatchOrigin> {
        if self.has_asked || core.batcher.decoder.is_monitored() || core.is_audited() {
            self.request_script_calls(core, origin)
        } else {
            origin
        }
    }

    #[cold]
    fn request_script_calls(
        &mut self,
        core: &mut Core<RedisDecoder>,
        origin: Arc<dyn BatchOrigin>,
    ) -> Arc<dyn BatchOrigin> {
        core.audit_batch();
        let is_wanted = core.batcher.decoder.is_monitored() || core.is_audited();
        let Some(node) = &core.batcher.registration else { return origin };
        let mut asks = false;
        for request in &mut core.batcher.requests {
            if let Request::Transaction(it) = request
                && it.needs().interpreter
            {
                it.is_monitored |= is_wanted;
                asks |= it.is_monitored;
            }
        }
        self.has_asked |= asks;
        if asks {
            Arc::new(ScriptCallExtractor { origin, node: Arc::downgrade(node) })
        } else {
            origin
        }
    }
}
