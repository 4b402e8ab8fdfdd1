//! Converts the item [records](crate::shards::records) that the source of a slot move sends into
//! *effects*, the changes that the target shard logs.
//!
//! A tree (a large collection or a chunked string) that arrives in several pieces is assembled
//! under the internal key [`STAGED`], and moves to its real key with the last piece. A client
//! database therefore never holds a partial tree.
//!
//! Each piece has *splices*, which replace ranges of the tree's entries. They apply to a *base*: an
//! empty tree, the version of the tree that the source sent earlier, or the result of the previous
//! piece.

use bytes::Bytes;
use collections::Splices;

use crate::commands::draft::{Base, Draft, Edit, Effect, Hunks, Put, Reply, Spliced};
use crate::commands::errors::SYNTAX_ERROR;
use crate::item::{CACHED_SCRIPT, CHANNELS_DB, Db, ItemType, SCRIPTS_DB};
use crate::shards::Slots;
use crate::shards::records::{Content, Head, Piece, Record};

/// The key in [`CHANNELS_DB`] under which a tree is assembled until its last piece arrives.
/// Despite its name, that internal database also holds the state of an import. Using it keeps the
/// partial tree apart from the clients' keys.
pub(super) static STAGED: Bytes = Bytes::from_static(b"import-tree");

/// The incomplete tree is stored as a list, because any sequence of entries is a valid list.
const STAGED_HEAD: Head = Head { item_type: ItemType::List, flags: 0, deadline_ms: 0 };

/// Stores the records in `data`. Returns the keys of the trees that the source must send again in
/// full, because this shard lacks the version that their splices apply to. That happens, for
/// example, if the item has expired here.
///
/// # Errors
/// Fails without any change if a record is invalid, or if a record other than a script has a key
/// outside `slots`.
pub(super) fn store(
    draft: &mut Draft<'_>,
    slots: &Slots,
    mut data: &[u8],
) -> Result<Vec<Vec<u8>>, Reply> {
    let is_expected = |it: &Record<'_>| {
        matches!(it.content, Content::Script(..)) || slots.contains_key(it.db, it.key)
    };
    let mut records = Vec::new();
    while !data.is_empty() {
        records.push(Record::take(&mut data).filter(is_expected).ok_or(SYNTAX_ERROR)?);
    }
    let mut outdated = Vec::new();
    for Record { db, key, content } in records {
        match content {
            Content::Removed => draft.push_effect(Effect { db, key, edit: Edit::Remove }),
            Content::Value(head, value) => put(draft, (db, key), head, value),
            Content::Script(head, text) => {
                // A loaded script replaces a copy that is only cached, and so could be evicted.
                let sha = Bytes::copy_from_slice(key);
                let own = draft.within(SCRIPTS_DB, |draft| draft.peek(&sha).map(|it| it.flags));
                if own.is_none_or(|flags| flags == CACHED_SCRIPT && head.flags != CACHED_SCRIPT) {
                    put(draft, (SCRIPTS_DB, key), head, text);
                }
            }
            Content::Tree(head, piece) if has_base(draft, (db, key), &piece) => {
                add_piece(draft, (db, key), head, &piece);
            }
            Content::Tree(_, piece) => {
                outdated.push(key.to_vec());
                // Drop any staged tree, so that `has_base` also rejects the remaining pieces.
                if !piece.is_last {
                    unstage(draft);
                }
            }
        }
    }
    Ok(outdated)
}

/// Stores `middle` as the item's entire value, with a new CAS token.
///
/// A `Put` is a diff against the old value. It retains the first `front` and the last `back` bytes,
/// places `middle` between them, and lists any additional changes in `further`. This one retains
/// nothing and has no additional changes.
fn put(draft: &mut Draft<'_>, (db, key): (Db, &[u8]), head: Head, middle: &[u8]) {
    let Head { item_type, flags, deadline_ms } = head;
    // `token_after(0)` allocates the next CAS token without skipping any.
    let (token, further) = (draft.token_after(0), Hunks::NONE);
    let put = Put { deadline_ms, item_type, flags, token, front: 0, back: 0, middle, further };
    draft.push_effect(Effect { db, key, edit: Edit::Put(put) });
}

/// Returns whether this shard has the tree to which the splices of `piece` apply.
fn has_base(draft: &mut Draft<'_>, (db, key): (Db, &[u8]), piece: &Piece<'_>) -> bool {
    if !piece.is_first {
        return draft.within(CHANNELS_DB, |draft| draft.contains(&STAGED));
    }
    // The totals include a checksum, so they identify the version of the tree.
    piece.base.is_none_or(|base| {
        let item = draft.within(db, |draft| draft.peek(&Bytes::copy_from_slice(key)));
        let tree = item.and_then(|item| item.tree);
        tree.is_some_and(|tree| tree.tree().totals() == base)
    })
}

/// Applies `piece` to its base. The result goes to the key `own` if this is the last piece, and to
/// [`STAGED`] otherwise.
fn add_piece(draft: &mut Draft<'_>, own: (Db, &[u8]), head: Head, piece: &Piece<'_>) {
    let staged = (CHANNELS_DB, &STAGED[..]);
    let origin = if piece.is_first { piece.base.map(|_| own) } else { Some(staged) };
    let (place, head) = if piece.is_last { (own, head) } else { (staged, STAGED_HEAD) };
    let base = match origin {
        None => Base::Empty,
        Some(origin) if origin == place => Base::Own,
        // The base is under another key. `Hold` captures that tree, and `Held(0)` refers to the
        // first `Hold` among this transaction's effects. It is the only one, because the source
        // sends each piece of a tree with several pieces separately, without other records.
        Some((db, key)) => {
            draft.push_effect(Effect { db, key, edit: Edit::Hold });
            Base::Held(0)
        }
    };
    if piece.is_last && !piece.is_first {
        unstage(draft);
    }
    splice(draft, place, head, (base, piece.splices), piece.tree_bytes);
}

fn splice(
    draft: &mut Draft<'_>,
    (db, key): (Db, &[u8]),
    Head { item_type, flags, deadline_ms }: Head,
    (base, splices): (Base, Splices<'_>),
    tree_bytes: usize,
) {
    let token = draft.token_after(0);
    // `Spliced::is_last` states that this transaction changes the key no further. That is true even
    // if more pieces of the tree follow, because each piece arrives in a transaction of its own.
    let spliced =
        Spliced { deadline_ms, item_type, flags, token, base, is_last: true, tree_bytes, splices };
    draft.push_effect(Effect { db, key, edit: Edit::Splice(spliced) });
}

fn unstage(draft: &mut Draft<'_>) {
    draft.push_effect(Effect { db: CHANNELS_DB, key: &STAGED, edit: Edit::Remove });
}
