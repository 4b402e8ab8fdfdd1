//! Compares a single host with Valkey. A seed generates a `redis.conf` and a sequence of operator
//! steps (a *life*), which both sides run. The following must hold:
//!
//! - Valkey started on the store's files finds data at least as recent as in its own files, or
//!   refuses to start.
//! - The store serves that same data, or serves its own data and reports that.
//! - The store discards its own data only after a clean stop or on command, and explains how to get
//!   the data back.
//! - A file that is put in place after a clean stop is served.
//! - After losing part of its directory, the store serves all its data or refuses to start.
//! - Logins and settings match Valkey's, or the store reports that clients have overridden them.
//! - A command suggested by a message does what the message says.
//! - The files of another Redis in the same directory are not changed.
//!
//! | module | contents |
//! | --- | --- |
//! | `life` | the steps, and the comparison at each start |
//! | `side` | a volume with its server |
//! | `inputs` | fixed cases that no seed generates |
//! | `losses` | the loss of each part of the data directory |
//! | `restores` | backups that are copied in, and undoing a wrong restore |
//! | `stops` | stops after a full disk and other trouble |
//!
//! `STORE_LIVES_SEED` and `STORE_LIVES_RUNS` select the seeds.

mod inputs;
mod life;
mod losses;
mod restores;
mod side;
mod stops;

use support::stock::VALKEY;

use crate::options::{failing_seeds, variable};

#[test]
fn a_host_behaves_like_valkey_under_random_operator_steps() {
    if !support::has(&[VALKEY], "lives beside Valkey") {
        return;
    }
    let parallel = variable("STORE_LIVES_PARALLEL", 4);
    let _places = support::places::several(parallel);
    let first = variable("STORE_LIVES_SEED", 1);
    let seeds = first..first + variable("STORE_LIVES_RUNS", 8);
    let failed = failing_seeds(seeds, parallel, life::play);
    assert!(
        failed.is_empty(),
        "play {failed:?} again with STORE_LIVES_SEED and STORE_LIVES_RUNS=1"
    );
}
