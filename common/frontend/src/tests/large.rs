//! Tests with many concurrent large requests and replies.

use model::limits::MAX_LARGE_IN_FLIGHT_BYTES;
use tokio::task::JoinSet;

use super::*;

const VALUE_BYTES: usize = 1 << 20;

/// Spawns `clients` clients that each store a large value.
async fn crowd(running: &Running, clients: usize) -> JoinSet<()> {
    let mut crowd = JoinSet::new();
    for _ in 0..clients {
        let mut client = running.connect().await;
        crowd.spawn(async move {
            let set = format!("set k 0 0 {VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
            exchange(&mut client, &set, "STORED\r\n").await;
        });
    }
    crowd
}

/// Waits for `count` batches to reach the service, and takes them.
async fn take(running: &Running, count: usize) -> Vec<Box<Batch>> {
    let mut batches = Vec::new();
    while batches.len() < count {
        batches.push(running.service.take().await);
    }
    batches
}

/// Answers `batches` and all later ones until every client of `crowd` has finished.
async fn answer(
    running: &Running,
    batches: impl IntoIterator<Item = Box<Batch>>,
    mut crowd: JoinSet<()>,
) {
    batches.into_iter().for_each(|batch| running.service.answer(batch));
    loop {
        tokio::select! {
            batch = running.service.take() => running.service.answer(batch),
            client = crowd.join_next() => match client {
                Some(client) => client.expect("it is answered"),
                None => return,
            },
        }
    }
}

#[tokio::test]
async fn large_requests_in_flight_are_limited() {
    const CLIENTS: usize = 40;
    let running = start(Memory::holding(), CLIENTS).await;
    let crowd = crowd(&running, CLIENTS).await;
    // Each request is slightly larger than its value, so one fewer fits.
    let batches = take(&running, MAX_LARGE_IN_FLIGHT_BYTES / VALUE_BYTES - 1).await;
    running.until(|counters| counters.bytes_read() > (CLIENTS * VALUE_BYTES) as u64).await;
    let held = running.service.held.as_ref().expect("a holding service");
    assert_eq!(held.lock().expect("no panic").len(), 0);
    answer(&running, batches, crowd).await;
}

#[tokio::test]
async fn idle_clients_release_their_permits() {
    const CLIENTS: usize = 2 * MAX_LARGE_IN_FLIGHT_BYTES / 100_000;
    let running = start(Memory::holding(), CLIENTS).await;
    let set = format!("set k 0 0 100000\r\n{}\r\n", "v".repeat(100_000));
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = running.connect().await;
        for _ in 0..2 {
            client.write_all(set.as_bytes()).await.expect("sent");
            let taken = tokio::time::timeout(PATIENCE, running.service.take()).await;
            running.service.answer(taken.expect("the service gets it"));
            expect(&mut client, "STORED\r\n").await;
        }
        clients.push(client);
    }
}

#[tokio::test]
async fn reading_large_requests_is_limited_by_buffer_budget() {
    const CLIENTS: usize = 12;
    let max_buffer_bytes = 4 * VALUE_BYTES as u64;
    let config = PortConfig { max_buffer_bytes, ..PortConfig::default() };
    let running = start_with(Memory::holding(), config).await;
    let crowd = crowd(&running, CLIENTS).await;
    let batches = take(&running, 3).await;
    // Small requests are still served meanwhile.
    let mut other = running.connect().await;
    for _ in 0..100 {
        other.write_all(b"get none\r\n").await.expect("sent");
        running.service.answer(running.service.take().await);
        expect(&mut other, "END\r\n").await;
    }
    let most = max_buffer_bytes + (CLIENTS * 2 * SMALL_BUFFER_BYTES) as u64;
    assert!(running.counters.bytes_read() < most, "{}", running.counters.bytes_read());
    answer(&running, batches, crowd).await;
}

#[tokio::test]
async fn writing_many_large_replies_yields_to_other_tasks() {
    const CLIENTS: usize = 50;
    let running = start(Memory::holding(), CLIENTS).await;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    running.service.values.lock().expect("no panic").insert(Bytes::from_static(b"k"), value);
    let mut crowd = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = running.connect().await;
        client.write_all(b"get k\r\n").await.expect("sent");
        crowd.push(client);
    }
    let batches = take(&running, CLIENTS).await;
    let mut written = vec![0];
    batches.into_iter().for_each(|batch| running.service.answer(batch));
    // Other tasks get to run in each of these rounds.
    for _ in 0..CLIENTS {
        written.push(running.counters.bytes_written());
        tokio::task::yield_now().await;
    }
    let most = written.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert!(most > Some(0) && most <= Some(2 * VALUE_BYTES as u64), "{most:?} bytes in a round");
}
