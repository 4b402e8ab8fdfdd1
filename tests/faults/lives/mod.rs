//! One host beside Valkey. A seed draws a redis.conf and an operator's steps, and both sides play them.
//!
//! - A Valkey on our side's files finds data at least as fresh as on its own, or refuses to start.
//! - The store serves those data. Or it serves its own, and says so.
//! - It gives up its own data only after a clean stop or by a command, and says how to get them back.
//! - A file that is put in place after a clean stop is served.
//! - After a loss in its directory, it serves all its data or refuses to start.
//! - Logins and settings are Valkey's, or the store says that clients have overridden them.
//! - The command that a message names does what the message says.
//! - The files of another Redis in the same folder do not change.
//!
//! | module | contents |
//! | --- | --- |
//! | `life` | the steps, and the comparison at each start |
//! | `side` | a volume with its server |
//! | `inputs` | single cases that no seed draws |
//! | `losses` | the loss of each part of the data directory |
//! | `restores` | backups that are copied in, and the way back from a wrong one |
//! | `stops` | stops after a full disk and other trouble |
//!
//! `STORE_LIVES_SEED` and `STORE_LIVES_RUNS` choose the seeds.

mod inputs;
mod life;
mod losses;
mod restores;
mod side;
mod stops;

use support::stock::VALKEY;

use crate::options::{failing_seeds, variable};

#[test]
fn a_host_is_operated_as_valkey_is() {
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
