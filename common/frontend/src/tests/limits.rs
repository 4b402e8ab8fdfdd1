//! Tests of the connection limit and of unauthenticated clients.

use base::auth::cluster_key::ClusterKey;
use tempfile::TempDir;

use super::*;

const LOGIN: &str = "set any 0 0 12\r\nalice secret\r\n";

/// Starts a port that requires a login. Also returns the directory that holds its users file.
pub(super) async fn start_with_users(max_connections: usize) -> (Running, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let users = dir.path().join("users");
    std::fs::write(&users, "alice:secret\n").expect("a file");
    let files = AccessFiles { users: Some(users), tls: None };
    let access = Access::load(files, &ClusterKey::from_bytes([1; 32])).expect("users");
    let access = Arc::new(access);
    let config = PortConfig { max_connections, access, ..PortConfig::default() };
    (start_with(Memory::default(), config).await, dir)
}

#[tokio::test]
async fn unauthenticated_clients_are_evicted_at_the_connection_limit() {
    let (running, _dir) = start_with_users(2).await;
    let mut strangers = [running.connect().await, running.connect().await];
    let mut clients = Vec::new();
    for stranger in &mut strangers {
        let mut client = running.connect().await;
        exchange(&mut client, LOGIN, "STORED\r\n").await;
        expect_end(stranger).await;
        clients.push(client);
    }
    let mut late = running.connect().await;
    expect(&mut late, "ERROR Too many open connections\r\n").await;
    for client in &mut clients {
        exchange(client, "get a\r\n", "END\r\n").await;
    }
}

/// The clock is paused, so time advances instantly whenever all tasks are waiting.
#[tokio::test(start_paused = true)]
async fn client_that_never_logs_in_is_disconnected() {
    let (running, _dir) = start_with_users(2).await;
    let mut stranger = running.connect().await;
    let hour = Duration::from_secs(3600);
    let end = tokio::time::timeout(hour, stranger.read(&mut [0])).await.expect("it is closed");
    assert_eq!(end.expect("without an error"), 0);
}

#[tokio::test]
async fn connections_above_the_limit_get_an_error() {
    let running = start(Memory::default(), 2).await;
    let mut first = running.connect().await;
    let mut second = running.connect().await;
    exchange(&mut first, "get a\r\n", "END\r\n").await;
    exchange(&mut second, "get a\r\n", "END\r\n").await;
    let mut third = running.connect().await;
    expect(&mut third, "ERROR Too many open connections\r\n").await;
    expect_end(&mut third).await;
    assert_eq!(running.counters.rejected_connections(), 1);
    drop(second);
    running.until(|counters| counters.current_connections() == 1).await;
    let mut fourth = running.connect().await;
    exchange(&mut fourth, "get a\r\n", "END\r\n").await;
}

#[tokio::test]
async fn an_idle_client_is_closed_also_after_a_request() {
    let idle_timeout = Some(Duration::from_millis(100));
    let config = PortConfig { idle_timeout, ..PortConfig::default() };
    let running = start_with(Memory::holding(), config).await;
    let mut client = running.connect().await;
    client.write_all(b"get a\r\n").await.expect("sent");
    running.service.answer(running.service.take().await);
    expect(&mut client, "END\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn a_get_of_too_many_keys_ends_the_connection_without_an_answer() {
    let running = start(Memory::default(), 2).await;
    let mut client = running.connect().await;
    let keys = " k".repeat(model::limits::MAX_GET_LINE_BYTES);
    client.write_all(format!("get a\r\nget{keys}\r\n").as_bytes()).await.expect("it is taken");
    expect(&mut client, "END\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn a_long_get_has_a_batch_of_its_own() {
    let running = start(Memory::holding(), 2).await;
    let mut client = running.connect().await;
    let keys = " k".repeat(model::limits::MAX_LINE_BYTES);
    client.write_all(format!("get a\r\nget{keys}\r\nget a\r\n").as_bytes()).await.expect("sent");
    for _ in 0..3 {
        let batch = running.service.take().await;
        assert_eq!(batch.requests.len(), 1);
        running.service.answer(batch);
    }
    expect(&mut client, &"END\r\n".repeat(3)).await;
}

/// Connects more clients than the default listen backlog of 128.
#[tokio::test]
async fn backlog_holds_a_burst_of_connections() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let config = PortConfig::default();
    let service = Arc::new(Memory::default());
    let serving = Listener::serve(listener, config, service, CancellationToken::new());
    tokio::pin!(serving);
    // The port is now listening, but cannot accept while this thread is busy.
    let begun = std::future::poll_fn(|cx| std::task::Poll::Ready(serving.as_mut().poll(cx)));
    assert!(begun.await.is_pending());
    let connect = |_| std::net::TcpStream::connect_timeout(&address, PATIENCE).expect("room");
    assert_eq!((0..300).map(connect).collect::<Vec<_>>().len(), 300);
}

#[tokio::test]
async fn tcp_keepalive_is_enabled() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    exchange(&mut client, "get none\r\n", "END\r\n").await;
    let port = |address: SocketAddr| format!(":{:04X}", address.port());
    let server = port(running.address);
    let client = port(client.local_addr().expect("bound"));
    // The sixth field identifies the active timer, and 02 is the keepalive timer.
    let asks = |row: &str| {
        let fields: Vec<_> = row.split_whitespace().collect();
        fields[1].ends_with(&server) && fields[2].ends_with(&client) && fields[5].starts_with("02")
    };
    let connections = || std::fs::read_to_string("/proc/net/tcp").expect("Linux has it");
    running.until(|_| connections().lines().any(asks)).await;
}
