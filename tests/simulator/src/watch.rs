//! Observes every turn of every replica to check the Raft invariants, and records the log on which
//! all replicas must agree.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::control::MemberInfo;
use cluster::ids::FolderId;
use raft::invariants::Checker;
use raft::{
    Body, DurableMark, Event, Index, Membership, NodeId, Output, RestoredState, RoleKind,
    SnapshotMeta, Term,
};
use replica::control::membership::decode_raft_info;
use replica::requests::Node;
use state::command::Payload;

use crate::history::Moment;
use crate::oracle::Violation;
use crate::oracle::witness::Applied;
use crate::repairs::Repairs;
use crate::silence::Silence;
use crate::trace::{Trace, name};
use crate::votes::Votes;

/// At least this many voters must remain after any removal.
const MIN_VOTERS: usize = 2;

/// See the module's page.
pub(crate) struct Watch {
    checker: Checker<Payload>,
    /// The first rule that was broken.
    pub(crate) violation: Option<Violation>,
    /// The committed entries from index 1 on.
    pub(crate) log: Vec<Applied>,
    /// The last committed membership and its index.
    pub(crate) membership: (Index, Membership),
    /// The last id of each folder in a committed membership.
    ids: BTreeMap<FolderId, NodeId>,
    /// Removed servers, with the term of the removal.
    removed: BTreeMap<NodeId, Term>,
    /// The incarnation of each folder that operators have removed.
    dismissed: BTreeMap<FolderId, u64>,
    moment: Moment,
    votes: Votes,
    pub(crate) repairs: Repairs,
    pub(crate) silence: Silence,
    pub(crate) trace: Trace,
}

impl Watch {
    pub(crate) fn new(trace: Trace, first: Membership) -> Self {
        Watch {
            checker: Checker::new(),
            violation: None,
            log: Vec::new(),
            ids: ids_of(&first),
            removed: BTreeMap::new(),
            dismissed: BTreeMap::new(),
            membership: (0, first),
            moment: 0,
            votes: Votes::default(),
            repairs: Repairs::default(),
            silence: Silence::default(),
            trace,
        }
    }

    /// Notes the first voters of a cluster. Empty for a server that joins one.
    pub(crate) fn founded(&mut self, first: &Membership) {
        if self.membership.1.members.is_empty() && !first.members.is_empty() {
            self.ids = ids_of(first);
            self.membership = (0, first.clone());
        }
    }

    /// The next moment, which is later than all before.
    pub(crate) fn moment(&mut self) -> Moment {
        self.moment += 1;
        self.moment
    }

    pub(crate) fn fail(&mut self, violation: Violation) {
        self.trace.note(|| format!("VIOLATION {violation}"));
        self.violation.get_or_insert(violation);
    }

    fn judge(&mut self, result: Result<(), raft::invariants::Violation>) {
        if let Err(raft::invariants::Violation { rule, detail }) = result {
            self.fail(Violation { rule, detail });
        }
    }

    pub(crate) fn started(&mut self, node: &Node, restored: &RestoredState<Payload>) {
        let result = self.checker.started(node, restored);
        self.judge(result);
    }

    pub(crate) fn synced(&mut self, id: NodeId, mark: &DurableMark) {
        self.checker.synced(id, mark);
    }

    pub(crate) fn installed(&mut self, id: NodeId, meta: &SnapshotMeta) {
        let result = self.checker.installed(id, meta);
        self.judge(result);
    }

    /// Observes the output of a replica.
    pub(crate) fn observe(&mut self, node: &Node, output: &Output<Payload>) {
        let result = self.checker.observe(node, output);
        self.judge(result);
        if let Err(violation) = self.silence.check(self.trace.now, node.id(), output) {
            self.fail(violation);
        }
        if self.trace.is_on() {
            for event in &output.events {
                self.note_event(node.id(), event);
            }
        }
        self.check_elected(node, output);
        if let Err(violation) = self.votes.check(node, output) {
            self.fail(violation);
        }
        for entry in &output.committed {
            self.committed(node.id(), entry);
        }
    }

    /// A removed server can be elected only while it has the entry of its removal, but does not
    /// know that this is committed. Until then, no other server may have a log that is long enough
    /// (dissertation, section 4.2.2). Without the entry its log is too short, and with the
    /// knowledge it does not campaign. Late votes may still elect it in an earlier term.
    fn check_elected(&mut self, node: &Node, output: &Output<Payload>) {
        let id = node.id();
        for event in &output.events {
            let Event::Role { role: RoleKind::Leader, term, .. } = event else { continue };
            let committed = node.snapshot_meta(node.commit());
            let knows = committed.is_some_and(|meta| !meta.membership.members.contains_key(&id));
            let since = self.removed.get(&id).is_some_and(|&removal| *term > removal);
            if since && (knows || node.membership().is_voter(id)) {
                let what = format!("{id} is elected in term {term}");
                self.fail(Violation::new("a removed server is never elected", what));
            }
        }
    }

