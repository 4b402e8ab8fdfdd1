//! The inputs of a replica.

use std::net::SocketAddr;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use common::cluster::control::{Incarnation, MemberRecord, ToServer, Trouble};
use common::port::Batch;
use common::quic::Lane;
use model::settings::Options;
use raft::{DurableMark, Entry, Index, NodeId, Term};
use state::command::Payload;
use state::keystore::Keystore;
use storage::keystore_file::WriteError;

use super::disk::snapshots::{Arrived, Chunk, Unread};
use super::{Devices, NeedsRestart, Replica};
use crate::backup::repository::{Kept, Shipped};
use crate::requests::{Forwarder, Now};

/// An event for the replica.
#[derive(Debug)]
pub enum Input {
    /// A client's batch of requests.
    Client(Batch),
    /// A frame from a member, over the current link to it.
    Frame {
        /// The member.
        from: NodeId,
        /// The lane that it came by.
        lane: Lane,
        /// The frame's contents.
        frame: Bytes,
    },
    /// A load balancer forwards requests of its clients.
    Routed {
        /// The number of its link.
        link: u64,
        /// The frame's contents.
        frame: Bytes,
    },
    /// A message from a load balancer.
    FromLb {
        /// The load balancer's address.
        lb: SocketAddr,
        /// The message.
        message: ToServer,
    },
    /// The other members of a fixed cluster, with the addresses that their names have now.
    LookedUp(Vec<MemberRecord>),
    /// A new link to a member.
    LinkUp {
        /// The member.
        peer: NodeId,
        /// The incarnation that the member claims for its folder.
        incarnation: Option<Incarnation>,
        /// The newest version that its program speaks.
        newest: u32,
        /// The link replaces another one, for which no [`Input::LinkLost`] comes.
        replaces: bool,
    },
    /// The link to a member is gone.
    LinkLost(NodeId),
    /// A member refuses this server's participation, for this reason.
    TurnedAway(String),
    /// The process of the leader of this term has ended.
    LeaderGone {
        /// The server that led.
        leader: NodeId,
        /// Its term.
        term: Term,
    },
    /// A batch that was written beside the loop is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The log cannot be written for now. The devices report each failed attempt, and make the next
    /// one after [`RETRY_LOG_AFTER`](super::RETRY_LOG_AFTER).
    NotLogged {
        /// The kind of trouble.
        trouble: Trouble,
        /// The operating system's message.
        error: String,
    },
    /// The log cannot be written any more, for this reason.
    LogFailed(String),
    /// An old entry of the log is damaged.
    LogDamaged,
    /// Entries for a slow peer were read. An empty list means that they could not be.
    Fetched {
        /// The peer.
        peer: NodeId,
        /// The entries.
        entries: Vec<Entry<Payload>>,
    },
    /// The checkpoint up to this index was written, or the attempt failed.
    Checkpointed(Result<Index, WriteError>),
    /// A chunk of a snapshot was read, or the attempt failed.
    ChunkRead {
        /// The peer that the chunk is for.
        peer: NodeId,
        /// The chunk, or the error.
        chunk: Result<Chunk, Unread>,
    },
    /// A chunk of an arriving snapshot was written.
    ChunkWritten {
        /// The last index in the snapshot.
        index: Index,
        /// The snapshot's length so far. 0: it was given up.
        next_offset: u64,
    },
    /// A whole snapshot lies beside the keystore-file, and is about to be read. The old state is
    /// sent here first, to be freed: there may be no memory for both.
    MakeRoom(Sender<Keystore>),
    /// A whole snapshot has arrived.
    Arrived(Box<Arrived>),
    /// The snapshot that arrived is now the keystore-file, and the log begins after it.
    Placed,
    /// The newest backup of this cluster in the repository, after looking there or writing one.
    BackedUp(Result<Option<Kept>, String>),
    /// The log beside the backups was continued. `None`: that failed.
    Shipped(Option<Shipped>),
    /// This server's options have changed.
    Options(Options),
    /// The process is asked to stop.
    Stop,
}

/// The result of writing a batch that a turn has waited for.
#[derive(Debug)]
pub enum Wrote {
    /// The batch is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The disk accepts no writes for now. The devices keep trying beside the loop, and
    /// [`Input::Synced`] reports success.
    Waits,
    /// The log cannot be written any more, for this reason.
    Failed(String),
}

impl Replica {
    /// Takes an input. The next [`Replica::turn`] does the resulting work.
    pub fn input<D: Devices>(&mut self, now: Now, input: Input, devices: &mut D) {
        match input {
            Input::Client(batch) => self.driver.handle_client(now, batch),
            Input::Frame { from, lane, frame } => {
                if let Err(why) = self.frame(now, from, lane, &frame, devices) {
                    self.refuse_frame(now, Forwarder::Peer(from), &why, devices);
                }
            }
            Input::Routed { link, frame } => {
                if let Err(why) = self.routed(now, link, &frame, devices) {
                    self.refuse_frame(now, Forwarder::LoadBalancer(link), &why, devices);
                }
            }
            Input::FromLb { lb, message } => self.lb_message(now, lb, message, devices),
            Input::Options(options) => self.set_options(now, options, devices),
            Input::LookedUp(members) => self.looked_up(now, &members, devices),
            Input::LinkUp { peer, incarnation, newest, replaces } => {
                if replaces {
                    self.driver.handle_link_lost(now, peer);
                }
                self.driver.handle_link_up(peer, newest);
                self.members.heard_incarnation(peer, incarnation);
            }
            Input::LinkLost(peer) => self.driver.handle_link_lost(now, peer),
            Input::TurnedAway(why) => self.leaving.refuse(why),
            Input::LeaderGone { leader, term } => self.leader_gone(now, leader, term, devices),
            Input::Synced { mark, took } => self.synced(now, mark, took, devices),
            Input::NotLogged { trouble, error } => self.not_logged(now, trouble, &error, devices),
            Input::LogFailed(error) => self.leaving.end(NeedsRestart::disk_failed(error).into()),
            Input::LogDamaged => self.checkpoints.replace_log(),
            Input::Fetched { peer, entries } => {
                self.driver.node_mut().fetched(now.mono_us, peer, entries)
            }
            Input::Checkpointed(result) => self.checkpointed(now, result, devices),
            Input::ChunkRead { peer, chunk } => self.chunk_read(now, peer, chunk),
            Input::ChunkWritten { index, next_offset } => {
                self.chunk_written(now, index, next_offset);
            }
            Input::MakeRoom(reader) => self.make_room(now, reader),
            Input::Arrived(arrived) => self.arrived(now, *arrived),
            Input::Placed => self.placed(now, devices),
            Input::BackedUp(result) => self.backed_up(result),
            Input::Shipped(shipped) => self.shipped(shipped),
            Input::Stop => self.begin_stop(now, devices),
        }
    }

    fn refuse_frame<D: Devices>(&mut self, now: Now, from: Forwarder, why: &str, devices: &mut D) {
        tracing::warn!(?from, why, "frame refused, link closed");
        if devices.close_link(from, &format!("frame refused: {why}"))
            && let Forwarder::Peer(peer) = from
        {
            self.driver.handle_link_lost(now, peer);
        }
    }
}
