//! `DUMP` and `RESTORE`: one value in Redis's format.

pub(crate) mod build;
pub(crate) mod dump;
mod restore;

use crate::commands::keys::ONE_KEY;
use crate::commands::spec::{DENY_OOM, Spec};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("dump", 2, ONE_KEY, dump::dump),
    Spec::write("restore", -4, ONE_KEY, restore::restore).with(DENY_OOM),
];
