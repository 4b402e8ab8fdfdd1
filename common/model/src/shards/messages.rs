//! The messages by which a source gives slots to a target.
//!
//! The source sends one message at a time, and repeats it until it has an answer. The target runs
//! each message as a transaction, so its log records all progress and duplicates have no effect.
//!
//! ```text
//! source                                         target
//! logs the attempt ------------ Begin ---------> checks its capacity, and logs the attempt
//! scans and tracks changes ---- Copy ... ------> stores the items, hidden from clients
//! pauses writes --------------- Copy, final ---> holds requests for the slots
//! logs the handover
//! resumes writes -------------- Activate ------> serves the slots
//! ----------------------------- Pops ... ------> takes over unacknowledged pops
//! ----------------------------- End ----------->
//! deletes its items
//! ```
//!
//! **The handover entry alone decides the outcome.** A source leader that finds an attempt without
//! one begins a new attempt with a higher epoch. The target never decides by a timeout.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::map::{Epoch, ShardId};
use super::slots::Slots;

/// A message from the source. Items and pops follow it as a separate argument.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Message {
    /// The deployment of both shards.
    pub deployment: u64,
    /// The source.
    pub from: ShardId,
    /// The source's [generation](super::Member::generation).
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
    /// Starts an attempt. The answer is [`Answer::Ready`].
    Begin {
        /// The slots to move.
        slots: Slots,
        /// The estimated memory of their items.
        bytes: u64,
        /// The format that the source writes.
        format: u32,
        /// The source's [requirements](crate::settings::ClusterSettings::move_requirements).
        requirements: BTreeMap<String, u64>,
    },
    /// Carries [records](super::records). The answer is [`Answer::Copied`].
    Copy {
        /// The number of this message among the attempt's copies, starting at 1.
        number: u64,
        /// The offset of the target's clock, which the deadlines in the records assume.
        offset_ms: u64,
        /// The source's last CAS token. The items get higher ones.
        last_token: u64,
        /// Whether the source has paused its writes and has nothing left to send.
        is_final: bool,
    },
    /// Reports the handover. The answer is [`Answer::Done`] or [`Answer::Declined`].
    Activate {
        /// The slots that were handed over.
        slots: Slots,
        /// The number of the last copy.
        number: u64,
        /// The source's Unix time after the handover. The target waits until its own clock has
        /// reached this, so that expired keys cannot reappear.
        unix_ms: u64,
    },
    /// Carries unacknowledged pops. The answer is [`Answer::Done`] or [`Answer::Declined`].
    Pops,
    /// Ends an attempt, whether or not it has succeeded. The answer is [`Answer::Done`].
    End {
        /// Whether to answer only once the target's standbys have the activation.
        awaits_standbys: bool,
    },
}

/// The target's answer to a [`Message`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The attempt has begun.
    Ready {
        /// The target's replicated clock minus Unix time.
        offset_ms: u64,
        /// The target's Unix time.
        unix_ms: u64,
    },
    /// The records are stored.
    Copied {
        /// The keys whose changes did not fit the target's copy. The source must send them again in
        /// full.
        outdated: Vec<Vec<u8>>,
    },
    /// The request has been carried out.
    Done,
    /// The target has been restored from a backup and no longer knows the attempt, so the source
    /// stays responsible for the slots or the pops.
    Declined,
    /// The source should repeat the message later, for this reason.
    Later(String),
    /// The source must begin a new attempt, with an epoch above this one.
    Restart(Epoch),
    /// The transfer is impossible, for this reason.
    Refused(String),
}
