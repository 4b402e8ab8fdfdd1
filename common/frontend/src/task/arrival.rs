//! Hands a connection over to the node's next process.
//!
//! The saved state is one line of JSON, followed by the bytes that were read but not executed. A
//! process that cannot parse the line closes the connection. Unknown fields are rejected, and a new
//! field needs a default.

use base::os::handover::{self, PassedSocket};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use crate::access::ClientAddress;
use crate::handler::SavedConnection;
use crate::polls::channels::Channels;

/// What is known about a client before its task starts.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewClient {
    pub(crate) client: ClientAddress,
    /// The client's id in the client list. It is assigned only after any PROXY header has been
    /// read.
    pub(crate) id: Option<u64>,
    /// The handler's saved state, or `None` before the client's first request.
    pub(crate) resumed: Option<Box<SavedConnection>>,
    #[serde(skip)]
    pub(crate) input: BytesMut,
}

impl NewClient {
    /// Creates the state of a client that has just connected.
    pub(crate) fn new(client: ClientAddress) -> Self {
        NewClient { client, id: None, resumed: None, input: BytesMut::new() }
    }

    /// Hands the client over to the next process, or closes its connection if there is none.
    pub(crate) fn hand_over(self, socket: TcpStream) {
        if handover::has_successor()
            && let (Ok(socket), Ok(line)) = (socket.into_std(), serde_json::to_vec(&self))
        {
            let state = [&line[..], b"\n", &self.input].concat();
            handover::pass_to_successor(PassedSocket { socket: socket.into(), state });
        }
    }

    /// Returns the clients that the previous process handed over, and registers their subscriptions
    /// with `channels`.
    pub(crate) fn inherited(channels: &Channels) -> Vec<(TcpStream, NewClient)> {
        let read = |PassedSocket { socket, state }| {
            let end = memchr::memchr(b'\n', &state)?;
            let arrival = serde_json::from_slice(&state[..end]).ok()?;
            let mut arrival = NewClient { input: state[end + 1..].into(), ..arrival };
            arrival.resumed.iter_mut().for_each(|resumed| resumed.subscribe(channels));
            Some((TcpStream::from_std(socket.into()).ok()?, arrival))
        };
        let passed = handover::take_inherited_connections();
        let offered = passed.len();
        let taken: Vec<_> = passed.into_iter().filter_map(read).collect();
        if offered > 0 {
            tracing::info!(offered, taken = taken.len(), "took over connections");
        }
        taken
    }
}
