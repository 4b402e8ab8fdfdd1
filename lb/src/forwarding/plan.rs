//! Chooses the next step of a batch.
//!
//! A request is routed by its first [`Place`] alone. Whether its other keys and databases may be
//! used together with that one is for the shard to decide.

use model::commands::{Place, Spec, slot_of_cursor};
use model::item::Db;
use model::operation::{Target, packed_keys};
use model::request::poll::Poll;
use model::request::watch::ListItems;
use model::request::{Request, RequestKind};
use model::shards::{ShardId, first_slot_of, shard_of_index, slot_in, slot_of};
use model::transaction::{ClientKind, ReplyEncoding, Transaction};
use protocol::resp::encode::QUEUED;

use super::Directory;

/// What the forwarder does with the first requests of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Send the requests before `end` to one shard. `version` is that shard's layout version, or 0
    /// if no request depends on the layout.
    One { shard: ShardId, version: u64, end: usize },
    /// Send the requests before `end` to the owners of their hash slots, all at once.
    Parallel { end: usize },
    /// Carry out the first request on several shards.
    Several(Spanning),
    /// Wait, because the slot of the first request has no known owner.
    Wait,
}

/// A kind of request that involves several shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Spanning {
    /// A command with keys on several shards.
    Keys,
    /// A command for all keys of database 0.
    Database,
    /// A command for all keys of all databases.
    Everything,
    /// A command that every shard runs, whatever slots it has.
    AllShards,
    /// A page of an ordered listing of database 0.
    Listing,
    /// `INFO`, whose section `keyspace` covers all shards.
    Info,
    /// The request that opens a client's session.
    Session,
    /// The settlements of blocking pops.
    Settlements,
}

/// Where a request runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    /// Any node can answer the request, or this load balancer does.
    Anywhere,
    /// This shard runs the request, whatever its layout is.
    Shard(ShardId),
    /// The owner of this slot runs the request, in order with the other requests of the batch.
    Slot(u16),
    /// Like `Slot`, for a request whose order matters only within that hash slot.
    HashSlot(u16),
    /// Like `Slot`, for a request that would be split if its hash slots had different owners.
    HashSlots(u16),
    Several(Spanning),
}

/// Returns the next step for `requests`.
#[inline]
pub(super) fn plan(directory: &Directory, requests: &[Request]) -> Step {
    let (mut shard, mut version) = (None, 0);
    // Whether the requests so far may run in any order across slots, and whether they have to.
    let (mut is_unordered, mut is_parallel) = (true, false);
    let mut end = 0;
    for (position, request) in requests.iter().enumerate() {
        let route = route(directory, request);
        let owner = match route {
            Route::Anywhere => {
                is_unordered &= shard.is_none() || is_in_multi(&requests[position..]);
                end = position + 1;
                continue;
            }
            Route::Several(spanning) if position == 0 => return Step::Several(spanning),
            Route::Several(_) => break,
            Route::Shard(id) => Some((id, 0)),
            Route::Slot(slot) | Route::HashSlot(slot) | Route::HashSlots(slot) => {
                directory.owner_of(slot).map(|owner| (owner.id, owner.version))
            }
        };
        is_unordered &= matches!(route, Route::HashSlot(_));
        match owner {
            None if position == 0 => return Step::Wait,
            Some((id, its)) if !is_parallel && *shard.get_or_insert(id) == id => {
                version = version.max(its);
            }
            Some(_) if is_unordered => is_parallel = true,
            None | Some(_) => break,
        }
        end = position + 1;
    }
    match is_parallel {
        true => Step::Parallel { end },
        false => Step::One { shard: shard.unwrap_or(directory.own()), version, end },
    }
}

/// Returns whether the first request, which its connection has answered, is `MULTI` or a command
/// that is queued after it. Any other such request, like `SELECT`, orders those around it.
fn is_in_multi(requests: &[Request]) -> bool {
    requests.iter().take(2).any(|it| matches!(it, Request::Replied(reply) if *reply == QUEUED))
}

/// Returns where `request` runs.
#[inline]
pub(super) fn route(directory: &Directory, request: &Request) -> Route {
    let database = |spanning| match directory.is_spread() {
        true => Route::Several(spanning),
        false => Route::Slot(0),
    };
    match request {
        Request::Transaction(transaction) => route_transaction(directory, transaction),
        Request::Get { keys, .. } => route_get(directory, keys.iter()),
        Request::MetaGet { key, .. } => route_key(directory, 0, key),
        Request::List(_) => database(Spanning::Listing),
        Request::Write { operation, .. } => match operation.target() {
            Target::Item(key) => route_key(directory, 0, key),
            Target::Items(keys) => route_get(directory, packed_keys(keys)),
            Target::Prefix(_) | Target::All(_) => database(Spanning::Database),
            Target::Session(_) => Route::Several(Spanning::Session),
        },
        Request::Poll(poll) => route_poll(directory, poll),
        Request::Replied(_)
        | Request::Version
        | Request::Stats { .. }
        | Request::Verbosity { .. }
        | Request::Discover { .. }
        | Request::Quit
        | Request::Answered { .. } => {
            debug_assert!(matches!(request.kind(), RequestKind::Local | RequestKind::Cluster));
            Route::Anywhere
        }
    }
}

