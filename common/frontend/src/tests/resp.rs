//! Tests of a port with clients that speak RESP.

use model::request::DeferredCount;
use model::response::Refusal;
use model::transaction::Reply;

use super::*;

const PING: &str = "*1\r\n$4\r\nPING\r\n";

/// Answers the transactions of a batch with these responses.
pub(super) fn answer(mut batch: Box<Batch>, responses: &[Response<'_>]) {
    let mut responses = responses.iter();
    for position in 0..batch.requests.len() {
        let mut to = batch.responder(position);
        match to.request.kind() {
            RequestKind::Local => to.send(Response::Done),
            _ => to.send(*responses.next().expect("a response for each")),
        }
    }
    assert!(responses.next().is_none(), "{batch:?}");
    batch.finish();
}

#[tokio::test]
async fn protocol_is_detected_when_first_line_arrives_byte_by_byte() {
    let running = start(Memory::default(), 10).await;
    let mut sent = 0;
    for (line, reply) in [("ping\r\n", "+PONG\r\n"), ("pong\r\n", "ERROR\r\n")] {
        let mut client = running.connect().await;
        for byte in line.bytes() {
            client.write_all(&[byte]).await.expect("sent");
            sent += 1;
            running.until(|counters| counters.bytes_read() == sent).await;
        }
        expect(&mut client, reply).await;
    }
}

#[tokio::test]
async fn a_watch_ends_its_batch_even_if_that_is_answered_in_parts() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"MGET a\r\nWATCH a\r\nMULTI\r\nEXEC\r\n").await.expect("sent");
    let numbers = |revision| Reply::Array(vec![Reply::Integer(revision), Reply::Integer(1)]);
    let mut batch = running.service.take().await;
    assert_eq!(batch.requests.len(), 2);
    batch.defer(DeferredCount { requests: 1, keys: 0 });
    answer(batch, &[Response::Replied(&numbers(5))]);
    answer(running.service.take().await, &[Response::Replied(&numbers(7))]);

    let batch = running.service.take().await;
    let exec = batch.requests[1].transaction().expect("a transaction");
    let tests: Vec<_> = exec.parts().conditions().map(|it| format!("{:?}", it.test)).collect();
    assert_eq!(tests, ["Unchanged { since: 7, existed: true }"]);
    answer(batch, &[Response::Refused(Refusal::DiskFull)]);
    let replies = "*2\r\n:5\r\n:1\r\n+OK\r\n+OK\r\n-MISCONF disk full, not executed\r\n";
    expect(&mut client, replies).await;
    assert_eq!(running.counters.errors(), 1);
}

#[tokio::test]
async fn the_batch_of_an_exec_is_as_large_as_its_queue() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    for command in ["MULTI\r\n".to_owned(), format!("SET k {}\r\n", "v".repeat(50_000))] {
        client.write_all(command.as_bytes()).await.expect("sent");
        answer(running.service.take().await, &[]);
    }
    client.write_all(b"EXEC\r\n").await.expect("sent");
    assert!(running.service.take().await.bytes > 50_000);
}

#[tokio::test]
async fn a_long_multi_is_cut_off_when_memory_is_short() {
    let config = PortConfig { max_buffer_bytes: 1, ..PortConfig::default() };
    let running = start_with(Memory::default(), config).await;
    let mut slow = running.connect().await;
    let start = format!("MULTI\r\nSET k {}\r\n", "v".repeat(50_000));
    slow.write_all(start.as_bytes()).await.expect("sent");
    // Sending a trickle of commands does not prevent the disconnect.
    let trickle = async {
        while slow.write_all(b"GET k\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::join!(trickle, running.until(|counters| counters.cut_off_connections() == 1));
    running.until(|counters| counters.current_connections() == 0).await;
    assert_eq!(running.counters.buffer_bytes(), 0);
}

#[tokio::test]
async fn login_survives_wrong_password_and_ends_with_reset() {
    let (running, _dir) = limits::start_with_users(2).await;
    let mut client = running.connect().await;
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    let no_auth = "-NOAUTH Authentication required.\r\n";
    let commands = "PING\r\nAUTH alice secret\r\nAUTH alice guess\r\nPING\r\nRESET\r\nPING\r\n";
    let replies = [no_auth, "+OK\r\n", wrong, "+PONG\r\n+RESET\r\n", no_auth].concat();
    exchange(&mut client, commands, &replies).await;
    assert_eq!((running.counters.logins(), running.counters.failed_logins()), (2, 1));
}

#[tokio::test]
async fn resp_connection_above_the_limit_gets_a_resp_error() {
    let running = start(Memory::default(), 1).await;
    let mut first = running.connect().await;
    exchange(&mut first, PING, "+PONG\r\n").await;
    // The port cannot run during these blocking calls, so the bytes have arrived by the time it
    // accepts.
    let mut second = std::net::TcpStream::connect(running.address).expect("a connection");
    std::io::Write::write_all(&mut second, PING.as_bytes()).expect("sent");
    second.set_nonblocking(true).expect("a socket");
    let mut second = TcpStream::from_std(second).expect("a socket");
    expect(&mut second, "-ERR max number of clients reached\r\n").await;
    expect_end(&mut second).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_is_closed_also_before_its_protocol_is_known() {
    let idle_timeout = Some(Duration::from_secs(1));
    let config = PortConfig { idle_timeout, ..PortConfig::default() };
    let running = start_with(Memory::default(), config).await;
    for start in ["PIN", "*1\r\n"] {
        let mut client = running.connect().await;
        client.write_all(start.as_bytes()).await.expect("sent");
        let mut rest = Vec::new();
        let _ = tokio::time::timeout(Duration::from_secs(3600), client.read_to_end(&mut rest))
            .await
            .expect("it is closed");
        assert!(rest.is_empty());
    }
}

#[tokio::test]
async fn nothing_runs_after_quit_or_a_protocol_error() {
    let running = start(Memory::default(), 10).await;
    let error = "-ERR Protocol error: invalid multibulk length\r\n";
    for (last, reply) in [("QUIT\r\n", "+OK\r\n"), ("*x\r\n", error), ("Host: a\r\n", "")] {
        let mut client = running.connect().await;
        exchange(&mut client, &[PING, last, PING].concat(), &["+PONG\r\n", reply].concat()).await;
        expect_end(&mut client).await;
    }
}