    /// Notes that server `id` applies `entry`.
    pub(crate) fn committed(&mut self, id: NodeId, entry: &raft::Entry<Payload>) {
        let moment = self.moment();
        let at = (entry.index - 1) as usize;
        if at > self.log.len() {
            let what =
                format!("{id} applies {} while {} are committed", entry.index, self.log.len());
            return self.fail(Violation::new("an entry was committed unseen", what));
        }
        match self.log.get(at) {
            Some(known) if known.term == entry.term && known.body == entry.body => {}
            Some(known) => {
                let what = format!(
                    "{id} applies {}@{}, another replica applied {}@{}",
                    entry.index, entry.term, entry.index, known.term
                );
                self.fail(Violation::new("replicas apply different entries", what));
            }
            None => {
                self.trace.here(|| format!("commits {}@{} first", entry.index, entry.term));
                if let Body::Membership(membership) = &entry.body {
                    self.change_membership(entry.index, entry.term, membership);
                }
                let term = entry.term;
                let body = entry.body.clone();
                self.log.push(Applied { term, body, moment });
            }
        }
    }

    fn change_membership(&mut self, index: Index, term: Term, membership: &Membership) {
        let gone = |id: &&NodeId| !membership.members.contains_key(id);
        let gone = self.membership.1.members.keys().filter(gone);
        self.removed.extend(gone.map(|id| (*id, term)));
        if let Some(id) = membership.members.keys().find(|id| self.removed.contains_key(id)) {
            let what = format!("{id}, in the membership {index}");
            self.fail(Violation::new("ids of removed servers are not used again", what));
        }
        // After its removal, a folder may return under another id.
        let ids = ids_of(membership);
        if ids.len() < membership.members.len() {
            let what = format!("in the membership {index}: {membership:?}");
            self.fail(Violation::new("a directory has one id", what));
        }
        for (folder, id) in ids {
            let known = self.ids.insert(folder, id);
            if let Some(known) =
                known.filter(|known| *known != id && !self.removed.contains_key(known))
            {
                let what = format!("{known} and {id}, in the membership {index}");
                self.fail(Violation::new("a directory has one id", what));
            }
        }
        self.check_dismissed(index, membership);
        if let Err(violation) = self.repairs.check(&self.membership.1, membership) {
            self.fail(violation);
        }
        let before = self.membership.1.voters().count();
        let after = membership.voters().count();
        if before >= MIN_VOTERS && after < MIN_VOTERS {
            let what = format!("{before} became {after}, in the membership {index}");
            self.fail(Violation::new("two voters remain", what));
        }
        self.membership = (index, membership.clone());
    }

    /// A server that an operator has removed may return only in a later incarnation, because only
    /// then it was started again on purpose.
    fn check_dismissed(&mut self, index: Index, membership: &Membership) {
        let count = |info: &MemberInfo| info.incarnation.map_or(0, |incarnation| incarnation.count);
        let before = &self.membership.1;
        let added = membership.members.iter().filter(|(id, _)| !before.members.contains_key(id));
        let infos = added.filter_map(|(id, member)| Some((*id, decode_raft_info(&member.info)?)));
        let back = infos.into_iter().find_map(|(id, info)| {
            let incarnation = *self.dismissed.get(&info.folder)?;
            (count(&info) <= incarnation)
                .then(|| format!("{id} is incarnation {}, {incarnation} was", count(&info)))
        });
        if let Some(what) = back {
            let what = format!("{what}, in the membership {index}");
            self.fail(Violation::new("whoever was dismissed was started since", what));
        }
        for info in membership.dismissed.values().filter_map(decode_raft_info) {
            let incarnation = self.dismissed.entry(info.folder).or_default();
            *incarnation = count(&info).max(*incarnation);
        }
    }

    fn note_event(&mut self, id: NodeId, event: &Event) {
        self.trace.here(|| match event {
            Event::Role { role, term, leader } => {
                format!("{id} is {role:?} in term {term}, leader {}", name(*leader)).to_lowercase()
            }
            Event::Membership { index, membership } => {
                let members = membership.members.keys().map(|id| {
                    format!("{id}{}", if membership.is_voter(*id) { "" } else { " (learner)" })
                });
                format!("{id} membership {index}: {}", members.collect::<Vec<_>>().join(", "))
            }
            Event::Truncated { from } => format!("{id} drops its log from {from} on"),
            Event::FloorReached { last } => {
                format!("{id} reaches its floor, with {}@{}", last.index, last.term)
            }
            Event::Rejected { from, why } => format!("{id} rejects a message of {from}: {why}"),
        });
    }
}

fn ids_of(membership: &Membership) -> BTreeMap<FolderId, NodeId> {
    let folder = |info: &Arc<[u8]>| decode_raft_info(info).expect("a member's own info").folder;
    membership.members.iter().map(|(id, member)| (folder(&member.info), *id)).collect()
}
