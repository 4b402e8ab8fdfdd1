//! Ensures that an element taken by a blocking pop is never lost. The element is always either in
//! its queue, delivered, or kept *in doubt*.
//!
//! The client's node sends each blocking pop with a *delivery tag*. The cluster pops the element
//! and keeps a copy under that tag. Then one of three things happens:
//!
//! - The node writes the reply to the client's socket and *acknowledges* the tag. The cluster
//!   deletes the copy.
//! - The client has disconnected, so the node *requeues* the tag. The cluster puts the element
//!   back.
//! - The node dies. The cluster keeps the copy, and considers it in doubt after ten seconds.
//!
//! A delivery tag identifies one attempt of one pop. To *settle* a pop is to acknowledge or requeue
//! it. The first settlement removes the tag, so retries are harmless. `INDOUBT` lists the pops that
//! are in doubt, or settles them on behalf of their node.
//!
//! When a slot moves to another shard, its unacknowledged pops stay on the old shard at first,
//! because their nodes send the settlements there. The old shard no longer owns the key, so
//! requeuing such a pop only [marks](UnackedPop::is_requeued) it. The old shard's leader sends the
//! marked pops and those in doubt to the new owner, which [adopts](adopt) them.
//!
//! The *client's node* is the process that serves the client's connection. The copies are stored in
//! [`CHANNELS_DB`], an internal database that clients cannot select.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};
use collections::types::{End, Hash, List, SortedSet};

use super::withdrawn;
use crate::commands::acl::Keyspace;
use crate::commands::arguments::{integer, is_keyword};
use crate::commands::draft::{CommandResult, Draft, OpenCollection, Reply, WRONG_TYPE};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{ANY_KEY, FULL_PERMISSIONS, INTERNAL, NO_KEY, NO_SCRIPT, Spec};
use crate::commands::{double, glob};
use crate::item::{CHANNELS_DB, Db, ItemType};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::family("indoubt", INDOUBT),
    Spec::write("unacked.settle", 3, NO_KEY, settle).with(FLAGS | INTERNAL | FULL_PERMISSIONS),
];

const FLAGS: u64 = ANY_KEY | NO_SCRIPT;

const INDOUBT: &[Spec] = &[
    Spec::read("indoubt|count", -2, NO_KEY, count).with(FLAGS),
    Spec::write("indoubt|drop", 3, NO_KEY, drop_matching).with(FLAGS),
    Spec::read("indoubt|help", 2, NO_KEY, help).with(FLAGS),
    Spec::read("indoubt|list", -2, NO_KEY, list).with(FLAGS),
    Spec::write("indoubt|return", 3, NO_KEY, return_matching).with(FLAGS),
];

/// `unacked.settle ACKED REQUEUED`. Each argument is a sequence of big-endian 64-bit tags.
fn settle(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let tags = |arg: &Bytes| match arg.as_chunks() {
        (tags, []) => Ok(Vec::from_iter(tags.iter().copied().map(u64::from_be_bytes))),
        _ => Err(SYNTAX_ERROR),
    };
    let acked = tags(&args[1])?;
    let requeued = tags(&args[2])?;
    let unacked = open(draft)?;

    // A requeue may overtake its pop. Remember such tags, so that the late pop takes nothing.
    let unknown_tags =
        requeued.iter().copied().filter(|tag| unacked.get(&tag.to_be_bytes()).is_none());
    withdrawn::record(draft, &Vec::from_iter(unknown_tags))?;
    drop(unacked);
    settle_pops(draft, &acked, &requeued).map(Reply::count)
}

