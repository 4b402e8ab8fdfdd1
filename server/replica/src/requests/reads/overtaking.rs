//! Reads that need not wait for a mass expiry.
//!
//! The entry whose time passes many deadlines takes many turns, and so holds up each read whose index
//! is behind it. But if no entry up to that index changes its keys, or passes their deadlines, the
//! applied state already has its answer.

use std::collections::BTreeSet;

use model::commands::Spec;
use model::commands::draft::CHANGES_PREFIX;
use model::operation::{Target, packed_keys};
use model::request::Request;
use model::transaction::{Transaction, Words};
use raft::{Body, Index};
use state::command::{Action, Command};
use state::keystore::Keystore;

use super::expiry::{named_keys, reads_any_key, reads_expiring};
use crate::requests::job::Job;
use crate::requests::local::LocalState;

/// Most bytes of entries that are examined in a turn.
const MOST_BYTES: usize = 256 * 1024;

/// What the next committed entries change.
pub(super) struct Unapplied {
    /// The last of them.
    pub(super) through: Index,
    clock_ms: u64,
    keys: BTreeSet<(u8, Box<[u8]>)>,
}

impl Unapplied {
    /// The entries up to the first that may change more than the keys which it names.
    pub(super) fn of(local: &LocalState) -> Self {
        let through = local.keystore.applied();
        let mut unapplied = Unapplied { through, clock_ms: 0, keys: BTreeSet::new() };
        let offset_ms = local.keystore.present().offset_ms;
        let mut bytes = 0;
        while let Some(entry) = local.committed.get(unapplied.through + 1)
            && let Body::Command(payload) = &entry.body
            && bytes + payload.0.len() <= MOST_BYTES
            && let Ok(command) = Command::decode(&payload.0)
            && command.stamp().offset_ms == offset_ms
            && command.members().all(|member| unapplied.add_keys(&member.action))
        {
            bytes += payload.0.len();
            unapplied.through = entry.index;
            unapplied.clock_ms = unapplied.clock_ms.max(command.clock_ms);
        }
        unapplied
    }

    /// Returns whether the action changes no other item.
    fn add_keys(&mut self, action: &Action<'_>) -> bool {
        match action {
            Action::Clock
            | Action::Resign { .. }
            | Action::Check { .. }
            | Action::Verdict { .. } => {}
            Action::Effects(effects) if !effects.change_databases() => {
                self.keys.extend(effects.iter().map(|effect| (effect.db, effect.key.into())));
            }
            Action::Write(operation) => match operation.target() {
                Target::Item(key) => self.keys.extend([(0, key.into())]),
                Target::Items(keys) => {
                    self.keys.extend(packed_keys(keys).map(|key| (0, key.into())));
                }
                Target::Session(_) => {}
                Target::All(_) | Target::Prefix(_) => return false,
            },
            _ => return false,
        }
        true
    }

    /// Whether the batch has the same answers before and after each of these entries.
    pub(super) fn spares(&self, keystore: &Keystore, job: &Job) -> bool {
        let is_about_keys = |request: &Request| {
            matches!(request, Request::Get { .. } | Request::MetaGet { .. } | Request::Replied(_))
                || request.transaction().is_some_and(reads_only_items)
        };
        // An empty batch asks for a read index on behalf of watches.
        !job.left().is_empty()
            && !reads_any_key(job)
            && job.left().iter().all(is_about_keys)
            && !named_keys(job).any(|(db, key)| self.keys.contains(&(db, key.into())))
            && !reads_expiring(keystore, job, 0, self.clock_ms)
    }
}

/// Commands without keys tell of the whole store, and internal ones may tell its revision.
fn reads_only_items(transaction: &Transaction) -> bool {
    let has_keys = |words: Words<'_>| {
        Spec::of(words).is_some_and(|spec| {
            !spec.keys.is_empty() && !spec.is_internal() && !spec.is_standalone(words)
        })
    };
    let names_history = |(_, key): (u8, &[u8])| key.starts_with(CHANGES_PREFIX);
    let parts = transaction.parts();
    parts.conditions().next().is_none()
        && parts.commands().all(has_keys)
        && !transaction.keys().any(names_history)
}
