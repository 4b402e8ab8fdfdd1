//! Simulates an operator who runs `store shards form`, and who deletes the keys that prevent a
//! cluster from becoming a shard, as that command advises.

use model::commands::{GET_LAYOUT, SET_LAYOUT};
use model::shards::setup::{self, Candidate, Request, Step};
use model::shards::{Layout, ShardId, Stage};
use replica::requests::Now;

use super::cluster::Cluster;
use super::request::{Pending, command};
use crate::rng::Rng;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Working,
    Done,
    Failed(String),
}

pub(super) struct Operator {
    /// The numbers of the clusters, as the operator lists them.
    list: Vec<usize>,
    /// The candidates that have been read. They are read from the end of the list.
    candidates: Vec<Candidate>,
    /// The request in flight, and the step that it carries out unless it is a read.
    pending: Option<(Pending, Option<Step>)>,
    /// The cluster to which a change has just been submitted.
    changing: Option<usize>,
    /// The clusters that were found as shards, as `store shards add` finds them.
    pub(super) shards: Vec<usize>,
    pub(super) accepts_loss: bool,
    pub(super) replaces: Option<ShardId>,
    /// Whether the first cluster counts as being in use even if it is empty.
    pub(super) grows: bool,
}

impl Operator {
    pub(super) fn new(list: Vec<usize>) -> Self {
        Operator {
            list,
            candidates: Vec::new(),
            pending: None,
            changing: None,
            shards: Vec::new(),
            accepts_loss: false,
            replaces: None,
            grows: false,
        }
    }

    pub(super) fn take_changing(&mut self) -> Option<usize> {
        self.changing.take()
    }

    pub(super) fn advance(&mut self, now: Now, all: &mut [Cluster], rng: &mut Rng) -> Progress {
        if let Some(number) = self.list.iter().find(|number| !all[**number].is_running()) {
            return Progress::Failed(format!("cluster {number} is unreachable"));
        }
        let unread = self.list[..self.list.len() - self.candidates.len()].last().copied();
        if let Some((pending, step)) = &mut self.pending {
            let Some(reply) = pending.poll() else { return Progress::Working };
            match (step.take(), unread) {
                _ if reply.starts_with('-') => return Progress::Failed(reply),
                (Some(Step { index, layout }), _) => self.candidates[index].layout = layout,
                (None, Some(number)) => {
                    let was_shard = self.shards.contains(&number);
                    self.candidates.insert(0, candidate(&all[number], &reply, was_shard));
                }
                (None, None) => unreachable!("only unread clusters are read"),
            }
            self.pending = None;
            return Progress::Working;
        }
        if let Some(number) = unread {
            self.pending =
                all[number].submit(now, command(&[GET_LAYOUT]), rng).map(|it| (it, None));
            return Progress::Working;
        }

        let request = Request {
            new_deployment: rng.next(),
            readmits: true,
            replaces: self.replaces,
            accepts_loss: self.accepts_loss,
            grows: self.grows,
        };
        setup::mark_shards(&mut self.candidates);
        match setup::next_step(&self.candidates, request) {
            Ok(None) => Progress::Done,
            Ok(Some(step)) => {
                let number = self.list[step.index];
                let token = Layout::token(self.candidates[step.index].layout.as_ref());
                let json = step.layout.as_ref().map_or_default(Layout::to_string);
                let pending = all[number].submit(now, command(&[SET_LAYOUT, &token, &json]), rng);
                self.changing = pending.is_some().then_some(number);
                self.pending = pending.map(|it| (it, Some(step)));
                Progress::Working
            }
            Err(why) => {
                let is_shard = |it: &Candidate| {
                    it.layout.as_ref().is_some_and(|layout| layout.stage != Stage::Proposed)
                };
                let mut listed = self.list.iter().zip(&self.candidates).rev();
                if let Some((number, _)) =
                    listed.find(|(_, it)| it.contents.items > 0 && !is_shard(it))
                {
                    all[*number].submit(now, command(&["FLUSHALL"]), rng);
                }
                Progress::Failed(why)
            }
        }
    }
}

/// Parses the reply to [`GET_LAYOUT`], which is an array of two strings.
fn candidate(cluster: &Cluster, reply: &str, was_shard: bool) -> Candidate {
    let lines = Vec::from_iter(reply.split("\r\n"));
    let (layout, contents) = (lines[2], lines[4]);
    Candidate {
        label: cluster.id(),
        cluster: cluster.id(),
        hosts: cluster.site.hosts(),
        names: Vec::new(),
        layout: (!layout.is_empty()).then(|| layout.parse().expect("the layout is valid")),
        contents: serde_json::from_str(contents).expect("the contents are valid"),
        was_shard,
    }
}
