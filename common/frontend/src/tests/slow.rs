//! Tests of clients that read slowly, send incomplete requests, or request large replies.

use super::*;

const VALUE_BYTES: usize = 1 << 20;

fn set(value: &str) -> String {
    format!("set k 0 0 {}\r\n{value}\r\n", value.len())
}

#[tokio::test]
async fn a_client_that_does_not_read_blocks_only_itself() {
    const GETS: usize = 40;
    let running = start(Memory::default(), 10).await;
    let mut slow = running.connect().await;
    let value = "v".repeat(VALUE_BYTES);
    exchange(&mut slow, &set(&value), "STORED\r\n").await;
    slow.write_all("get k\r\n".repeat(GETS).as_bytes()).await.expect("sent");
    let mut other = running.connect().await;
    for _ in 0..20 {
        exchange(&mut other, "get none\r\n", "END\r\n").await;
    }
    let reply = format!("VALUE k 0 {VALUE_BYTES}\r\n{value}\r\nEND\r\n");
    assert!(running.counters.bytes_written() < (GETS * reply.len()) as u64);
    for _ in 0..GETS {
        expect(&mut slow, &reply).await;
    }
    exchange(&mut slow, "get none\r\n", "END\r\n").await;
}

/// Starts a port whose buffer limit for slow clients is one byte.
async fn start_short_of_memory() -> Running {
    let config = PortConfig { max_buffer_bytes: 1, ..PortConfig::default() };
    start_with(Memory::default(), config).await
}

#[tokio::test]
async fn client_that_does_not_read_is_disconnected_when_memory_is_short() {
    let running = start_short_of_memory().await;
    let mut slow = running.connect().await;
    let mut other = running.connect().await;
    let value = "v".repeat(VALUE_BYTES);
    exchange(&mut slow, &set(&value), "STORED\r\n").await;
    slow.write_all("get k\r\n".repeat(40).as_bytes()).await.expect("sent");
    running.until(|counters| counters.cut_off_connections() == 1).await;
    exchange(&mut other, "get none\r\n", "END\r\n").await;
    running.until(|counters| counters.current_connections() == 1).await;
    assert_eq!(running.counters.buffer_bytes(), 0);
}

#[tokio::test]
async fn client_with_incomplete_request_is_disconnected_when_memory_is_short() {
    for value_bytes in [VALUE_BYTES, SMALL_BUFFER_BYTES / 2] {
        let running = start_short_of_memory().await;
        let mut slow = running.connect().await;
        let mut other = running.connect().await;
        let request = set(&"v".repeat(value_bytes));
        slow.write_all(&request.as_bytes()[..value_bytes / 2]).await.expect("sent");
        running.until(|counters| counters.cut_off_connections() == 1).await;
        exchange(&mut other, &request, "STORED\r\n").await;
        running.until(|counters| counters.current_connections() == 1).await;
        assert_eq!(running.counters.buffer_bytes(), 0);
    }
}

#[tokio::test]
async fn client_that_only_announces_a_large_value_does_not_block_others() {
    let running = start_short_of_memory().await;
    let mut slow = running.connect().await;
    let mut other = running.connect().await;
    let request = set(&"v".repeat(VALUE_BYTES));
    slow.write_all(&request.as_bytes()[..30]).await.expect("sent");
    running.until(|counters| counters.bytes_read() == 30).await;
    exchange(&mut other, &request, "STORED\r\n").await;
    assert_eq!(running.counters.cut_off_connections(), 1);
}

#[tokio::test]
async fn values_in_unread_replies_count_once_they_are_replaced() {
    let config = PortConfig { max_buffer_bytes: 10 << 20, ..PortConfig::default() };
    let running = start_with(Memory::holding(), config).await;
    let mut slow = running.connect().await;
    slow.write_all(b"get a\r\n").await.expect("sent");
    let mut batch = running.service.take().await;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    (0..40).for_each(|_| batch.out.share(value.clone()));
    batch.finish();
    running.until(|counters| counters.buffer_bytes() > 0).await;
    assert!(running.counters.buffer_bytes() < VALUE_BYTES as u64);
    running.counters.set_replaced_bytes(20 << 20);
    running.until(|counters| counters.cut_off_connections() == 1).await;
    running.until(|counters| counters.current_connections() == 0).await;
    assert_eq!(running.counters.buffer_bytes(), 0);
}
