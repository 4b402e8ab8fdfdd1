pub(crate) mod calls;
mod large;
mod limits;
mod outages;
mod parts;
mod pipelines;
mod resp;
mod settings;
mod slow;
mod tools;
mod workers;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use model::item::{ItemView, Marks};
use model::operation::{Operation, Outcome};
use model::request::{Request, RequestKind};
use model::response::{Hit, ItemWithUsage, Response};
use protocol::memcached::VERSION_REPLY;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;

/// A timeout that guards against hangs. It is below [`MAX_PAUSE`], after which a waiting connection
/// ends anyway.
const PATIENCE: Duration = Duration::from_secs(30);

/// An in-memory service that answers batches either immediately or when the test tells it to.
#[derive(Default)]
pub(crate) struct Memory {
    values: Mutex<HashMap<Bytes, Bytes>>,
    /// If set, batches are queued here instead of being answered.
    held: Option<Mutex<VecDeque<Box<Batch>>>>,
    arrived: Notify,
}

fn send_item(key: &[u8], value: &Bytes, to: &mut Responder<'_>) {
    let item = ItemView {
        key,
        flags: 0,
        cas: 0,
        deadline_ms: 0,
        marks: Marks::default(),
        value,
        ..ItemView::default()
    };
    let found = &ItemWithUsage { item, was_read: false, idle_s: 0, ttl_s: None };
    to.send(Response::Item(Hit { found, share: &|| value.clone() }));
}

impl Memory {
    fn holding() -> Self {
        Memory { held: Some(Mutex::default()), ..Memory::default() }
    }

    fn answer(&self, mut batch: Box<Batch>) {
        for position in 0..batch.requests.len() {
            let mut to = batch.responder(position);
            match to.request {
                local if local.kind() == RequestKind::Local => to.send(Response::Done),
                Request::Get { keys, .. } => {
                    let values = self.values.lock().expect("no panic");
                    for key in keys.iter() {
                        match values.get(key) {
                            Some(value) => send_item(key, value, &mut to),
                            None => to.send(Response::Miss),
                        }
                    }
                    to.send(Response::End);
                }
                Request::Write { operation, .. } => {
                    if let Operation::Store(store) = operation {
                        let key = store.key.clone();
                        let value = store.value.clone();
                        self.values.lock().expect("no panic").insert(key, value);
                    }
                    to.send(Response::Written { outcome: Outcome::Stored, cas: None, item: None });
                }
                other => panic!("not in these tests: {other:?}"),
            }
        }
        batch.finish();
    }

    /// Waits for the next held batch and takes it.
    async fn take(&self) -> Box<Batch> {
        let held = self.held.as_ref().expect("a holding service");
        loop {
            if let Some(batch) = held.lock().expect("no panic").pop_front() {
                return batch;
            }
            self.arrived.notified().await;
        }
    }
}

impl Service for Memory {
    fn call(&self, batch: Box<Batch>) {
        match &self.held {
            Some(held) => {
                held.lock().expect("no panic").push_back(batch);
                self.arrived.notify_one();
            }
            None => self.answer(batch),
        }
    }
}

pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    service: Arc<Memory>,
    pub(crate) counters: Arc<Counters>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

async fn start(service: Memory, max_connections: usize) -> Running {
    start_with(service, PortConfig { max_connections, ..PortConfig::default() }).await
}

/// Starts a port on the virtual time of [`test_clock`].
pub(crate) async fn start_with(service: Memory, config: PortConfig) -> Running {
    test_clock::start();
    listen("127.0.0.1:0", service, config).await
}

/// Starts a port without switching to the virtual clock.
async fn listen(address: &str, service: Memory, config: PortConfig) -> Running {
    let listener = TcpListener::bind(address).await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let counters = config.counters.clone();
    let service = Arc::new(service);
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(Listener::serve(listener, config, service.clone(), shutdown.clone()));
    Running { address, service, counters, shutdown, task }
}

impl Running {
    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("a connection")
    }

    /// Lets other tasks run until `condition` holds.
    pub(crate) async fn until(&self, condition: impl Fn(&Counters) -> bool) {
        let wait = async {
            while !condition(&self.counters) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(PATIENCE, wait).await.expect("in time");
    }
}

pub(crate) async fn exchange<S>(client: &mut S, text: &str, reply: &str)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    client.write_all(text.as_bytes()).await.expect("sent");
    expect(client, reply).await;
}

