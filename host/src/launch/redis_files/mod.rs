//! What a host does with Redis's files. docs/reference/redis-files.md has the rules.
//!
//! | module | contents |
//! | --- | --- |
//! | `start` | whether a start loads them, and what it says otherwise |
//! | `load` | reads them, and makes a server of their data |
//! | `replacement` | puts that server in the place of an earlier one |
//! | `stop` | writes them anew |

mod load;
mod replacement;
mod start;
mod stop;

use anyhow::Context as _;
use cluster::ids::ClusterId;
pub(super) use load::{Load, in_memory};
pub use load::{read, restore};
pub(super) use replacement::finish;
pub(super) use start::{examine, with_advice};
pub use stop::save_final;
use storage::identity::Folder;
use storage::replay::ReplayedState;

use crate::data_dir::Node;

/// A server's cluster, and the state after the last entry in its log. The marks of commits lag behind
/// after a kill.
fn state_of(server: &Node) -> anyhow::Result<(ClusterId, ReplayedState)> {
    let known = Folder::look(&server.dir)?.and_then(|it| Some((it.cluster?, it.log)));
    let (cluster, log_end) =
        known.with_context(|| format!("{} belongs to no cluster", server.name))?;
    let log_file = server.dir.join("log-file");
    let (_, last) = storage::log_file::look(&log_file)?.0.range();
    // Only the identity tells a log that has lost everything from a new one.
    if last == 0
        && let Some(damage) = storage::log_file::verify(&log_file, log_end)?.0.damage.first()
    {
        anyhow::bail!("{} is damaged: {}", damage.file.display(), damage.what);
    }
    Ok((cluster, ReplayedState::of_files(&server.dir.join("keystore-file"), &log_file, last)?))
}
