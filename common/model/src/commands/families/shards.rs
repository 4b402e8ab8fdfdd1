//! The internal commands that read and change a cluster's [`Layout`], which records the shards of
//! the deployment and the slots that each one owns.
//!
//! | command | reply |
//! | --- | --- |
//! | `shards.get` | the layout as JSON or an empty string, and the cluster's [`Contents`] as JSON |
//! | `shards.set TOKEN LAYOUT` | `OK`, if the current layout has this [token](Layout::token) |
//! | `shards.span` | `OK` |
//! | `shards.next TICKET ANSWER` | a ticket, a target, a [message] and its data, or nil |
//! | `shards.receive MESSAGE DATA` | the target's [`Answer`] as JSON |
//!
//! `TOKEN` identifies the revision of the layout that the caller has read, so `shards.set` is a
//! compare-and-set. An empty `LAYOUT` removes the layout. A
//! [`Branch`](crate::transaction::ReplyShape::Branch) transaction that contains `shards.span` may
//! access keys in any of the shard's slots. The store's own tools use this to copy many keys at
//! once.
//!
//! During a slot move, the *source* shard sends slots and their items to the *target* shard. A load
//! balancer of the source shard relays the messages. It fetches a message from the source's leader
//! with `shards.next`, and delivers it to the target with `shards.receive`. Its next `shards.next`
//! passes the target's reply back, together with the *ticket* that identifies the message. A leader
//! with a move in progress intercepts `shards.next`, so the implementation in this module only ever
//! replies with nil.
//!
//! [message]: crate::shards::messages

use bytes::Bytes;
use collections::types::Hash;

use super::imports;
use super::layouts::{record_arrival, store_layout};
use super::migration::HOLDS;
use super::unacked::{UNACKED, UnackedPop};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::spec::{ADMIN, ANY_KEY, AT_LEADER, FULL_PERMISSIONS, INTERNAL, NO_KEY, Spec};
use crate::item::CHANNELS_DB;
use crate::settings::{SHARD_LAYOUT, presumed_last_revision};
use crate::shards::messages::Answer;
use crate::shards::{Contents, Layout};
use crate::version::FORWARDING;

/// The name of the command that reads the layout.
pub const GET_LAYOUT: &str = "shards.get";

/// The name of the command that changes the layout.
pub const SET_LAYOUT: &str = "shards.set";

/// The name of the command that lets its transaction span the shard's slots.
pub const SPAN_SLOTS: &str = "shards.span";

/// The name of the command that fetches the next message for another shard.
pub const NEXT_MESSAGE: &str = "shards.next";

/// The name of the command that delivers a message from another shard.
pub const RECEIVE_MESSAGE: &str = "shards.receive";

/// The error of [`SET_LAYOUT`] if the token is outdated.
pub const LAYOUT_CHANGED: &str = "BUSY the shard layout has changed in the meantime";

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read(GET_LAYOUT, 1, NO_KEY, get).with(FLAGS),
    Spec::write(SET_LAYOUT, 3, NO_KEY, set).with(FLAGS),
    Spec::read(SPAN_SLOTS, 1, NO_KEY, |_, _| Ok(Reply::OK)).with(INTERNAL),
    Spec::read(NEXT_MESSAGE, 3, NO_KEY, |_, _| Ok(Reply::Nil)).with(FLAGS | AT_LEADER),
    Spec::write(RECEIVE_MESSAGE, 3, NO_KEY, imports::receive).with(FLAGS),
];

const FLAGS: u64 = ADMIN | ANY_KEY | FULL_PERMISSIONS | INTERNAL;

/// Converts the target's reply to [`RECEIVE_MESSAGE`] into an [`Answer`] as JSON. An error reply,
/// such as `OOM`, becomes [`Answer::Refused`].
pub fn answer_in(reply: Reply) -> Bytes {
    let why = match reply {
        Reply::Bulk(answer) => return answer,
        Reply::Error(error) => format!("it replied: {}", String::from_utf8_lossy(&error)),
        other => format!("it replied {other:?}"),
    };
    serde_json::to_vec(&Answer::Refused(why)).expect("an answer serializes to JSON").into()
}

fn get(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let layout = draft.setting(SHARD_LAYOUT).map_or_default(|entry| entry.value.clone());
    let contents =
        serde_json::to_string(&contents(draft, true)).expect("contents serialize to JSON");
    Ok(Reply::Array(vec![Reply::bulk(layout), Reply::bulk(contents)]))
}

fn set(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let refuse = |why: String| Reply::error(format!("ERR {why}"));
    let old = draft.settings().recorded_layout().cloned();
    if args[1] != Layout::token(old.as_deref()) {
        return Err(Reply::static_error(LAYOUT_CHANGED));
    }
    let json = String::from_utf8_lossy(&args[2]);
    let new = (!json.is_empty()).then(|| json.parse::<Layout>()).transpose().map_err(refuse)?;
    let forwards = new.as_ref().is_some_and(Layout::forwards);
    if forwards && draft.version() < FORWARDING {
        let why = "a server of this cluster runs an earlier release: finish the upgrade first";
        return Err(refuse(why.to_owned()));
    }
    Layout::check_change(old.as_deref(), new.as_ref(), || contents(draft, forwards))
        .map_err(refuse)?;
    // An operator has accepted the loss of these databases, or of the shard that had them.
    if let Some((old, new)) = old.filter(|it| it.is_established() && it.forwards()).zip(new) {
        let last_revision = presumed_last_revision(draft.now_ms().cast_unsigned());
        record_arrival(draft, (&new, &(&new.held_slots() - &old.held_slots())), last_revision);
    }
    store_layout(draft, &json, forwards);
    Ok(Reply::OK)
}

/// Counts the cluster's items, and looks for data that prevents it from becoming a shard. An
/// [unacknowledged pop](super::unacked) counts as an item, because requeuing it could recreate its
/// key. `forwards` is whether the shard would have all databases.
fn contents(draft: &mut Draft<'_>, forwards: bool) -> Contents {
    let mut items = Vec::from_iter(draft.databases_in_use().map(|db| (db, draft.size(db).items)));
    if let Ok(unacked) = draft.within(CHANNELS_DB, |draft| draft.open::<Hash>(&UNACKED)) {
        items.extend(UnackedPop::all(&unacked).map(|pop| (pop.db, 1)));
    }
    let obstacle = match items.iter().find(|(db, count)| !forwards && *db != 0 && *count > 0) {
        Some((db, _)) => Some(format!(
            "database {db} has keys, and this command would leave only database 0: use the `store` \
             program of the servers' release"
        )),
        // A migration suspends expiry, and `store migrate` cannot resume it on shards.
        None => draft.within(CHANNELS_DB, |draft| draft.contains(&HOLDS)).then(|| {
            "a `store migrate --follow` into it has not finished: let it finish, or run `store \
             migrate --repair`"
                .to_owned()
        }),
    };
    Contents { items: items.iter().map(|(_, count)| count).sum(), obstacle }
}
