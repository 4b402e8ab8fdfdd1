use bytes::Bytes;
use model::limits::MAX_FRAME_BYTES;

use super::{accept, address, endpoint, hello, key, start};
use crate::read::{FrameDecoder, LaneError};
use crate::{Endpoint, settings};

/// A peer that has the cluster key but writes arbitrary bytes.
struct Rogue {
    connection: quinn::Connection,
    _quinn: quinn::Endpoint,
}

impl Rogue {
    async fn dial(endpoint: &Endpoint) -> Self {
        let (client, _) = settings::client_and_server_configs(&key());
        let quinn = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let connecting = quinn.connect_with(client, address(endpoint), "store").unwrap();
        Self { connection: connecting.await.unwrap(), _quinn: quinn }
    }

    /// Opens a stream, writes `bytes`, and returns the stream so that it stays open.
    async fn write(&self, bytes: &[u8]) -> quinn::SendStream {
        let mut stream = self.connection.open_uni().await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream
    }

    async fn refusal(&self) -> String {
        match self.connection.closed().await {
            quinn::ConnectionError::ApplicationClosed(close) => {
                String::from_utf8(close.reason.to_vec()).unwrap()
            }
            other => panic!("{other}"),
        }
    }
}

fn frame(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![tag];
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[tokio::test]
async fn malformed_hello_is_rejected_with_a_reason() {
    let b = endpoint("b");
    let long = vec![b' '; 16 * 1024 + 1];
    let older = b"{\"versions\":{\"oldest\":1,\"newest\":7}}";
    let newer = b"{\"versions\":{\"oldest\":99,\"newest\":99},\"new\":[]}";
    for (bytes, reason) in [
        (frame(b'U', b"{}"), "the first stream is lane Urgent"),
        (frame(b'?', b"{}"), "0x3f, which is no lane"),
        (frame(b'C', b"{\"versions\":8}"), "hello is unreadable"),
        (frame(b'C', b"not json"), "hello is unreadable"),
        (frame(b'C', b"{\"version\":1}"), "stop all nodes, then start all with the newer"),
        (frame(b'C', older), "upgrade all nodes to release 1.1.0 first, or stop all nodes"),
        (frame(b'C', newer), "protocol version 99, the other versions 8 to "),
        (frame(b'C', &long), "a frame of 16385 bytes, where 16384 are the limit"),
    ] {
        let rogue = Rogue::dial(&b).await;
        let _stream = rogue.write(&bytes).await;
        let refusal = rogue.refusal().await;
        assert!(refusal.contains(reason), "{refusal:?} should say {reason:?}");
    }
}

#[tokio::test]
async fn protocol_violation_closes_the_link_with_a_reason() {
    let b = endpoint("b");
    let text = serde_json::to_vec(&hello("rogue")).unwrap();
    let too_long = (MAX_FRAME_BYTES as u32 + 1).to_le_bytes();
    for (first, second, reason) in [
        (&b"B"[..], &too_long[..], "a frame of 16777217 bytes"),
        (b"B\x01\0\0\0x", b"\xff\xff\xff\xff", "a frame of 4294967295 bytes"),
        (b"x", b"", "0x78, which is no lane"),
        (b"C", b"", "a second stream for lane Control"),
    ] {
        let rogue = Rogue::dial(&b).await;
        let _control = rogue.write(&frame(b'C', &text)).await;
        let (link, _) = accept(&b).await;
        let mut events = start(&link);
        let mut stream = rogue.write(first).await;
        let _ = stream.write_all(second).await;
        let refusal = rogue.refusal().await;
        assert!(refusal.contains(reason), "{refusal:?} should say {reason:?}");
        assert_eq!(events.closed().await, refusal);
    }
    let rogue = Rogue::dial(&b).await;
    let _control = rogue.write(&frame(b'C', &text)).await;
    let (link, _) = accept(&b).await;
    let mut events = start(&link);
    rogue.write(b"R\x05\0\0\0abc").await.finish().unwrap();
    assert_eq!(events.closed().await, "a lane ended within a frame");
}

#[test]
fn framing_is_independent_of_chunk_size() {
    let bodies: Vec<Vec<u8>> = [0, 1, 3, 0, 0, 17, 4, 5, 200, 0]
        .iter()
        .enumerate()
        .map(|(number, length)| vec![number as u8; *length])
        .collect();
    let stream: Vec<u8> = bodies.iter().flat_map(|body| frame(0, body)[1..].to_vec()).collect();
    for size in 1..stream.len() + 1 {
        let mut frames = FrameDecoder::default();
        let mut got = Vec::new();
        for chunk in stream.chunks(size) {
            let pushed = frames.push(Bytes::copy_from_slice(chunk), |frame| got.push(frame));
            assert!(pushed.is_ok());
        }
        assert_eq!(got, bodies, "in chunks of {size}");
        assert!(!frames.is_within_frame());
    }
}

#[test]
fn oversized_length_is_rejected_wherever_the_header_is_split() {
    let header = (MAX_FRAME_BYTES as u32 + 1).to_le_bytes();
    for cut in 0..4 {
        let mut frames = FrameDecoder::default();
        let first = frames.push(Bytes::copy_from_slice(&header[..cut]), |_| panic!("no frame"));
        assert!(first.is_ok());
        let second = frames.push(Bytes::copy_from_slice(&header[cut..]), |_| panic!("no frame"));
        assert!(matches!(second, Err(LaneError::ProtocolViolation(_))));
    }
}
