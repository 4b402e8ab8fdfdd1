//! Generates the log entries that were introduced in format 3.

use model::item::{Db, ItemType, SCRIPTS_DB};
use model::operation::{OpenSession, Operation, pack_any_key};
use model::transaction::{Edit, Effect, Effects, OwnedFlushes, Put, Reply};
use raft::Body;
use state::command::{Action, Payload, RequestId};

use super::{IN_2080_S, command, entry, named};

const SECOND: u64 = 137;
pub(super) const SESSION: u64 = 0x5e55;

/// `return 1`, under its SHA-1.
const SCRIPT: (&[u8], &[u8]) = (b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db", b"return 1");

fn string(token: u32, middle: &[u8]) -> Put<'_> {
    let item_type = ItemType::String;
    Put {
        deadline_ms: 0,
        item_type,
        flags: 0,
        token,
        front: 0,
        back: 0,
        middle,
        further: model::transaction::Hunks::NONE,
    }
}

fn effects(
    sequence: u64,
    guard: Option<u64>,
    flushes: &[Db],
    edits: &[(Db, &[u8], Edit<'_>)],
) -> Body<Payload> {
    let mut reply = Vec::new();
    let mut changes = Vec::new();
    Reply::Array(vec![Reply::count(sequence), Reply::bulk("kept"), Reply::Nil]).encode(&mut reply);
    edits.iter().for_each(|&(db, key, edit)| Effect { db, key, edit }.encode(&mut changes));
    let id = Some(RequestId { session: SESSION, sequence, done_below: 1 });
    let flushes: OwnedFlushes = flushes.iter().copied().collect();
    named(
        SECOND,
        id,
        Action::Effects(Effects {
            guard,
            flushes: flushes.view(),
            reply: &reply,
            changes: &changes,
        }),
    )
}

pub(super) fn entries() -> Vec<Body<Payload>> {
    let mut fields = Vec::new();
    let mut evicted = Vec::new();
    let long = [b'k'; 300];
    model::collections::Entry::new(b"name", b"Ada").pack(&mut fields);
    model::collections::Entry::new(b"\xff", b"").pack(&mut fields);
    pack_any_key(2, b"evicted", &mut evicted);
    let made = [
        (0, &b"user"[..], Edit::Put(Put { item_type: ItemType::Hash, ..string(1, &fields) })),
        (0, &long, Edit::Put(string(2, b"long key"))),
        (1, b"", Edit::Put(string(3, b"empty key"))),
        (1, b"greeting", Edit::Put(Put { flags: 7, ..string(4, b"hello world") })),
        (2, b"evicted", Edit::Put(string(5, b"x"))),
        (2, b"removed", Edit::Put(string(6, b"x"))),
        (15, b"flushed", Edit::Put(string(7, b"x"))),
        (SCRIPTS_DB, SCRIPT.0, Edit::Put(string(8, SCRIPT.1))),
    ];
    let changed = [
        (0, &b"user"[..], Edit::Deadline(IN_2080_S.unsigned_abs() * 1000 + 124)),
        (1, b"greeting", Edit::Put(Put { front: 5, back: 5, ..string(1, b", wide ") })),
        (2, b"removed", Edit::Remove),
    ];
    let never = [(0, &b"never"[..], Edit::Put(string(1, b"x")))];
    vec![
        command(SECOND, Operation::OpenSession(OpenSession { session: SESSION })),
        effects(1, None, &[], &made),
        effects(2, Some(0), &[15], &changed),
        // A repeat, and an entry whose leader has not expected that.
        effects(2, Some(0), &[], &never),
        effects(3, Some(0), &[], &never),
        entry(SECOND, Action::Evict { up_to: u64::MAX, keys: &evicted }),
    ]
}