async fn expect(client: &mut (impl AsyncRead + Unpin), reply: &str) {
    let mut bytes = vec![0; reply.len()];
    let read = tokio::time::timeout(PATIENCE, client.read_exact(&mut bytes)).await;
    read.expect("in time").expect("as many bytes");
    assert_eq!(String::from_utf8_lossy(&bytes), reply);
}

/// Asserts that the other side closes the connection without sending more.
pub(crate) async fn expect_end(client: &mut (impl AsyncRead + Unpin)) {
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(PATIENCE, client.read_to_end(&mut bytes)).await;
    // If the other side left input unread, the connection ends with a reset.
    let _ = read.expect("in time");
    assert_eq!(String::from_utf8_lossy(&bytes), "");
}

#[tokio::test]
async fn requests_are_answered_by_a_synchronous_service() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    for round in 0..50 {
        let set = format!("set k{round} 0 0 5\r\nvalue\r\nget k{round} none\r\n");
        let reply = format!("STORED\r\nVALUE k{round} 0 5\r\nvalue\r\nEND\r\n");
        exchange(&mut client, &set, &reply).await;
    }
    let version = format!("{VERSION_REPLY}\r\n");
    exchange(&mut client, "set a 0 0 1 noreply\r\nb\r\nversion\r\n", &version).await;
    exchange(
        &mut client,
        "verbosity 1\r\nfoo\r\nget a\r\n",
        "OK\r\nERROR\r\nVALUE a 0 1\r\nb\r\nEND\r\n",
    )
    .await;
    assert_eq!(running.counters.total_connections(), 1);
    drop(client);
    running.until(|counters| counters.current_connections() == 0).await;
}

#[tokio::test]
async fn requests_are_answered_by_an_asynchronous_service() {
    let running = start(Memory::holding(), 10).await;
    let service = running.service.clone();
    let driver = tokio::spawn(async move {
        loop {
            let batch = service.take().await;
            service.answer(batch);
        }
    });
    let mut clients = Vec::new();
    for number in 0..5 {
        let mut client = running.connect().await;
        clients.push(tokio::spawn(async move {
            for round in 0..100 {
                let set = format!("set k{number} 0 0 3\r\n{round:03}\r\n");
                exchange(&mut client, &set, "STORED\r\n").await;
                let reply = format!("VALUE k{number} 0 3\r\n{round:03}\r\nEND\r\n");
                exchange(&mut client, &format!("get k{number}\r\n"), &reply).await;
            }
        }));
    }
    for client in clients {
        client.await.expect("no panic");
    }
    driver.abort();
}

#[tokio::test]
async fn a_deep_pipeline_comes_in_batches_and_in_order() {
    for service in [Memory::default(), Memory::holding()] {
        let is_holding = service.held.is_some();
        let running = start(service, 10).await;
        let mut client = running.connect().await;
        let count = 5 * model::limits::MAX_BATCH_REQUESTS + 7;
        let mut text = String::new();
        let mut reply = String::new();
        for number in 0..count {
            text += &format!("set k 0 0 6\r\n{number:06}\r\nget k\r\n");
            reply += &format!("STORED\r\nVALUE k 0 6\r\n{number:06}\r\nEND\r\n");
        }
        let service = running.service.clone();
        let driver = tokio::spawn(async move {
            if !is_holding {
                return;
            }
            loop {
                let batch = service.take().await;
                assert!(batch.requests.len() <= model::limits::MAX_BATCH_REQUESTS);
                tokio::task::yield_now().await;
                service.answer(batch);
            }
        });
        exchange(&mut client, &text, &reply).await;
        let answered = running.counters.request_times().durations().count();
        assert_eq!(answered, 2 * count as u64);
        driver.abort();
    }
}