/// Returns the tags of the pops in doubt whose keys match the optional pattern and are accessible
/// to the client. A client that is limited to a key prefix sees only the keys that start with it.
fn matching_tags(draft: &mut Draft<'_>, args: &[Bytes]) -> Result<Vec<u64>, Reply> {
    let pattern = match &args[2..] {
        [] => &b"*"[..],
        [pattern] => pattern,
        _ => return Err(SYNTAX_ERROR),
    };
    glob::check(pattern)?;
    let scope = draft.scope();
    // Require the permissions of the equivalent commands, given first for lists and then for sorted
    // sets.
    let equivalent_commands: [&[&'static str]; 2] = match () {
        () if is_keyword(&args[1], "return") => [&["lrange", "lpush"], &["zrange", "zadd"]],
        () if is_keyword(&args[1], "drop") => [&["lpop"], &["zpopmin"]],
        () => [&["lrange"], &["zrange"]],
    };
    let db = draft.db();
    let now_ms = draft.now_ms().cast_unsigned();
    tags_where(draft, |pop, work_bytes| {
        pop.is_in_doubt(now_ms)
            && pop.key.starts_with(&scope.prefix)
            && equivalent_commands[usize::from(pop.origin == Origin::SortedSet)]
                .iter()
                .all(|name| scope.check_selectors_as(name, Keyspace::Key(pop.key)).is_ok())
            && (pop.db == db || scope.check_selectors_as("select", Keyspace::Unnamed).is_ok())
            && glob::matches_counting(pattern, pop.key, work_bytes)
    })
}

fn count(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    matching_tags(draft, args).map(|tags| Reply::count(tags.len()))
}

/// Replies with the tag, database, key, age in milliseconds and elements of each pop, oldest first.
fn list(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let tags = matching_tags(draft, args)?;
    let unacked = open(draft)?;
    let find = |tag: u64| UnackedPop::decode(tag, unacked.get(&tag.to_be_bytes())?);
    let mut pops = Vec::from_iter(tags.into_iter().filter_map(find));
    pops.sort_unstable_by_key(UnackedPop::order);
    let row = |pop: &UnackedPop<'_>| {
        Ok(Reply::Array(vec![
            draft.bulk(format!("{:016x}", pop.tag).as_bytes())?,
            Reply::count(pop.db),
            draft.bulk(pop.key)?,
            Reply::count(draft.now_ms().cast_unsigned() - pop.popped_ms),
            Reply::Array(pop.parts().map(|part| draft.bulk(part)).collect::<Result<_, _>>()?),
        ]))
    };
    pops.iter().map(row).collect::<Result<_, _>>().map(Reply::Array)
}

fn return_matching(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let tags = matching_tags(draft, args)?;
    settle_pops(draft, &[], &tags).map(Reply::count)
}

fn drop_matching(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let tags = matching_tags(draft, args)?;
    settle_pops(draft, &tags, &[]).map(Reply::count)
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let lines = [
        "INDOUBT settles the blocking pops whose node was lost. Patterns match keys. Subcommands are:",
        "COUNT [<pattern>]",
        "DROP <pattern>",
        "HELP",
        "LIST [<pattern>]",
        "RETURN <pattern>",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

/// The key of the hash that holds the unacknowledged pops, in `CHANNELS_DB`.
pub static UNACKED: Bytes = Bytes::from_static(b"unacked");

/// A pop is in doubt if its node has not settled it within this time.
pub const IN_DOUBT_AFTER: Duration = Duration::from_secs(10);

/// The bit of a stored origin that holds [`UnackedPop::is_requeued`].
const REQUEUED: u8 = 0x80;

/// Where a pop takes its elements from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The head of a list.
    Left,
    /// The tail of a list.
    Right,
    /// Either end of a sorted set.
    SortedSet,
}

impl Origin {
    /// All origins, indexed by their stored codes.
    const ALL: [Origin; 3] = [Origin::Left, Origin::Right, Origin::SortedSet];

    /// Returns the origin of a blocking command whose reply holds the only copy of its elements, or
    /// `None` for any other command. `BLMOVE` and `XREADGROUP` leave their elements in the store.
    pub fn of(args: &[Bytes]) -> Option<Origin> {
        let name = args.first()?;
        if is_keyword(name, "blmpop") {
            let keys = usize::try_from(integer(args.get(2)?)?).ok()?;
            let is_left = is_keyword(args.get(keys.checked_add(3)?)?, "left");
            return Some(if is_left { Origin::Left } else { Origin::Right });
        }
        let others = [
            ("blpop", Origin::Left),
            ("brpop", Origin::Right),
            ("bzpopmin", Origin::SortedSet),
            ("bzpopmax", Origin::SortedSet),
            ("bzmpop", Origin::SortedSet),
        ];
        others.into_iter().find(|(other, _)| is_keyword(name, other)).map(|(_, origin)| origin)
    }

    /// Returns the type of the collection that is popped from.
    pub fn item_type(self) -> ItemType {
        if self == Origin::SortedSet { ItemType::SortedSet } else { ItemType::List }
    }
}

/// The elements taken by a blocking pop, which the cluster keeps until the client's node
/// acknowledges their delivery.
///
/// Each unacknowledged pop is a field of a single hash in `CHANNELS_DB`:
///
/// - The field's name is the delivery tag, as a big-endian `u64`.
/// - Its value holds `revision`, `popped_ms` and `expires_ms` as varints, `db` and `origin` as one
///   byte each, and then the key and the parts, each preceded by its length. Since format 8, the
///   top bit of `origin` holds `is_requeued`.
///
/// The parts are the elements in reply order, with each member of a sorted set followed by its
/// score.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnackedPop<'a> {
    /// The pop's delivery tag.
    pub tag: u64,
    /// The index of the last log entry before the pop, or before its adoption from another shard.
    pub revision: u64,
    /// When the pop ran, in Unix milliseconds.
    pub popped_ms: u64,
    /// The key's expiry at the time of the pop, in Unix milliseconds; 0 for never.
    expires_ms: u64,
    /// The database of the key.
    pub db: Db,
    /// Where the elements were taken from.
    pub origin: Origin,
    /// Whether the pop was requeued after its key had moved to another shard. That shard must
    /// return the elements to the key.
    pub is_requeued: bool,
    /// The key of the list or sorted set.
    pub key: &'a [u8],
    /// The parts, each preceded by its length.
    packed: &'a [u8],
}

