//! Checks that a [shard](crate::shards) owns the keys of a transaction.
//!
//! A transaction that fails the check is *misrouted*. It has no effect, and its reply is an error
//! such as `MOVED` or `CROSSSLOT`. That is an ordinary reply, so a retried write gets the same one.
//!
//! The caller first [claims](Routing::claim) every [`Place`], the first of which fixes the
//! transaction's slot, and then [checks](Routing::require_owned_slot) that the shard holds that
//! slot. A shard *holds* a slot if it owns the slot and has its items. It can own a slot without the
//! items only after it has been restored or replaced.

use super::place::{Place, slot_of_cursor};
use super::reply::Reply;
use crate::item::Db;
use crate::settings::ClusterSettings;
use crate::shards::{Layout, SLOTS, Slots, Stage, first_slot_of, slot_in, slot_of};

const CROSS_SLOT: Reply =
    Reply::static_error("CROSSSLOT Keys in request don't hash to the same slot");

const CROSS_DATABASE: Reply = Reply::static_error(
    "CROSSSLOT the request needs its databases whole and on one shard, not executed: see `store \
     status`, and `store shards move --database`",
);

const SPREAD_CONTENTS: Reply = Reply::static_error(
    "CROSSSLOT the command covers several shards, not executed: send it outside of transactions \
     and scripts",
);

const UNDECLARED_KEY: Reply = Reply::static_error(
    "CROSSSLOT database 0 is spread over shards, not executed: pass the script's keys in KEYS",
);

/// The reply to a command that has reached a shard other than that of its keys, and whose client
/// is not redirected. Only a server's own port gives it, because load balancers forward.
pub const OTHER_SHARD: Reply = Reply::static_error(
    "ERR the data are on another shard, not executed: connect to a load balancer, which forwards \
     requests to all shards",
);

const RESERVED: Reply = Reply::static_error(
    "CLUSTERDOWN this cluster is becoming a shard: if the setup was interrupted, repeat \
     `store shards form`",
);

const SUSPENDED: Reply = Reply::static_error(
    "CLUSTERDOWN this shard was restored, recovered or replaced: see `store shards form --readmit`",
);

const MISSING: Reply = Reply::static_error(
    "CLUSTERDOWN the keys of this slot are missing, because this shard was restored or \
     replaced: see `store shards form --accept-loss`",
);

/// The reply of a [vacant](crate::settings::ClusterSettings::is_vacant) cluster to a command with a
/// key.
pub const VACANT: Reply = Reply::static_error(
    "CLUSTERDOWN this cluster serves only as a shard, and is none yet: run `store shards form`, \
     with --replace if it takes the place of a shard that has lost its data",
);

/// Which keys of a spread database a command may access.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SlotPolicy {
    /// Only keys in the transaction's slot.
    Declared,
    /// Keys in any slot that the shard holds. As in Redis, this applies to a cluster client's
    /// scripts that have no shebang line or that set `allow-cross-slot-keys`. It also applies to
    /// the commands that load balancers split, to internal commands that do not act for a client,
    /// and to the transactions of a [`ClientKind::Tool`].
    AnyOwned,
}

/// How the sender of a transaction sees the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientKind {
    /// The client sees one store. Load balancers forward its requests.
    Plain,
    /// The client routes for itself, as for a Redis Cluster, and is redirected with `MOVED`. A
    /// command without keys covers only the shard that receives it.
    Cluster,
    /// One of the store's own tools, which has chosen this shard. It is treated like a cluster
    /// client in every database, and may use any slots that the shard holds. Its transactions are
    /// of the shape `Branch`, and contain `shards.span`.
    Tool,
}

/// The routing state of a transaction on a shard.
pub(crate) struct Routing<'a> {
    pub(super) layout: &'a Layout,
    serves_cluster_clients: bool,
    pub(super) client: ClientKind,
    /// Whether the transaction is [one command](crate::transaction::Transaction::lone_command),
    /// and no script is running.
    pub(crate) is_lone: bool,
    /// The slot of the transaction's first place.
    slot: Option<u16>,
    /// The reply, if the transaction is misrouted.
    pub(super) error: Option<Reply>,
}

impl<'a> Routing<'a> {
    /// Returns the state for a new transaction, or `None` if the cluster is no shard.
    #[inline]
    pub(super) fn of(settings: &'a ClusterSettings) -> Option<Self> {
        let layout = settings.shard_layout()?;
        Some(Routing::new(layout, settings.serves_cluster_clients(), ClientKind::Plain))
    }

    pub(crate) fn new(
        layout: &'a Layout,
        serves_cluster_clients: bool,
        client: ClientKind,
    ) -> Self {
        Routing { layout, serves_cluster_clients, client, is_lone: false, slot: None, error: None }
    }

    /// Returns whether the client sees `db` divided by hash slot.
    pub(super) fn is_spread(&self, db: Db) -> bool {
        db == 0 && (!self.layout.is_whole || self.client == ClientKind::Cluster)
    }