#[tokio::test]
async fn batches_split_where_write_ids_are_not_consecutive() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    let set = |token: &str| format!("set k 0 0 1 {token}\r\nv\r\n");
    // Each row is one batch, with its expected session, first sequence number and `done_below`.
    let runs = [
        ((0, 0, 0), vec![set(""), "version\r\n".to_owned(), set("")]),
        ((5, 1, 3), vec![set("@5.1.1"), set("@5.2.1"), set("@5.3.3")]),
        ((5, 5, 3), vec![set("@5.5.3"), "set k 0 0 1 @5.6.3\r\nvXX".to_owned()]),
        ((0, 0, 0), vec!["version\r\n".to_owned()]),
        ((5, 7, 3), vec![set("@5.7.3")]),
        ((6, 8, 3), vec![set("@6.8.3")]),
        ((6, 9, 3), vec![set("@6.9.3!"), set("@6.10.3!")]),
        ((6, 11, 11), vec![set("@6.11.11")]),
        ((0, 0, 0), vec![set("@6.12"), "quit\r\n".to_owned()]),
    ];
    let text: String = runs.iter().flat_map(|(_, lines)| lines).map(String::as_str).collect();
    client.write_all(text.as_bytes()).await.expect("sent");
    let mut bytes = 0;
    for (ids, lines) in &runs {
        let batch = running.service.take().await;
        let found = (batch.ids.session, batch.ids.first_sequence, batch.ids.done_below);
        assert_eq!((found, batch.requests.len()), (*ids, lines.len()), "{lines:?}");
        assert_eq!(batch.ids.is_retry, lines[0].contains('!'));
        bytes += batch.bytes;
        running.service.answer(batch);
    }
    assert_eq!(bytes, text.len());
    let version = format!("{VERSION_REPLY}\r\n");
    let bad = ["STORED\r\nCLIENT_ERROR bad data chunk\r\n", &version].concat();
    let replies = ["STORED\r\n", &version, &"STORED\r\n".repeat(4), &bad];
    expect(&mut client, &replies.concat()).await;
    expect(&mut client, &"STORED\r\n".repeat(5)).await;
    expect(&mut client, "CLIENT_ERROR bad write id\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn nothing_is_read_while_a_batch_is_out() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"get a\r\n").await.expect("sent");
    let first = running.service.take().await;
    client.write_all(b"get b\r\n").await.expect("sent");
    // Serving another connection twice gives the first one enough time to read, if it were going
    // to.
    let mut other = running.connect().await;
    for _ in 0..2 {
        other.write_all(b"get c\r\n").await.expect("sent");
        let batch = running.service.take().await;
        running.service.answer(batch);
        expect(&mut other, "END\r\n").await;
    }
    assert_eq!(running.counters.bytes_read(), 3 * 7);
    running.service.answer(first);
    let second = running.service.take().await;
    assert!(matches!(&second.requests[..], [Request::Get { keys, .. }] if keys.iter().eq([b"b"])));
    running.service.answer(second);
    expect(&mut client, "END\r\nEND\r\n").await;
}

#[tokio::test]
async fn a_client_that_half_closes_gets_its_replies() {
    for partial in ["", "get unfinis"] {
        let running = start(Memory::holding(), 10).await;
        let mut client = running.connect().await;
        client.write_all(format!("get a\r\nget b\r\n{partial}").as_bytes()).await.expect("sent");
        client.shutdown().await.expect("half closed");
        let batch = running.service.take().await;
        running.service.answer(batch);
        expect(&mut client, "END\r\nEND\r\n").await;
        expect_end(&mut client).await;
        running.until(|counters| counters.current_connections() == 0).await;
    }
}

#[tokio::test]
async fn quit_closes_after_the_replies() {
    for service in [Memory::default(), Memory::holding()] {
        let running = start(service, 10).await;
        let mut client = running.connect().await;
        client.write_all(b"get a\r\nquit\r\nget b\r\n").await.expect("sent");
        if running.service.held.is_some() {
            let batch = running.service.take().await;
            assert_eq!(batch.requests.len(), 2);
            running.service.answer(batch);
        }
        expect(&mut client, "END\r\n").await;
        expect_end(&mut client).await;
    }
}

#[tokio::test]
async fn an_endless_line_is_answered_and_closed() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    let line = vec![b'x'; 10_000_000];
    let mut sent = b"get a\r\n".to_vec();
    sent.extend_from_slice(&line);
    client.write_all(&sent).await.expect("all of it is taken, and thrown away");
    expect(&mut client, "END\r\nCLIENT_ERROR line too long\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn the_binary_protocol_is_answered_in_frames() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    let noop = |magic| {
        let mut frame = [0; 24];
        (frame[0], frame[1], frame[15]) = (magic, 0x0a, 9);
        frame
    };
    for _ in 0..3 {
        client.write_all(&[noop(0x80), noop(0x80)].concat()).await.expect("sent");
        let mut replies = [0; 48];
        client.read_exact(&mut replies).await.expect("as many bytes");
        assert_eq!(replies[..], [noop(0x81), noop(0x81)].concat());
    }
    client.write_all(b"version\r\n").await.expect("sent");
    expect_end(&mut client).await;
}

