//! Tests of how a port applies the cluster's settings.

use std::num::NonZeroU32;

use model::response::Refusal;
use model::settings::{Change, PasswordHash, Source, StoredUser};

use super::*;

const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated\r\n";

fn with_alice() -> Arc<ClusterSettings> {
    // All tests share the password hashing queue, so a full-cost hash would delay the others.
    let iterations = NonZeroU32::new(4096).unwrap();
    let password = PasswordHash::with_iterations(b"secret", b"salt", iterations);
    let user = StoredUser { name: "alice".into(), prefix: Vec::new(), writes: true, password };
    let mut settings = ClusterSettings::default();
    settings.apply(1, Change::of(Source::Options, "user.alice", Some(user.to_string())));
    Arc::new(settings)
}

/// Returns a client whose write is waiting because the port does not know the settings yet.
async fn waiting(running: &Running, access: &Access) -> TcpStream {
    access.set_settings(&Arc::default(), false);
    let mut client = running.connect().await;
    exchange(&mut client, "version\r\n", "VERSION 1.6.45\r\n").await;
    client.write_all(b"set a 0 0 1\r\n1\r\n").await.unwrap();
    client
}

#[tokio::test]
async fn waiting_request_runs_once_settings_admit_the_client() {
    let (running, access) = start(AccessFiles::default()).await;
    let mut client = waiting(&running, &access).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    access.set_settings(&Arc::default(), true);
    exchange(&mut client, "", "STORED\r\n").await;
}

#[tokio::test]
async fn waiting_request_is_dropped_if_settings_require_login() {
    let (running, access) = start(AccessFiles::default()).await;
    let mut client = waiting(&running, &access).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    access.set_settings(&with_alice(), true);
    assert!(!matches!(client.read(&mut [0]).await, Ok(1..)), "it got an answer");
    let mut client = running.connect().await;
    exchange(&mut client, "get a\r\n", UNAUTHENTICATED).await;
    // The first login computes the hash, and the second uses the cached result.
    let login = "set x 0 0 12\r\nalice secret\r\nget a\r\n";
    exchange(&mut client, login, "STORED\r\nEND\r\n").await;
    exchange(&mut running.connect().await, login, "STORED\r\nEND\r\n").await;
}

#[tokio::test]
async fn request_times_out_without_settings() {
    let access = Arc::<Access>::default();
    let answer_within = Duration::from_millis(100);
    let config = PortConfig { access: Arc::clone(&access), answer_within, ..Default::default() };
    let running = start_with(Memory::default(), config).await;
    let refusal = format!("{}\r\n", protocol::memcached::line_of(Refusal::NoLeader));
    let mut client = waiting(&running, &access).await;
    exchange(&mut client, "", &refusal).await;
    // A `gat` with this many keys is split in two. It gets a single error, and the connection stays
    // usable.
    let gat = format!("gat 0{}\r\nmn\r\n", " key".repeat(20));
    exchange(&mut client, &gat, &format!("{refusal}MN\r\n")).await;
}

/// Clients reconnect after a closed connection, but give up after `WRONGPASS`.
#[tokio::test]
async fn auth_closes_connection_instead_of_wrongpass_while_settings_are_unknown() {
    let access = Arc::<Access>::default();
    let answer_within = Duration::from_millis(100);
    let config = PortConfig { access: Arc::clone(&access), answer_within, ..Default::default() };
    let running = start_with(Memory::default(), PortConfig { max_pause: None, ..config }).await;
    access.set_settings(&Arc::default(), false);
    let mut client = running.connect().await;
    exchange(&mut client, "GET a\r\n", "-TRYAGAIN no leader, not executed\r\n").await;
    exchange(&mut client, "AUTH alice secret\r\n", "").await;
    expect_end(&mut client).await;
    for (settings, reply) in [(Arc::default(), "-WRONGPASS"), (with_alice(), "+OK\r\n")] {
        access.set_settings(&settings, true);
        exchange(&mut running.connect().await, "AUTH alice secret\r\n", reply).await;
    }
}

#[test]
fn users_copy_depends_only_on_users_and_cluster_id() {
    let copy = |text: &str, cluster| {
        let users = UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap().0;
        let cluster = cluster::ids::ClusterId(cluster);
        UsersFileHasher::default().hashed_copy(
            &users,
            (cluster, &ClusterSettings::default()),
            || true,
        )
    };
    assert_eq!(copy("a:1\nb:2\n", 1), copy("# others\r\nb:2\r\na:1", 1));
    let first = copy("a:1", 1);
    assert_ne!(first, copy("a:2", 1));
    assert_ne!(first, copy("a:1", 2));
}
