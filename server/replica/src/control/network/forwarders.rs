//! Tells forwarders that long work is under way, so that their requests go on waiting.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::forward::PROGRESS_FRAME;
use transport::Lane;

use crate::control::Links;
use crate::requests::{Driver, Forwarder};

/// Who is told, and what was told last.
#[derive(Default)]
pub(crate) struct Forwarders {
    /// The links of load balancers that have sent requests, and know the frame.
    lbs: BTreeSet<u64>,
    told: Option<Duration>,
}

impl Forwarders {
    pub(crate) fn add_lb(&mut self, link: u64) {
        self.lbs.insert(link);
    }

    /// Tells of progress since the last call, if there was any.
    pub(crate) fn tell(&mut self, driver: &Driver, links: &mut impl Links) {
        if std::mem::replace(&mut self.told, driver.local.progress.at) == self.told {
            return;
        }
        let mut tell =
            |to| links.say(to, Lane::Request, |out| out.extend_from_slice(PROGRESS_FRAME));
        for peer in driver.local.followers_to_tell() {
            tell(Forwarder::Peer(peer));
        }
        self.lbs.retain(|link| tell(Forwarder::LoadBalancer(*link)));
    }
}
