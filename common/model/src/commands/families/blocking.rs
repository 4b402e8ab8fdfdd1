//! What the blocking commands of all families share. Their rules answer at once, as Redis's do within
//! `MULTI`. It is a connection that [waits](crate::request::waiter).

use bytes::Bytes;

use super::{lists, sorted_sets, streams};
use crate::commands::demand::Demand;
use crate::commands::draft::{Answer, Draft};
use crate::commands::errors::NOT_IN_A_TRANSACTION;
use crate::commands::spec::{INTERNAL, NO_KEY, STANDALONE, Spec};

pub(crate) const COMMANDS: &[Spec] =
    &[Spec::read("waiters.poll", -4, NO_KEY, not_alone).with(STANDALONE | INTERNAL)];

fn not_alone(_: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    Err(NOT_IN_A_TRANSACTION)
}

impl Spec {
    /// What these words wait for. `None` if they are answered at once, perhaps with an error.
    pub fn demand(&self, words: &[Bytes]) -> Option<Demand> {
        let families = [lists::demand, sorted_sets::demand, streams::demand];
        self.takes(words.len()).then(|| families.iter().find_map(|of| of(self.name, words)))?
    }
}
