//! Tests of how TLS connections end. The client keeps its socket open, as with `SSL_shutdown`.

use std::io::Write as _;

use super::*;

/// Sends `requests` and a `close_notify` in one write. Returns everything received before the
/// port's own `close_notify`, and panics if that is missing.
async fn send_and_close(mut client: TlsStream<TcpStream>, requests: &str) -> String {
    let (socket, session) = client.get_mut();
    session.writer().write_all(requests.as_bytes()).unwrap();
    session.send_close_notify();
    let mut sealed = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut sealed).unwrap();
    }
    socket.write_all(&sealed).await.unwrap();
    read_all(client).await
}

async fn read_all(mut client: TlsStream<TcpStream>) -> String {
    let mut replies = String::new();
    let read = tokio::time::timeout(Duration::from_secs(60), client.read_to_string(&mut replies));
    read.await.expect("the port closes the connection").unwrap();
    replies
}

#[tokio::test]
async fn a_close_notify_that_comes_with_requests_ends_the_connection_after_their_answers() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    for (requests, replies) in [
        ("", ""),
        ("get a\r\n", "END\r\n"),
        ("set b 0 0 1 noreply\r\n1\r\n", ""),
        ("get a\r\nget half", "END\r\n"),
        (&"get a\r\n".repeat(3000)[..], &"END\r\n".repeat(3000)[..]),
    ] {
        // The port runs on this thread, so it reads all of this together with the end of the
        // handshake.
        let at_once = certificates.connect(&running, false).await;
        assert_eq!(send_and_close(at_once, requests).await, replies);
        let mut later = certificates.connect(&running, false).await;
        exchange(&mut later, "get a\r\n", "END\r\n").await;
        assert_eq!(send_and_close(later, requests).await, replies);
    }
}

#[tokio::test]
async fn the_port_sends_its_close_notify_also_after_an_error() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    let mut client = certificates.connect(&running, false).await;
    client.write_all("x".repeat(20_000).as_bytes()).await.unwrap();
    assert_eq!(read_all(client).await, "CLIENT_ERROR line too long\r\n");
}
