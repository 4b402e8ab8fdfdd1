//! Answers that are the same on servers and load balancers.

use bytes::BytesMut;

use crate::cluster::forward::Failure;
use crate::protocol::memcached::{OK, Reply, Request};

/// The answer to `version`: the memcached version whose protocols are supported. Clients use it to
/// decide which commands they may send. The product's own version is in `stats`.
pub const VERSION_REPLY: &str = "VERSION 1.6.45";

/// Answers a request that needs neither data nor the cluster: `version`, `verbosity`, `quit`, or
/// one whose answer is known. For any other request, it returns false and writes nothing.
pub fn answer_local(request: &Request, out: &mut BytesMut) -> bool {
    let reply = match request {
        Request::Version => Some(VERSION_REPLY),
        Request::Verbosity { noreply, .. } => (!noreply).then_some(OK),
        Request::Answered { reply, silent, .. } => (!silent).then_some(*reply),
        Request::Quit => None,
        Request::Get { .. }
        | Request::MetaGet { .. }
        | Request::List(_)
        | Request::Write { .. }
        | Request::Stats { .. }
        | Request::Discover { .. } => return false,
    };
    if let Some(line) = reply {
        Reply::Line(line).write(out);
    }
    true
}

/// Answers requests that have no replies from a server. Those that need no server get their usual
/// answer. For example, a line after `quit` would be one too many.
pub fn answer_failed(requests: &[Request], failure: Failure, out: &mut BytesMut) {
    for request in requests {
        if !answer_local(request, out) && !request.noreply() {
            let text = if request.is_write() { failure.writes } else { failure.others };
            Reply::Line(text).write(out);
        }
    }
}
