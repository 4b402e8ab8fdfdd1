//! Tests that connections on worker threads behave like those on the loop's thread.

use super::*;

/// Starts a port with workers, and connects more clients than fit on the loop's thread.
async fn crowd(service: Memory) -> (Running, Vec<TcpStream>) {
    let config = PortConfig { threads: 3, ..PortConfig::default() };
    // Workers have their own runtime, whose clock is always real.
    let running = listen("127.0.0.1:0", service, config).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(running.connect().await);
    }
    running.until(|counters| counters.current_connections() == 8).await;
    (running, clients)
}

#[tokio::test]
async fn pipelines_and_large_values_are_answered_in_order() {
    let (running, mut clients) = crowd(Memory::default()).await;
    let value = "v".repeat(600_000);
    for (key, client) in clients.iter_mut().enumerate() {
        let set = format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
        let text = format!("get {key}\r\n{set}get {key}\r\n{}", "get none\r\n".repeat(3000));
        let hit = format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len());
        exchange(client, &text, &format!("END\r\nSTORED\r\n{hit}{}", "END\r\n".repeat(3000))).await;
    }
    drop(clients);
    running.until(|counters| counters.current_connections() == 0).await;
}

#[tokio::test]
async fn a_dropped_batch_closes_its_connection() {
    let (running, mut clients) = crowd(Memory::holding()).await;
    clients[7].write_all(b"get k\r\n").await.unwrap();
    drop(running.service.take().await);
    expect_end(&mut clients[7]).await;
}

#[tokio::test]
async fn a_shutdown_waits_for_the_batch_of_a_worker() {
    let (running, mut clients) = crowd(Memory::holding()).await;
    clients[7].write_all(b"get k\r\n").await.unwrap();
    let batch = running.service.take().await;
    // Keep the port's shutdown timeout from expiring if a worker stalls. A paused clock does not
    // advance while a blocking task is running.
    let (_testing, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE));
    tokio::time::pause();
    running.shutdown.cancel();
    running.service.answer(batch);
    expect(&mut clients[7], "END\r\n").await;
    for client in &mut clients {
        expect_end(client).await;
    }
    running.task.await.unwrap();
}
