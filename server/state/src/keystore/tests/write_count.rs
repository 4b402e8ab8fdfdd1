//! Tests of the count of client writes, which rival clusters use to decide which of them survives.

use model::transaction::Reply;

use super::fields::run;
use super::*;
use crate::command::HOUSEKEEPING_REPLY;

#[test]
fn a_transaction_counts_once_if_it_changes_a_key() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for (line, writes) in [
        ("set a 1; set b 2", 1),
        ("get a; setnx a 2; del c; publish news x", 1),
        ("del a", 2),
        ("expire b 100", 3),
        ("swapdb 0 1", 4),
        ("flushall", 5),
    ] {
        run(&mut keystore, line);
        assert_eq!(keystore.position().writes, writes, "{line}");
    }
}

#[test]
fn housekeeping_reply_decodes_as_a_status() {
    assert_eq!(Reply::decode(HOUSEKEEPING_REPLY), Some(Reply::Status("HOUSEKEEPING".into())));
}
