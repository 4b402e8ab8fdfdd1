//! The addresses of redis.conf's `bind` directive. One of them identifies the host to other nodes,
//! and the load balancer serves clients on all of them.
//!
//! As in Redis, `*` and `::*` are the IPv4 and IPv6 wildcards, and a leading dash marks an address
//! as optional, so that it is skipped if it is unavailable.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::values::{self, BindTarget};

/// The addresses that Redis binds if there is no `bind` directive.
pub(super) const DEFAULT: [&str; 2] = ["*", "-::*"];

pub(super) struct BindAddresses {
    /// The primary address, chosen as the one that the most clients can reach.
    pub(super) primary: IpAddr,
    additional: Vec<BindTarget<IpAddr>>,
}

impl BindAddresses {
    pub(super) fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let read = |host: &str| match host {
            "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
            "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
            host => values::listen(host).or_else(|_| values::ip(host)),
        };
        let all = words.into_iter().map(|word| BindTarget::parse(word, read));
        Ok(Self::of(&all.collect::<Result<Vec<_>, _>>()?))
    }

    fn of(all: &[BindTarget<IpAddr>]) -> Self {
        // Drop the addresses that a wildcard of the same family already covers.
        let is_covered = |ip: IpAddr| {
            all.iter().any(|it| {
                it.value.is_unspecified() && it.value.is_ipv4() == ip.is_ipv4() && it.value != ip
            })
        };
        let all = all.iter().copied().filter(|it| !is_covered(it.value));
        // `::` cannot be the primary address, because it would then accept IPv4 connections as
        // well.
        let usable = all.clone().filter(|it| it.value != Ipv6Addr::UNSPECIFIED);

        // Prefer a wildcard, then a required address, then a non-loopback one, and then IPv4.
        let best = usable.min_by_key(|BindTarget { value, is_optional }| {
            (!value.is_unspecified(), *is_optional, value.is_loopback(), value.is_ipv6())
        });
        let primary = best.map_or(Ipv4Addr::LOCALHOST.into(), |it| it.value);
        BindAddresses { primary, additional: all.filter(|it| it.value != primary).collect() }
    }

    /// Returns whether any of the addresses is reachable from other hosts.
    pub(super) fn are_reachable(&self) -> bool {
        !self.primary.is_loopback() || self.additional.iter().any(|it| !it.value.is_loopback())
    }

    /// Returns the loopback addresses that these addresses include, each marked as optional.
    pub(super) fn loopback(&self) -> Vec<BindTarget<IpAddr>> {
        let all = std::iter::once(self.primary).chain(self.additional.iter().map(|it| it.value));
        let all = all.map(|ip| match ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        });
        all.filter(IpAddr::is_loopback)
            .map(|value| BindTarget { value, is_optional: true })
            .collect()
    }

    /// Restricts the addresses to loopback, as protected mode requires.
    pub(super) fn restrict_to_loopback(mut self) -> Self {
        if !self.primary.is_loopback() {
            self.primary = Ipv4Addr::LOCALHOST.into();
        }
        for wildcard in self.additional.iter_mut().filter(|it| it.value == Ipv6Addr::UNSPECIFIED) {
            wildcard.value = Ipv6Addr::LOCALHOST.into();
        }
        self.additional.retain(|it| it.value.is_loopback() && it.value != self.primary);
        self
    }

    /// Returns the value for `--also-listen`, or `None` if there is only the primary address.
    pub(super) fn also_listen(&self) -> Option<String> {
        let words = self.additional.iter().map(BindTarget::to_string);
        words.reduce(|list, word| format!("{list},{word}"))
    }
}