impl<'a> UnackedPop<'a> {
    /// Returns all pops in the hash, in arbitrary order.
    pub fn all(unacked: &'a Hash) -> impl Iterator<Item = UnackedPop<'a>> {
        let decode = |(field, value): (&[u8], _)| {
            UnackedPop::decode(u64::from_be_bytes(field.try_into().ok()?), value)
        };
        unacked.fields().filter_map(decode)
    }

    /// Returns the popped elements. Each member of a sorted set is followed by its score.
    pub fn parts(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut packed = self.packed;
        std::iter::from_fn(move || take_bytes(&mut packed))
    }

    /// Returns the approximate memory used by the pop's key and elements.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.packed.len()
    }

    /// Returns whether the pop is in doubt at the Unix time `now_ms`.
    pub fn is_in_doubt(&self, now_ms: u64) -> bool {
        Duration::from_millis(now_ms.saturating_sub(self.popped_ms)) >= IN_DOUBT_AFTER
    }

    fn decode(tag: u64, mut value: &'a [u8]) -> Option<Self> {
        let input = &mut value;
        let [revision, popped_ms, expires_ms] = [(); 3].map(|()| take_number(input));
        let (db, origin) = (take_u8(input)?, take_u8(input)?);
        Some(UnackedPop {
            tag,
            revision: revision?,
            popped_ms: popped_ms?,
            expires_ms: expires_ms?,
            db: db.into(),
            origin: *Origin::ALL.get(usize::from(origin & !REQUEUED))?,
            is_requeued: origin & REQUEUED != 0,
            key: take_bytes(input)?,
            packed: value,
        })
    }

    /// Returns the key that sorts pops from oldest to newest. Pops that were adopted together have
    /// the same revision, and the tags of different nodes are unrelated, so the time decides first.
    fn order(&self) -> (u64, u64, u64) {
        (self.revision, self.popped_ms, self.tag)
    }

    /// Sorts pops so that another shard keeps their order even if it gets them in several messages.
    /// That shard undoes requeued pops as they arrive, so these go newest first. It treats each
    /// other pop as newer than those of earlier messages, so the others go oldest first.
    pub fn in_export_order(pops: impl Iterator<Item = Self>) -> impl Iterator<Item = Self> {
        let mut pops = Vec::from_iter(pops);
        pops.sort_unstable_by_key(UnackedPop::order);
        let (requeued, others): (Vec<_>, Vec<_>) =
            pops.into_iter().partition(|pop| pop.is_requeued);
        requeued.into_iter().rev().chain(others)
    }

    /// Appends the pop and its tag to `out`, in the format of a
    /// [`Pops`](crate::shards::messages::Body::Pops) message.
    pub fn export(&self, out: &mut Vec<u8>) {
        put_number(self.tag, out);
        put_bytes(&self.encode(), out);
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(32 + self.bytes());
        for number in [self.revision, self.popped_ms, self.expires_ms] {
            put_number(number, &mut value);
        }
        let mark = if self.is_requeued { REQUEUED } else { 0 };
        value.put_slice(&[self.db as u8, self.origin as u8 | mark]);
        put_bytes(self.key, &mut value);
        value.put_slice(self.packed);
        value
    }
}

// Updates to the hash of unacknowledged pops: recording pops, forgetting them, and returning their
// elements.

fn open(draft: &mut Draft<'_>) -> Result<OpenCollection<Hash>, Reply> {
    draft.within(CHANNELS_DB, |draft| draft.open(&UNACKED))
}

fn save(draft: &mut Draft<'_>, unacked: OpenCollection<Hash>) -> Result<(), Reply> {
    draft.within(CHANNELS_DB, |draft| draft.save(unacked))
}

