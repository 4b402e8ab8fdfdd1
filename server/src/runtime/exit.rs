//! The results with which [`run`](crate::run) ends.

use std::io;

use replica::control::{Ending, NeedsRestart};
use storage::files::errors::{Meaning, judge};

use super::Resources;
use crate::config::Progress;

/// An operator has removed this server from its cluster: [`run`](crate::run) ends with this.
/// Starting the server again brings it back, so that must only happen on request.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Removed(String);

/// Whether a node should start again after `error`, because its cause may pass with time.
///
/// | cause | starts again |
/// | --- | --- |
/// | [`NeedsRestart`] | yes |
/// | an error of the operating system that may pass | yes |
/// | one that only a person can fix | if the node `has_served`; else the person is still there |
/// | anything else | no |
pub fn may_heal(error: &anyhow::Error, has_served: bool) -> bool {
    error.chain().any(|cause| match cause.downcast_ref::<io::Error>() {
        Some(error) => has_served || judge(error).meaning != Meaning::Refuse,
        None => cause.is::<NeedsRestart>(),
    })
}

impl Resources {
    /// Notes and reports that an operator has removed this incarnation, while this process still
    /// holds the folder.
    pub(super) fn removed(&mut self, why: String) -> Removed {
        self.folder.confirm_last();
        (self.progress)(Progress::Removed);
        Removed(why)
    }

    /// Turns a member's ending into the result of [`run`](crate::run).
    pub(super) fn told(&mut self, ending: Ending) -> anyhow::Result<()> {
        match ending {
            Ending::Stopped | Ending::Rejoins(_) => Ok(()),
            Ending::Removed(why) => Err(self.removed(why).into()),
            Ending::Restart(why) => Err(why.into()),
            Ending::Refused(why) => Err(anyhow::anyhow!(why)),
        }
    }
}