#[tokio::test]
async fn dump_is_requested_one_page_per_batch() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"version\r\nlru_crawler mgdump all\r\nversion\r\n").await.expect("sent");
    // A page relayed from another server arrives as one shared piece.
    let keys = "mg a\r\n".repeat(2000);
    for (after, answer) in [
        (None, "1\r\n"),
        (Some(&b""[..]), &*format!("{keys}EN CYQ==\r\n")),
        (Some(b"a"), "mg b\r\nEN\r\n"),
        (None, "2\r\n"),
    ] {
        let mut batch = running.service.take().await;
        let [request] = &batch.requests[..] else { panic!("{batch:?}") };
        let list = if let Request::List(list) = request { Some(&list.after[..]) } else { None };
        assert_eq!(list, after);
        batch.out.append(Bytes::copy_from_slice(answer.as_bytes()));
        batch.finish();
    }
    expect(&mut client, &format!("1\r\n{keys}mg b\r\nEN\r\n2\r\n")).await;
}

#[tokio::test]
async fn a_batch_that_is_dropped_closes_its_connection() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"get a\r\n").await.expect("sent");
    let batch = running.service.take().await;
    client.write_all(b"get unread\r\n").await.expect("sent");
    drop(batch);
    let end = tokio::time::timeout(PATIENCE, client.read(&mut [0])).await;
    assert_eq!(end.expect("in time").expect("no reset"), 0);
}

#[tokio::test]
async fn answer_within_sets_the_batch_time_limit() {
    let limit = Duration::from_millis(300);
    let config = PortConfig { answer_within: limit, ..PortConfig::default() };
    let running = start_with(Memory::holding(), config).await;
    let mut client = running.connect().await;
    client.write_all(b"get none\r\n").await.expect("sent");
    let batch = running.service.take().await;
    assert_eq!(batch.time_left(), limit.saturating_sub(batch.waited));
    assert_eq!(batch.min_time_limit(), limit);
    running.service.answer(batch);
    expect(&mut client, "END\r\n").await;
}

#[tokio::test]
async fn large_values_pass_and_larger_ones_are_refused() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    for length in [1, 4000, 5000, 70_000, model::limits::DEFAULT_MAX_VALUE_BYTES] {
        let value = "v".repeat(length);
        let set = format!("set k 0 0 {length}\r\n{value}\r\n");
        exchange(&mut client, &set, "STORED\r\n").await;
        let reply = format!("VALUE k 0 {length}\r\n{value}\r\nEND\r\n");
        exchange(&mut client, "get k\r\n", &reply).await;
    }
    let length = model::limits::DEFAULT_MAX_VALUE_BYTES + 1;
    let set = format!("set k 0 0 {length}\r\n{}\r\nget none\r\n", "v".repeat(length));
    let reply = "SERVER_ERROR object too large for cache\r\nEND\r\n";
    exchange(&mut client, &set, reply).await;
}

#[tokio::test]
async fn shutdown_waits_for_batches_that_are_out() {
    test_clock::start();
    // No other test listens on this address, so nothing reopens the port after it closes.
    let running = listen("127.0.0.2:0", Memory::holding(), PortConfig::default()).await;
    let mut idle = running.connect().await;
    let mut busy = running.connect().await;
    busy.write_all(b"get a\r\n").await.expect("sent");
    let batch = running.service.take().await;
    running.shutdown.cancel();
    expect_end(&mut idle).await;
    while TcpStream::connect(running.address).await.is_ok() {
        tokio::task::yield_now().await;
    }
    running.service.answer(batch);
    expect(&mut busy, "END\r\n").await;
    expect_end(&mut busy).await;
    running.task.await.expect("no panic");
    assert_eq!(running.counters.current_connections(), 0);
}

#[tokio::test]
async fn shutdown_times_out_on_an_unanswered_batch() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"get a\r\n").await.expect("sent");
    let batch = running.service.take().await;
    running.shutdown.cancel();
    running.task.await.expect("no panic");
    drop(batch);
    expect_end(&mut client).await;
}

#[test]
fn the_version_has_a_major_number_that_clients_accept() {
    assert!(VERSION_REPLY.starts_with("VERSION 1."));
    assert_eq!(VERSION_REPLY.matches('.').count(), 2);
}