/// Records the elements in `reply` under `tag`, if `args` is a blocking pop that returned any.
pub(crate) fn keep(
    draft: &mut Draft<'_>,
    tag: u64,
    args: &[Bytes],
    reply: &Reply,
) -> Result<(), Reply> {
    let (Some(origin), Reply::Array(parts)) = (Origin::of(args), reply.clone().unpacked()) else {
        return Ok(());
    };
    let [Reply::Bulk(key), elements @ ..] = &parts[..] else { return Ok(()) };
    let mut packed = Vec::new();
    pack(elements, &mut packed);
    let pop = UnackedPop {
        tag,
        revision: draft.revision(),
        popped_ms: draft.now_ms().cast_unsigned(),
        expires_ms: draft.stored_expiry_ms(key).map_or(0, i64::cast_unsigned),
        db: draft.db(),
        origin,
        is_requeued: false,
        key,
        packed: &packed,
    };
    let mut unacked = open(draft)?;
    unacked.insert(&tag.to_be_bytes(), &pop.encode());
    save(draft, unacked)
}

/// Appends the strings in `parts` to `out`, each preceded by its length. Nested arrays are
/// flattened.
fn pack(parts: &[Reply], out: &mut Vec<u8>) {
    for part in parts {
        match part {
            Reply::Bulk(bytes) | Reply::Double(bytes) => put_bytes(bytes, out),
            Reply::Array(inner) => pack(inner, out),
            _ => {}
        }
    }
}

/// Forgets the pops whose tags are in `acked`, and returns the elements of those in `requeued` to
/// their keys. Returns the number of pops that were settled.
///
/// A requeued pop stays in the hash, and does not count as settled, if its key now has a different
/// type. If this shard does not hold the key's slot, the pop stays in the hash and is
/// [marked](UnackedPop::is_requeued), which counts as settled.
fn settle_pops(draft: &mut Draft<'_>, acked: &[u64], requeued: &[u64]) -> Result<usize, Reply> {
    let mut unacked = open(draft)?;
    let mut settled = Vec::from(acked);
    let find = |tag: &u64| UnackedPop::decode(*tag, unacked.get(&tag.to_be_bytes())?);
    let mut pops = Vec::from_iter(requeued.iter().filter_map(find));
    // Undo the newest pop first, so that a list's original order is restored.
    pops.sort_unstable_by_key(|pop| Reverse(pop.order()));
    pops.dedup_by_key(|pop| pop.tag);
    let mut marked = Vec::new();
    for pop in pops {
        draft.spend(pop.bytes())?;
        if draft.is_foreign(pop.db, pop.key) {
            marked.push((pop.tag, UnackedPop { is_requeued: true, ..pop }.encode()));
            continue;
        }
        match draft.within(pop.db, |draft| requeue(draft, &pop)) {
            Ok(()) => settled.push(pop.tag),
            Err(error) if error == WRONG_TYPE => {}
            Err(error) => return Err(error),
        }
    }
    let mut count = marked.len();
    for (tag, pop) in marked {
        unacked.insert(&tag.to_be_bytes(), &pop);
    }
    for tag in settled {
        draft.step()?;
        count += usize::from(unacked.remove(&tag.to_be_bytes()));
    }
    save(draft, unacked).map(|()| count)
}

/// Takes over the pops in `data`, which another shard has [exported](UnackedPop::export). The
/// elements of a requeued pop return to their key, unless the key now has a different type. All
/// other pops are added to this shard's unacknowledged pops.
///
/// `seen` is the key of a hash with the tags that have already been taken over. Those pops are
/// skipped, so a repeated message has no effect.
pub(super) fn adopt(draft: &mut Draft<'_>, mut data: &[u8], seen: &Bytes) -> Result<(), Reply> {
    let mut seen = draft.within(CHANNELS_DB, |draft| draft.open::<Hash>(seen))?;
    let mut unacked = open(draft)?;
    let mut pops = Vec::new();
    while !data.is_empty() {
        let (tag, value) = take_number(&mut data).zip(take_bytes(&mut data)).ok_or(SYNTAX_ERROR)?;
        pops.push(UnackedPop::decode(tag, value).ok_or(SYNTAX_ERROR)?);
    }
    pops.retain(|pop| seen.get(&pop.tag.to_be_bytes()).is_none());

    // As in `settle_pops`, undo the newest pop first.
    pops.sort_unstable_by_key(|pop| Reverse(pop.order()));
    for pop in pops {
        draft.spend(pop.bytes())?;
        seen.insert(&pop.tag.to_be_bytes(), b"");
        match pop.is_requeued.then(|| draft.within(pop.db, |draft| requeue(draft, &pop))) {
            Some(Ok(())) => {}
            Some(Err(error)) if error != WRONG_TYPE => return Err(error),
            Some(Err(_)) | None => {
                // The other shard's log index means nothing here, so replace it.
                let kept = UnackedPop { revision: draft.revision(), is_requeued: false, ..pop };
                unacked.insert(&pop.tag.to_be_bytes(), &kept.encode());
            }
        }
    }
    draft.within(CHANNELS_DB, |draft| draft.save(seen))?;
    save(draft, unacked)
}

