//! Tests for the state that `store migrate` keeps in the cluster.

use super::*;
use crate::commands::HOLD_LEASE;

#[test]
fn hold_is_taken_over_only_after_lease_expires_and_old_holder_fails() {
    const BUSY: &str = "BUSY another `store migrate` has taken database 3";
    let mut store = Store::new();
    store.play("move.hold take 1 2 3; move.hold take 7 4; flushall -> [OK, OK, OK]");
    for _ in 0..2 {
        store.now_ms += HOLD_LEASE.as_millis() as u64 - 1;
        store.play(&format!("move.hold take 7 3 -> {BUSY}"));
        store.play("move.hold renew 1 2 3 -> OK");
    }
    store.now_ms += HOLD_LEASE.as_millis() as u64;
    for verb in ["take", "end"] {
        store.play(&format!("move.hold {verb} 7 3 -> OK"));
        store.play(&format!("move.hold renew 1 2 3 -> {BUSY}\nmove.hold end 1 2 3 -> {BUSY}"));
    }
}

#[test]
fn stamp_reveals_writes_of_other_clients() {
    let mut store = Store::new();
    store.play("set a 1; move.stamp -> [OK, [0, 0]]");
    store.play("set b 1; move.stamp -> [OK, [2, 2]]");
    store.play("set c 1 -> OK");
    store.play("move.status -> [4]");
    store.play("move.stamp -> [4, 5]");
}

#[test]
fn flush_is_recorded_until_the_next_note() {
    let mut store = Store::new();
    store.play("move.note 0 a; move.note 3 b; flushdb -> [OK, OK, OK]");
    store.play("move.status -> [0, 0]");
    store.play("flushall; move.note 0 c -> [OK, OK]");
    store.play("move.status -> [0, 3]");
}
