//! Tests for the hold marks of `store migrate --follow`.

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