/// Returns a pop's elements to their key. A member that has been added again in the meantime keeps
/// its new score. If the key has to be recreated, its expiry time is restored.
fn requeue(draft: &mut Draft<'_>, pop: &UnackedPop<'_>) -> Result<(), Reply> {
    let key = Bytes::copy_from_slice(pop.key);
    let mut parts = Vec::from_iter(pop.parts());
    let is_new = draft.peek(&key).is_none();
    if pop.origin == Origin::SortedSet {
        let mut set = draft.open::<SortedSet>(&key)?;
        for [member, score] in parts.as_chunks().0 {
            draft.spend(set.lookup_cost(member))?;
            if let (None, Some(score)) = (set.score(member), double::parse(score)) {
                set.insert(member, score);
            }
        }
        draft.save_and_notify("zadd", set)?;
    } else {
        let mut list = draft.open::<List>(&key)?;
        let is_left = pop.origin == Origin::Left;
        // Push the element that was popped last first, to restore the original order.
        parts.reverse();
        list.push(if is_left { End::Left } else { End::Right }, &parts);
        draft.save_and_notify(if is_left { "lpush" } else { "rpush" }, list)?;
    }
    if is_new && pop.expires_ms != 0 {
        draft.set_expiry(&key, Some(pop.expires_ms.cast_signed()));
    }
    Ok(())
}

/// Returns the tags of the pops that satisfy `is_wanted`. The predicate adds the cost of its own
/// work to its second argument, which is then charged to the transaction's budget.
fn tags_where(
    draft: &mut Draft<'_>,
    is_wanted: impl Fn(&UnackedPop<'_>, &mut usize) -> bool,
) -> Result<Vec<u64>, Reply> {
    let unacked = open(draft)?;
    let mut tags = Vec::new();
    for pop in UnackedPop::all(&unacked) {
        let mut work_bytes = 64;
        tags.extend(is_wanted(&pop, &mut work_bytes).then_some(pop.tag));
        draft.spend(work_bytes)?;
    }
    Ok(tags)
}

/// Forgets the pops of databases that are flushed.
pub(crate) fn forget_databases(draft: &mut Draft<'_>, databases: &Range<Db>) -> Result<(), Reply> {
    let tags = tags_where(draft, |pop, _| databases.contains(&pop.db))?;
    settle_pops(draft, &tags, &[]).map(drop)
}

/// After a swap of two databases, moves their pops along with their keys.
pub(crate) fn swap(draft: &mut Draft<'_>, [one, other]: [Db; 2]) -> Result<(), Reply> {
    let original = open(draft)?;
    let mut unacked = open(draft)?;
    for pop in UnackedPop::all(&original) {
        draft.spend(original.lookup_cost() + pop.bytes())?;
        if [one, other].contains(&pop.db) {
            let db = if pop.db == one { other } else { one };
            unacked.insert(&pop.tag.to_be_bytes(), &UnackedPop { db, ..pop }.encode());
        }
    }
    save(draft, unacked)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop(tag: u64, revision: u64, popped_ms: u64, is_requeued: bool) -> UnackedPop<'static> {
        let origin = Origin::SortedSet;
        let (key, packed) = (b"queue", b"");
        UnackedPop {
            tag,
            revision,
            popped_ms,
            expires_ms: 0,
            db: 0,
            origin,
            is_requeued,
            key,
            packed,
        }
    }

    #[test]
    fn pops_adopted_together_are_ordered_by_time_and_not_by_tag() {
        let mut pops = [pop(1, 9, 300, false), pop(2, 9, 100, false), pop(3, 8, 400, false)];
        pops.sort_unstable_by_key(UnackedPop::order);
        assert_eq!(pops.map(|pop| pop.tag), [3, 2, 1]);
    }

    #[test]
    fn export_sends_requeued_pops_newest_first_and_others_oldest_first() {
        let pops = [(5, 2, false), (6, 3, true), (7, 1, false), (8, 4, true)];
        let pops = pops.map(|(tag, revision, is_requeued)| pop(tag, revision, 100, is_requeued));
        let tags = UnackedPop::in_export_order(pops.into_iter()).map(|pop| pop.tag);
        assert_eq!(Vec::from_iter(tags), [8, 6, 7, 5]);
    }
}
