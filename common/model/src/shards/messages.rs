//! The protocol by which one shard, the *source*, moves slots to another, the *target*.
//!
//! The source sends one message at a time, and repeats it until the target replies. The target runs
//! each message as a transaction, so its log records all progress and duplicates have no effect.
//!
//! A move may take several *attempts*. Each is identified by an [`Epoch`], which becomes the
//! version number of the slots' ownership if the attempt succeeds. An attempt commits with the
//! *handover*, which is the entry in the source's log that makes the target the owner of the slots.
//!
//! ```text
//! source                                         target
//! logs the attempt ------------ Begin ---------> checks its capacity, and logs the attempt
//! scans and tracks changes ---- Copy ... ------> stores the items, hidden from clients
//! pauses writes --------------- Copy, final ---> delays requests for the slots
//! logs the handover
//! resumes writes -------------- Activate ------> serves the slots
//! ----------------------------- Pops ... ------> takes over unacknowledged pops
//! ----------------------------- End -----------> confirms that it still has the slots
//! deletes its items
//! ```
//!
//! **Only the handover entry commits an attempt.** If a new leader of the source finds an attempt
//! without a handover, it begins a new attempt with a higher epoch. The target never commits or
//! aborts an attempt because of a timeout. After the handover, the slots return to the source only
//! if the target [declines](Answer::Declined) or [lacks](Answer::Ended) them, or if an operator
//! declares the target [lost](super::removal::Departure::Lost).
//!
//! An *unacknowledged pop* is the copy that a shard keeps of the elements that a blocking command
//! has removed, until their delivery to the client is confirmed. It follows its key to the target,
//! so that the elements can still be put back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::map::{Epoch, Grant, ShardId};
use super::slots::Slots;

/// A message from the source to the target. The items of a `Copy` and the pops of a `Pops` are not
/// part of this value. They travel as a separate argument of `shards.receive`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Message {
    /// The deployment of both shards.
    pub deployment: u64,
    /// The source.
    pub from: ShardId,
    /// The source's [generation](super::Member::generation). The target refuses the message if it
    /// knows a higher one, because the sender has then been replaced.
    pub generation: u64,
    /// The target.
    pub to: ShardId,
    /// Identifies the attempt.
    pub epoch: Epoch,
    /// What the target should do.
    pub body: Body,
}

/// The request in a [`Message`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Body {
    /// Starts an attempt. On success, the reply is [`Answer::Ready`].
    Begin {
        /// The slots to move.
        slots: Slots,
        /// The estimated memory usage of the items in `slots`.
        bytes: u64,
        /// The format [version](crate::version) that the source writes. The target postpones the
        /// attempt until it writes the same version.
        format: u32,
        /// The source's [requirements](crate::settings::ClusterSettings::move_requirements).
        requirements: BTreeMap<String, u64>,
        /// The owners of the database slots, as far as the source knows. A target that receives
        /// slot 0 during an upgrade must not take them for slots without an owner.
        #[serde(default)]
        databases: Vec<Grant>,
        /// Whether database 0 is [whole](super::Layout::is_whole), as far as the source knows.
        #[serde(default)]
        is_whole: bool,
    },
    /// Carries items as [records](super::records). On success, the reply is [`Answer::Copied`].
    Copy {
        /// The sequence number of this `Copy` within the attempt, starting at 1.
        number: u64,
        /// The clock offset from [`Answer::Ready`], with which the source converted the deadlines
        /// in the records. If the target's offset has changed since, the attempt must restart.
        offset_ms: u64,
        /// The last CAS (compare-and-set) token that the source has issued. The target gives the
        /// imported items higher tokens, so that a token that a client got from the source cannot
        /// match an item on the target.
        last_token: u64,
        /// Whether the source has paused its writes and has nothing left to send.
        is_final: bool,
    },
    /// Reports the handover, so that the target starts to serve the slots. The final reply is
    /// [`Answer::Done`] or [`Answer::Declined`].
    Activate {
        /// The slots that were handed over.
        slots: Slots,
        /// The sequence number of the last `Copy`.
        number: u64,
        /// The source's Unix time after the handover. The target waits until its own clock has
        /// reached this time, so that keys that have expired on the source cannot reappear.
        unix_ms: u64,
        /// The source's newest revision, if the slots include a whole database. The target
        /// continues with higher ones, so that no watch of that database resumes there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Carries the [unacknowledged pops](crate::commands::UnackedPop) of the moved slots. The final
    /// reply is [`Answer::Done`] or [`Answer::Declined`].
    Pops,
    /// Ends an attempt, whether or not it has succeeded. The final reply is [`Answer::Ended`] if
    /// `slots` is not empty, and [`Answer::Done`] otherwise.
    End {
        /// The slots that were handed over, if any.
        #[serde(default)]
        slots: Slots,
        /// Whether the target replies with [`Answer::Later`] until all of its *standbys* have the
        /// log entry that activated the slots. A standby is a non-voting server from which a lost
        /// cluster can be recovered. The source keeps its items while it waits, but clears this
        /// flag after a timeout. The flag is never set for an attempt without a handover.
        awaits_standbys: bool,
    },
}

/// The target's reply to a [`Message`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The attempt has begun.
    Ready {
        /// The target's replicated clock minus Unix time. Each cluster measures expiry deadlines on
        /// its own *replicated clock*, so the source needs this offset to convert the items'
        /// deadlines.
        offset_ms: u64,
        /// The target's Unix time.
        unix_ms: u64,
    },
    /// The records are stored.
    Copied {
        /// The keys of large values for which the source sent only changes, but whose previous
        /// version the target does not have. The source must send these items again in full.
        outdated: Vec<Vec<u8>>,
    },
    /// The request has been carried out.
    Done,
    /// An attempt whose slots were handed over has ended.
    Ended {
        /// The slots whose items the target no longer has, because it has been restored, recovered
        /// or replaced since it activated them. The source takes these slots back.
        lacks: Slots,
        /// The target's Unix time when it began to serve the slots, or 0 if it no longer knows. It
        /// has reported no expiries up to this time, so the source reports them.
        activated_at_ms: u64,
    },
    /// The target no longer knows the attempt, because one of the two shards has been restored,
    /// recovered or replaced. After `Activate`, the source takes the slots back. After `Pops`, it
    /// keeps the pops.
    Declined,
    /// The source should repeat the message later. The string tells the operator why.
    Later(String),
    /// The source must begin a new attempt, with an epoch above this one.
    Restart(Epoch),
    /// The transfer is impossible. The string tells the operator why.
    Refused(String),
}
