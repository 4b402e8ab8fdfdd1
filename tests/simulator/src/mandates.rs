//! Checks reads that are sent under a *mandate*, for which the load balancer itself confirms that
//! the leader is current.
//!
//! If a later leader had already committed an entry when such a read was sent, no client may
//! receive the reply. The history would reveal a violation only if the keys being read had changed.
//! The simulator therefore marks these replies in transit and checks that no client receives the
//! mark.
//!
//! A leader must also know about all commits of earlier terms before it offers an index for such
//! reads.

use std::collections::BTreeSet;

use bytes::Bytes;
use cluster::forward::{ForwardFrame, ForwardReply, decode_forward};
use lb::cluster::registry::LinkId;

use crate::network::Cut;
use crate::process::Input;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MARK: &[u8] = b"FROM A DEPOSED LEADER\r\n";

/// Reports are held back for at most this long. After a second, their senders would count as silent.
const LATE_BY: Micros = 600_000;

/// See the module's page.
#[derive(Default)]
pub(crate) struct Mandates {
    /// The reads that have left under a mandate that was over, by link and number.
    outdated: BTreeSet<(LinkId, u64)>,
    has_marked: bool,
    /// Until then no report reaches a load balancer. Requests and questions have other lanes.
    pub(crate) reports_wait_until: Micros,
}

impl World {
    /// Cuts the leader off from the majority, which elects another. The load balancers reach all
    /// servers, but hear of that late.
    pub(crate) fn depose_unnoticed(&mut self, length: Micros, rng: &mut Rng) {
        let Some(leader) = self.leader() else { return };
        let is_other = |host: &usize| *host != leader && self.hosts[*host].process.is_some();
        let others: Vec<usize> = (0..self.hosts.len()).filter(is_other).collect();
        if others.len() < 2 || self.now < self.mandates.reports_wait_until + LATE_BY {
            return;
        }
        let (loyal, majority) = others.split_at(others.len() / 2 - 1);
        self.cut(Cut::between(&[loyal, &[leader]].concat(), majority, true), length);
        self.mandates.reports_wait_until = self.now + length.min(LATE_BY);
        self.give(*rng.pick(majority), Input::Campaign);
    }

    /// Looks at a frame that leaves a load balancer.
    pub(crate) fn note_mandate(&mut self, link: LinkId, frame: &Bytes) {
        self.check_read_indexes();
        let Ok(ForwardFrame::Reads { number, mandate, .. }) = decode_forward(frame) else { return };
        let mut nodes = self.hosts.iter().filter_map(|host| Some(host.driver()?.node()));
        if nodes.any(|node| node.term_at(node.commit()) > Some(mandate.term)) {
            self.mandates.outdated.insert((link, number));
        }
    }

    fn check_read_indexes(&mut self) {
        let nodes = || self.hosts.iter().filter_map(|host| Some(host.driver()?.node()));
        let too_low = nodes().find_map(|leader| {
            let index = leader.unconfirmed_read_index()?;
            let ahead = nodes().find(|it| it.term() <= leader.term() && it.commit() > index)?;
            Some(format!("{index} in term {}, but {} is committed", leader.term(), ahead.commit()))
        });
        if let Some(what) = too_low {
            self.fail("a read index covers the commits of earlier leaders", what);
        }
    }

    /// Marks a reply that no client may get.
    pub(crate) fn mark_outdated(&mut self, link: LinkId, number: u64, reply: &mut ForwardReply) {
        if self.mandates.outdated.remove(&(link, number))
            && let ForwardReply::Done(replies) | ForwardReply::DoneInPart(_, replies) = reply
        {
            *replies = Bytes::from_static(MARK).into();
            self.mandates.has_marked = true;
        }
    }

    /// Checks the replies that a load balancer gives to a client.
    pub(crate) fn check_mandate(&mut self, lb: usize, batch: u64, replies: &[u8]) {
        if self.mandates.has_marked && replies.windows(MARK.len()).any(|part| part == MARK) {
            let what = format!("batch {batch} at lb-{}", lb + 1);
            self.fail("no client gets the reply of a deposed leader", what);
        }
    }
}