    /// Records that the transaction uses `place`. The first place determines the transaction's
    /// slot. Fails with `CROSSSLOT` if a later one cannot be used together with that slot.
    #[inline]
    pub(crate) fn claim(&mut self, place: Place<'_>, policy: SlotPolicy) -> Result<(), Reply> {
        match place {
            Place::Key(db, key) => self.claim_slot(slot_in(db, key), policy),
            Place::Channel(_, name) if self.serves_cluster_clients => {
                self.claim_slot(slot_of(name), policy)
            }
            Place::Channel(..) | Place::Near(_) => Ok(()),
            // The command itself refuses the databases from 1 on.
            Place::Database(_) if !self.layout.forwards() => Ok(()),
            Place::Database(db) if self.is_spread(db) => Err(CROSS_DATABASE),
            Place::Everything | Place::AllShards | Place::Contents(0) | Place::Cursor(0, _)
                if self.client != ClientKind::Plain =>
            {
                Ok(())
            }
            Place::Everything => {
                (self.is_lone || self.layout.held_slots() == Slots::all()).ok_or(SPREAD_CONTENTS)
            }
            Place::AllShards => {
                (self.is_lone || self.layout.current_members().count() <= 1).ok_or(SPREAD_CONTENTS)
            }
            Place::Contents(db) if self.is_spread(db) => self.is_lone.ok_or(SPREAD_CONTENTS),
            Place::Cursor(db, cursor) if self.is_spread(db) => {
                self.is_lone.ok_or(SPREAD_CONTENTS)?;
                self.claim_slot(slot_of_cursor(cursor), policy)
            }
            Place::Database(db) | Place::Contents(db) | Place::Cursor(db, _) => {
                self.claim_slot(first_slot_of(db), policy)
            }
        }
    }

    /// Like [`Routing::claim`], for a command that a script calls.
    pub(crate) fn claim_in_script(
        &mut self,
        place: Place<'_>,
        policy: SlotPolicy,
    ) -> Result<(), Reply> {
        if self.client != ClientKind::Plain {
            return self.claim(place, policy);
        }
        // A script must not work only because its keys happen to be on this shard.
        if matches!(place, Place::Key(db, _) if self.is_spread(db)) && self.slot.is_none() {
            return Err(UNDECLARED_KEY);
        }
        self.claim(place, SlotPolicy::Declared)?;
        self.slot.is_none_or(|slot| self.layout.holds(slot)).ok_or(CROSS_DATABASE)
    }

    #[inline]
    fn claim_slot(&mut self, slot: u16, policy: SlotPolicy) -> Result<(), Reply> {
        let first = *self.slot.get_or_insert(slot);
        if first == slot {
            return Ok(());
        }
        let is_whole = |slot| slot > SLOTS || !self.is_spread(0);
        let may_combine = policy == SlotPolicy::AnyOwned || (is_whole(first) && is_whole(slot));
        // If the shard does not hold the first slot, that is the better error for a plain client.
        let fails_anyway = self.client == ClientKind::Plain && !self.layout.holds(first);
        match may_combine && (self.layout.holds(slot) || fails_anyway) {
            true => Ok(()),
            false if first.max(slot) > SLOTS => Err(CROSS_DATABASE),
            false => Err(CROSS_SLOT),
        }
    }

    /// Fails with `CLUSTERDOWN` if the shard's stage forbids clients' commands. A removed shard
    /// passes, so that [`Routing::require_owned_slot`] can redirect its clients.
    pub(super) fn require_serving(&self) -> Result<(), Reply> {
        match self.layout.stage {
            Stage::Proposed | Stage::Active | Stage::Removed => Ok(()),
            Stage::Reserved => Err(RESERVED),
            Stage::Suspended => Err(SUSPENDED),
        }
    }

    /// Checks that the shard holds the transaction's slot, if it has one. Fails with `MOVED` or
    /// [`OTHER_SHARD`] if another shard owns the slot, and with `CLUSTERDOWN` if this shard owns it
    /// but lacks its items.
    pub(super) fn require_owned_slot(&self) -> Result<(), Reply> {
        let Some(slot) = self.slot.filter(|slot| !self.layout.holds(*slot)) else {
            return Ok(());
        };
        if self.layout.moves.missing.contains(slot) {
            return Err(if self.layout.stage == Stage::Proposed { VACANT } else { MISSING });
        }
        let is_redirected = match self.client {
            ClientKind::Plain => false,
            ClientKind::Cluster => slot < SLOTS,
            ClientKind::Tool => true,
        };
        let owner = self.layout.member(self.layout.slots.grant_of(slot).shard);
        // Redirect to the owner's first load balancer, which clients know as its master. As in
        // Redis, an IPv6 address has no brackets.
        let master = owner.filter(|_| is_redirected).ok_or(OTHER_SHARD)?.hosts[0].client;
        Err(Reply::error(format!("MOVED {slot} {}:{}", master.ip(), master.port())))
    }
}

/// Checks that the shard with `layout` serves a cluster client's command that has these `keys` in
/// database 0.
///
/// # Errors
/// Returns the reply for a misrouted command.
pub fn check_slots<'k>(layout: &Layout, keys: impl Iterator<Item = &'k [u8]>) -> Result<(), Reply> {
    check(Routing::new(layout, true, ClientKind::Cluster), 0, keys)
}

/// Checks that the cluster with `settings` serves a Redis client's command that has these `keys` in
/// the database `db`.
///
/// # Errors
/// Returns the reply for a misrouted command.
pub fn check_keys<'k>(
    settings: &ClusterSettings,
    db: Db,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<(), Reply> {
    let Some(mut routing) = Routing::of(settings) else { return Ok(()) };
    if db == 0 && routing.serves_cluster_clients {
        routing.client = ClientKind::Cluster;
    }
    check(routing, db, keys)
}

fn check<'k>(
    mut routing: Routing<'_>,
    db: Db,
    mut keys: impl Iterator<Item = &'k [u8]>,
) -> Result<(), Reply> {
    routing.require_serving()?;
    keys.try_for_each(|key| routing.claim(Place::Key(db, key), SlotPolicy::Declared))?;
    routing.require_owned_slot()
}
