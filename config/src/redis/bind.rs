//! The addresses of redis.conf's `bind` directive. One of them identifies the host to other nodes,
//! and the load balancer serves clients on all of them.
//!
//! As in Redis, `*` and `::*` are the IPv4 and IPv6 wildcards, and a leading dash marks an address
//! as optional, so that it is skipped if it is unavailable.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::values::{self, Wanted};

/// The addresses that Redis binds if there is no `bind` directive.
pub(super) const DEFAULT: [&str; 2] = ["*", "-::*"];

pub(super) struct BindAddresses {
    /// The primary address, chosen as the one that the most clients can reach.
    pub(super) first: IpAddr,
    further: Vec<Wanted<IpAddr>>,
}

impl BindAddresses {
    pub(super) fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let read = |host: &str| match host {
            "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
            "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
            host => values::listen(host).or_else(|_| values::ip(host)),
        };
        let all = words.into_iter().map(|word| Wanted::parse(word, read));
        Ok(Self::of(&all.collect::<Result<Vec<_>, _>>()?))
    }

    fn of(all: &[Wanted<IpAddr>]) -> Self {
        // Drop the addresses that a wildcard of the same family already covers.
        let is_covered = |ip: IpAddr| {
            all.iter().any(|it| {
                it.place.is_unspecified() && it.place.is_ipv4() == ip.is_ipv4() && it.place != ip
            })
        };
        let all = all.iter().copied().filter(|it| !is_covered(it.place));
        // `::` cannot be the primary address, because it would then accept IPv4 connections as
        // well.
        let usable = all.clone().filter(|it| it.place != Ipv6Addr::UNSPECIFIED);

        // Prefer a wildcard, then a required address, then a non-loopback one, and then IPv4.
        let best = usable.min_by_key(|Wanted { place, is_optional }| {
            (!place.is_unspecified(), *is_optional, place.is_loopback(), place.is_ipv6())
        });
        let first = best.map_or(Ipv4Addr::LOCALHOST.into(), |it| it.place);
        BindAddresses { first, further: all.filter(|it| it.place != first).collect() }
    }

    /// Returns whether any of the addresses is reachable from other hosts.
    pub(super) fn are_reachable(&self) -> bool {
        !self.first.is_loopback() || self.further.iter().any(|it| !it.place.is_loopback())
    }

    /// Returns the loopback addresses that these addresses include, each marked as optional.
    pub(super) fn loopback(&self) -> Vec<Wanted<IpAddr>> {
        let all = std::iter::once(self.first).chain(self.further.iter().map(|it| it.place));
        let all = all.map(|ip| match ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        });
        all.filter(IpAddr::is_loopback).map(|place| Wanted { place, is_optional: true }).collect()
    }

    /// Restricts the addresses to loopback, as protected mode requires.
    pub(super) fn local(mut self) -> Self {
        if !self.first.is_loopback() {
            self.first = Ipv4Addr::LOCALHOST.into();
        }
        for wildcard in self.further.iter_mut().filter(|it| it.place == Ipv6Addr::UNSPECIFIED) {
            wildcard.place = Ipv6Addr::LOCALHOST.into();
        }
        self.further.retain(|it| it.place.is_loopback() && it.place != self.first);
        self
    }

    /// Returns the value for `--also-listen`, or `None` if there is only the primary address.
    pub(super) fn also_listen(&self) -> Option<String> {
        let words = self.further.iter().map(Wanted::to_string);
        words.reduce(|list, word| format!("{list},{word}"))
    }
}
