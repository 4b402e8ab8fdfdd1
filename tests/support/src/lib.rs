//! Real processes on loopback, as children of a test, in a temporary folder. They end with the test.
//!
//! - **Ports** come from [`ports::free_port`], or stay bound from the start. No test uses a default
//!   port, where another cluster may run: `STORE_LB` is set to a load balancer that does not exist.
//! - **[`cluster::TestCluster`]** runs nodes in the foreground, and prints their logs if the test
//!   fails. [`background::Background`] is a folder for nodes that `up`, `addlb` and `addsrv` leave
//!   running.
//! - **Clusters** run side by side, as they mostly wait; `places.rs` says how many.
//! - **Settings** are the default ones, unless an option is the subject of a test. [`timeouts`] has
//!   the one exception.
//! - **Servers are compared** only when they are [`settled`]: call `wait_until_level` first.
//! - **Time.** Tests wait for conditions, and fail only if those never come. The simulator checks
//!   promises about time, and `benches/pauses` measures them. A time to live is compared with clock
//!   readings around the calls. What only a quick machine shows is in `tests/faults/punctual`.
//! - **Failures** are final. A hang is a failure, and so is a node that panics.
//! - **Programs beyond Rust** may be missing: ask [`has`] first, and add them to `.ci/install`.

#![expect(missing_docs, reason = "only tests use this crate, and many names say all")]

pub mod background;
pub mod bucket;
pub mod certificates;
pub mod cluster;
pub mod collections;
pub mod dice;
pub mod errors;
pub mod foreground;
pub mod http;
pub mod journal;
pub mod kubernetes;
pub mod leader_loss;
pub mod load;
pub mod manual;
pub mod members;
pub mod memcached;
mod missing;
pub mod namespace;
pub mod network;
pub mod places;
pub mod ports;
pub mod preload;
pub mod process;
pub mod proxy;
pub mod pulse;
pub mod regions;
pub mod releases;
pub mod resp;
mod running;
pub mod settled;
pub mod small_disk;
pub mod starved;
pub mod stock;
mod suite;
pub mod terminal;
pub mod terms;
pub mod timeouts;
pub mod trio;
mod waiting;
pub mod wired;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

pub use missing::{has, skipped};
pub use running::Running;
pub use suite::{root, scratch, tracked_files};
pub use waiting::eventually;

/// Tells the threads of a scope to end when it is dropped. Without it, a test that fails within the
/// scope would wait for them for ever.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Waits until a line in the log of the node in `folder` has all `texts`. Nodes write their log
/// beside their work, so an event may be seen before its line.
pub fn wait_for_log(folder: &Path, texts: &[&str]) {
    eventually("it is logged", cluster::PATIENCE, || look_in_log(folder, texts));
}

/// Whether a line in the log of the node in `folder` has all `texts` now. If not, returns the log.
pub fn look_in_log(folder: &Path, texts: &[&str]) -> Result<(), String> {
    let log = fs::read_to_string(folder.join("server.log")).map_err(|e| e.to_string())?;
    let said = |line: &str| texts.iter().all(|text| line.contains(text));
    if log.lines().any(said) { Ok(()) } else { Err(log) }
}

/// Copies a folder with everything in it.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let path = item.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        match path.is_dir() {
            true => copy_folder(&path, &to),
            false => drop(fs::copy(&path, &to).unwrap()),
        }
    }
}
