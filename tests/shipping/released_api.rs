//! Tests that programs written for the Rust API of each release still compile and work. The
//! programs are in `tests/released/`. They compiled against their release and must never change.

#[path = "../released/a4e95f79/program.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
mod a4e95f79;
#[path = "../released/b67f1a9/program.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
#[expect(deprecated, unused_mut, reason = "warnings do not break a program")]
mod b67f1a9;
#[path = "../released/b67f1a9/program_v0.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
#[expect(deprecated, reason = "warnings do not break a program")]
mod b67f1a9_v0;
#[path = "../released/1da5ec53/program.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
mod release_1da5ec53;
#[path = "../released/235719dd/program.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
mod release_235719dd;
#[path = "../released/72932c11/program.rs"]
#[allow(clippy::all, clippy::redundant_clone, reason = "the program never changes")]
mod release_72932c11;
#[path = "../released/c563f25f/program.rs"]
mod release_c563f25f;

use std::net::SocketAddr;

use support::cluster::TestCluster;
use support::ports::free_port;

fn finish<T>(program: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(program)
}

#[test]
fn clients_for_each_release_use_a_cluster() {
    let cluster = TestCluster::start(1);
    let lb = cluster.lb_client();
    let nobody = SocketAddr::from(([127, 0, 0, 1], free_port()));
    finish(b67f1a9::use_cluster(lb, nobody)).unwrap();
    b67f1a9::measure();
    let servers = finish(b67f1a9_v0::use_cluster(lb)).unwrap();
    b67f1a9_v0::measure(lb, servers).unwrap();
    finish(a4e95f79::use_cluster(lb)).unwrap();
    finish(release_1da5ec53::use_cluster(lb)).unwrap();
    finish(release_235719dd::use_cluster(lb)).unwrap();
    finish(release_72932c11::use_cluster(lb)).unwrap();
    release_c563f25f::find_the_local_load_balancer();
}

#[test]
fn programs_for_each_release_embed_replicas() {
    let dir = tempfile::tempdir().unwrap();
    finish(b67f1a9::embed_in_memory()).unwrap();
    finish(b67f1a9::depose_a_leader()).unwrap();
    finish(b67f1a9::embed_in_folders(&dir.path().join("b67f1a9"))).unwrap();
    finish(a4e95f79::embed(&dir.path().join("a4e95f79"))).unwrap();
}

/// A program may name the types of fields and errors, too.
#[test]
#[expect(deprecated, reason = "warnings do not break a program")]
fn types_in_released_signatures_keep_their_paths() {
    let dir = tempfile::tempdir().unwrap();
    let key: Result<common::udp::ClusterKey, common::udp::KeyError> =
        embed::ClusterKey::load(&dir.path().join("missing"));
    assert!(key.is_err());
    let _ = |report: common::control::Report| -> (common::vitals::Vitals, common::settings::SettingsReport) {
        (report.vitals, report.settings)
    };
    let _: fn(common::folder::FolderLockError) -> _ = server::embed::StartError::Folder;
    let _: fn(server::log_file::LogError) -> _ = server::embed::StartError::Log;
}
