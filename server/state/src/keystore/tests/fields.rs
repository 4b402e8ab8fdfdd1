//! Tests that the deadlines of hash fields survive checkpoints and restores.

use model::transaction::{
    Budget, Builder, Reply, ReplyEncoding, ReplyShape, ServerInfo, Transaction,
};

use super::restart::there_and_back;
use super::trees::NoScripts;
use super::*;

pub(super) const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// Runs and applies commands separated by `; `. Returns the reply of the last command.
pub(super) fn run(keystore: &mut Keystore, line: &str) -> Reply {
    let mut builder = Builder::default();
    line.split("; ").for_each(|it| builder.then(&it.split(' ').collect::<Vec<_>>()));
    let transaction =
        Transaction::new(builder.body(ReplyShape::Exec, 0), ReplyEncoding::Packed, 100);
    let clock_ms = keystore.clock_ms().max(NOW_MS);
    let now = Stamp { clock_ms, offset_ms: 0, version: model::version::NEWEST };
    let view = View { keystore, is_next_entry: false, now, facts: &ServerInfo::default };
    let done = transaction.unwrap().run(&view, &mut NoScripts, Budget::TURN);
    let effects = Action::Effects(done.effects(None, Reply::ENCODED_OK));
    keystore.apply(keystore.applied() + 1, &Command::new(now, None, effects));
    let Reply::Array(mut replies) = done.reply else { panic!("{:?}", done.reply) };
    replies.pop().unwrap()
}

#[test]
fn field_deadline_index_tracks_changes_and_survives_checkpoints() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for (line, first) in [
        ("hset a x 1 y 2 z 3; hpexpire a 50 fields 1 x", Some(51)),
        ("hpexpire a 20 fields 1 y", Some(21)),
        ("copy a b; hpersist a fields 1 y", Some(21)),
        ("set b string", Some(51)),
        ("move a 3", Some(51)),
        ("select 3; del a", None),
    ] {
        run(&mut keystore, line);
        let first_ms = first.map(|ms| NOW_MS + ms);
        assert_eq!(keystore.first_field_deadline_ms(), first_ms, "{line}");
        assert_eq!(there_and_back(&keystore.freeze()).first_field_deadline_ms(), first_ms);
    }
}

#[test]
fn a_restore_postpones_fields_like_items() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    run(&mut keystore, "hset some x 1 y 2; hpexpire some 50 fields 1 x");
    run(&mut keystore, "hset all x 1; hpexpire all 60 fields 1 x; pexpire all 70");
    keystore.postpone_deadlines(HOUR_MS);
    let mut keystore = there_and_back(&keystore.freeze());
    keystore.advance_clock(NOW_MS + HOUR_MS);
    let left = |ms| Reply::Array(vec![Reply::Integer(ms)]);
    assert_eq!(run(&mut keystore, "hpttl some fields 1 x"), left(50));
    assert_eq!(run(&mut keystore, "hpexpire some 9 fields 1 y; hpttl some fields 1 y"), left(9));
    assert_eq!(run(&mut keystore, "pttl all"), Reply::Integer(70));
    assert_eq!(keystore.expires_at_ms(0, b"all"), Some(NOW_MS + HOUR_MS + 61));
    assert_eq!(keystore.hashes_to_prune(NOW_MS + HOUR_MS + 10, 9), [(0, "some".into())]);
}