#[inline]
fn route_key(directory: &Directory, db: Db, key: &[u8]) -> Route {
    match directory.is_whole(db) {
        true => Route::Slot(first_slot_of(db)),
        false => Route::HashSlot(slot_in(db, key)),
    }
}

/// Routes a `get` or `gat` of memcached's text protocol. A shard may answer only the first of several
/// keys, which a parallel step could not continue.
#[inline]
fn route_get<'k>(directory: &Directory, keys: impl Iterator<Item = &'k [u8]>) -> Route {
    let mut count = 0;
    match route_keys(directory, keys.inspect(|_| count += 1)) {
        Route::HashSlot(slot) if count > 1 => Route::Slot(slot),
        route => route,
    }
}

/// Routes a request for `keys` in database 0 that may be split.
#[inline]
fn route_keys<'k>(directory: &Directory, keys: impl Iterator<Item = &'k [u8]>) -> Route {
    if !directory.is_spread() {
        return Route::Slot(0);
    }
    let mut slots = keys.map(slot_of);
    let first = slots.next().unwrap_or(0);
    let owner = |slot| directory.owner_of(slot).map(|owner| owner.id);
    let mut route = Route::HashSlot(first);
    for slot in slots.filter(|slot| *slot != first) {
        if owner(slot) != owner(first) {
            return Route::Several(Spanning::Keys);
        }
        route = Route::HashSlots(first);
    }
    route
}

#[inline]
fn route_transaction(directory: &Directory, transaction: &Transaction) -> Route {
    let own = Route::Shard(directory.own());
    if transaction.client_kind(directory.serves_cluster_clients()) != ClientKind::Plain {
        return own;
    }
    let db = Db::from(transaction.parts().db);
    let lone = || transaction.lone_command().and_then(|args| Some((Spec::of(args)?, args)));
    let several = |spanning| lone().map_or(own, |_| Route::Several(spanning));
    match transaction.home(directory.serves_cluster_clients()) {
        Some(Place::Key(db, _) | Place::Contents(db) | Place::Cursor(db, _) | Place::Near(db))
            if directory.is_whole(db) =>
        {
            Route::Slot(first_slot_of(db))
        }
        Some(Place::Key(db, key)) => match lone().filter(|(spec, _)| spec.is_splittable()) {
            Some((spec, args)) => route_keys(directory, spec.keys_of(args)),
            None => route_key(directory, db, key),
        },
        Some(Place::Channel(_, name)) => Route::Slot(slot_of(name)),
        Some(Place::Cursor(_, cursor)) => Route::Slot(slot_of_cursor(cursor)),
        Some(Place::Database(db)) => Route::Slot(first_slot_of(db)),
        Some(Place::Contents(_)) => several(Spanning::Database),
        Some(Place::Everything) if lone().is_none() => Route::Slot(0),
        Some(Place::Everything) => Route::Several(Spanning::Everything),
        Some(Place::AllShards) => several(Spanning::AllShards),
        Some(Place::Near(_)) => match lone().map(|(spec, _)| spec.name) {
            Some("wait" | "waitaof" | "replicas.count") => Route::Several(Spanning::Database),
            _ if directory.is_removed() => Route::Slot(0),
            _ => own,
        },
        None => match lone().map(|(spec, _)| spec.name) {
            // The script cache that matters to a client is the one where its scripts run.
            Some("script|exists") if directory.is_whole(db) => Route::Slot(first_slot_of(db)),
            None if directory.is_whole(db) && transaction.form != ReplyEncoding::Packed => {
                Route::Slot(first_slot_of(db))
            }
            Some("info") => Route::Several(Spanning::Info),
            Some("unacked.settle") => Route::Several(Spanning::Settlements),
            Some("changes.list") => match ListItems::from_transaction(transaction) {
                Some(Ok(list)) if directory.is_whole(list.db.into()) => {
                    Route::Slot(first_slot_of(list.db.into()))
                }
                Some(Ok(_)) => Route::Several(Spanning::Listing),
                Some(Err(_)) | None => own,
            },
            Some(
                "script|load" | "script|exists" | "script|kill" | "function|kill" | "indoubt|count"
                | "indoubt|list" | "indoubt|drop" | "indoubt|return",
            ) => Route::Several(Spanning::AllShards),
            _ => own,
        },
    }
}

fn route_poll(directory: &Directory, poll: &Poll) -> Route {
    let own = Route::Shard(directory.own());
    match poll {
        // The shard refuses the watch of a spread database.
        Poll::Events(poll) if directory.is_whole(poll.db.into()) => {
            Route::Slot(first_slot_of(poll.db.into()))
        }
        Poll::Keys(poll) if poll.db != 0 || !directory.serves_cluster_clients() => {
            let args = poll.args.iter().map(|arg| &arg[..]);
            let key = Spec::of(args.clone()).and_then(|spec| spec.keys_of(args).next());
            let issuer = poll.ticket.and_then(|it| directory.shard(shard_of_index(it.number)));
            match key {
                Some(key) => route_key(directory, poll.db.into(), key),
                // The waiter leaves its queues.
                None => issuer.map_or(own, |issuer| Route::Shard(issuer.id)),
            }
        }
        Poll::Events(_) | Poll::Keys(_) | Poll::Messages(_) | Poll::Changes(_) => own,
    }
}
