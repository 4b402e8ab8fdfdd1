//! Simulates the links between the load balancers of different shards.
//!
//! These modules take the place of the sockets and timers in `lb/src/runtime/shard_links`. The
//! production balancer makes all decisions: whom to dial, what to greet with, which greetings to
//! accept, what to record in the layout, and whether to relay the messages of a slot move.
//!
//! | module | contents |
//! | --- | --- |
//! | `route` | one load balancer's link to another shard |
//! | `courier` | fetches the messages of a slot move from the leader, and sends them over a route |
//! | `relay` | runs the batches that another shard forwards over a route |

mod courier;
mod relay;
mod route;

use std::collections::BTreeMap;

use model::commands::SET_LAYOUT;
use model::request::Request;
use model::shards::{Layout, ShardId};
use model::transaction::Transaction;
use raft::Time;

use super::balancer::LoadBalancer;
use super::cluster::Cluster;
use super::request::{Pending, request};
use super::site::HOSTS;
use crate::rng::Rng;
use courier::Courier;
use route::Route;

/// How often a load balancer checks whether the log should record a change of the layout.
const RECORD_INTERVAL_US: Time = 100_000;

/// A period in which hosts of different sites cannot reach each other.
pub(super) struct Cut {
    pub(super) site: usize,
    /// The only host of the site that is affected, or `None` for all.
    pub(super) host: Option<usize>,
    /// The only other site that is out of reach, or `None` for all.
    pub(super) peer: Option<usize>,
    pub(super) until: Time,
}

#[derive(Default)]
pub(super) struct Links {
    pub(super) cuts: Vec<Cut>,
    /// Whether requests sometimes fail, or arrive again much later.
    pub(super) are_lossy: bool,
    /// How often a link breaks just before it would carry replies to forwarded batches.
    pub(super) break_permille: u64,
    /// Until this time, the greetings say that their shards still have nodes of an earlier release.
    pub(super) upgraded_at: Time,
    /// The tasks of each load balancer, by its cluster and host.
    tasks: BTreeMap<(usize, usize), Tasks>,
    /// Earlier requests that can arrive again, each with the cluster that received it.
    strays: Vec<(usize, Transaction)>,
}

/// One process of a load balancer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct End {
    cluster: usize,
    host: usize,
    process: u32,
}

/// What the tasks of a load balancer work with.
struct Context<'a> {
    now_us: Time,
    own: End,
    clusters: &'a mut [Cluster],
    rng: &'a mut Rng,
    cuts: &'a [Cut],
    are_lossy: bool,
    break_permille: u64,
    upgraded_at: Time,
    strays: &'a mut Vec<(usize, Transaction)>,
}

#[derive(Default)]
struct Tasks {
    process: u32,
    /// This shard's id and the layout's revision when `routes` were last updated.
    revision: Option<(ShardId, u64)>,
    routes: BTreeMap<ShardId, Route>,
    courier: Courier,
    /// The change of the layout that is being recorded.
    recording: Option<Pending>,
    records_at: Time,
}

impl Links {
    pub(super) fn step(&mut self, now_us: Time, clusters: &mut [Cluster], rng: &mut Rng) {
        let Links { cuts, tasks, strays, .. } = self;
        cuts.retain(|cut| cut.until > now_us);
        for cluster in 0..clusters.len() {
            for host in 0..HOSTS {
                let Some(balancer) = &clusters[cluster].balancers[host] else { continue };
                let own = End { cluster, host, process: balancer.process };
                let tasks = tasks.entry((cluster, host)).or_default();
                if tasks.process != own.process {
                    *tasks = Tasks { process: own.process, ..Tasks::default() };
                }
                tasks.step(&mut Context {
                    now_us,
                    own,
                    clusters,
                    rng,
                    cuts,
                    are_lossy: self.are_lossy,
                    break_permille: self.break_permille,
                    upgraded_at: self.upgraded_at,
                    strays,
                });
            }
        }

        // A load balancer that has stalled passes a request on long after its sender has retried it.
        if self.are_lossy && !strays.is_empty() && rng.chance(20) {
            let (cluster, transaction) = rng.pick(strays).clone();
            if let Some(balancer) = &mut clusters[cluster].balancers[0] {
                balancer.submit(Request::Transaction(transaction));
            }
        }
    }
}

impl Tasks {
    fn step(&mut self, context: &mut Context<'_>) {
        let Some(layout) = context.own().balancer().established_layout() else { return };
        if self.revision != Some((layout.own, layout.revision)) {
            self.follow_members(layout);
        }
        self.routes.iter_mut().for_each(|(shard, route)| route.step(*shard, context));
        let own = context.own();
        let is_open = |id| self.routes.values().any(|route| route.link_id() == Some(id));
        own.forwarding.retain_links(own.now, is_open);
        self.courier.step(&mut self.routes, context);
        self.record_layout(context);
    }

    /// Keeps one route to each other shard in `layout`.
    fn follow_members(&mut self, layout: &Layout) {
        let earlier = self.revision.replace((layout.own, layout.revision));
        if earlier.is_some_and(|(own, _)| own != layout.own) {
            self.routes.clear();
        }
        let others = layout.current_members().filter(|it| it.id != layout.own);
        let routes = others.map(|it| (it.id, self.routes.remove(&it.id).unwrap_or_default()));
        self.routes = routes.collect();
    }

    fn record_layout(&mut self, context: &mut Context<'_>) {
        self.recording.take_if(|pending| pending.poll_packed().is_some());
        if self.recording.is_some() || context.now_us < self.records_at {
            return;
        }
        self.records_at = context.now_us + RECORD_INTERVAL_US;
        let own = context.own();
        if let Some(layout) = own.balancer().layout_to_record() {
            let token = Layout::token(own.balancer().established_layout().map(|it| &**it));
            self.recording = Some(own.submit(request(&[SET_LAYOUT, &token, &layout.to_string()])));
        }
    }
}

impl Context<'_> {
    fn own(&mut self) -> &mut LoadBalancer {
        self.at(self.own).expect("the load balancer runs")
    }

    /// Returns the load balancer `end`, unless its process has ended.
    fn at(&mut self, end: End) -> Option<&mut LoadBalancer> {
        let balancer = self.clusters[end.cluster].balancers[end.host].as_mut();
        balancer.filter(|it| it.process == end.process)
    }

    /// Returns the load balancer that runs on a host of a site, if packets get there.
    fn reach(&self, site: usize, host: usize) -> Option<End> {
        let ends = [(self.clusters[self.own.cluster].site.number, self.own.host), (site, host)];
        let separates = |cut: &Cut, [(site, host), (peer, _)]: [(usize, usize); 2]| {
            cut.site == site
                && cut.host.is_none_or(|it| it == host)
                && cut.peer.is_none_or(|it| it == peer)
        };
        if self.cuts.iter().any(|cut| separates(cut, ends) || separates(cut, [ends[1], ends[0]])) {
            return None;
        }
        let cluster = self.clusters.iter().find(|it| it.site.number == site && it.is_running())?;
        let process = cluster.balancers[host].as_ref()?.process;
        Some(End { cluster: cluster.number, host, process })
    }
}
