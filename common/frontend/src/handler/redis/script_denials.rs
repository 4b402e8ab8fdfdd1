//! Records scripts that ended with a denied call in `ACL LOG`. Scripts run on the leader, so the
//! client's node learns of a denial only from the reply.

use std::sync::Arc;

use model::commands::acl::Denial;
use model::request::Request;
use protocol::resp::scan;

use crate::batch::{BatchOrigin, FinishedBatch, LogPosition};
use crate::commands::RedisDecoder;
use crate::handler::batcher::Batcher;
use crate::introspection::Registration;

/// Wraps the origin of a batch, which is the callback that receives its replies, and logs the
/// script denials among those replies.
struct DenialLogger {
    origin: Arc<dyn BatchOrigin>,
    node: Arc<Registration>,
    command: &'static str,
}

impl BatchOrigin for DenialLogger {
    fn finish(&self, finished: FinishedBatch) {
        scan::visit_replies(&finished.out, |_, line| {
            if let Some(denial) = line.strip_prefix(b"-").and_then(Denial::from_script_error) {
                self.node.log_denial(&denial, "lua", self.command);
            }
        });
        self.origin.finish(finished);
    }

    fn take_position(&self, place: LogPosition) {
        self.origin.take_position(place);
    }
}

/// Wraps `origin` to log denials if the next batch contains a script of a restricted user.
#[inline(never)]
pub(super) fn with_denial_logging(
    batcher: &Batcher<RedisDecoder>,
    origin: Arc<dyn BatchOrigin>,
) -> Arc<dyn BatchOrigin> {
    let mut transactions = batcher.requests.iter().filter_map(Request::transaction);
    let script = transactions.find(|it| {
        it.needs().interpreter && it.scope.rules.is_some() && !it.scope.has_all_permissions()
    });
    match script.zip(batcher.registration.as_ref()) {
        Some((script, node)) => {
            Arc::new(DenialLogger { origin, node: Arc::clone(node), command: script.name() })
        }
        None => origin,
    }
}
