//! Tests of replies that are sent in parts, and of errors that could be mistaken for items.

use cluster::forward::Failure;
use model::request::DeferredCount;
use model::response::Refusal;

use super::*;

const ERROR: &str = "SERVER_ERROR no leader, not executed\r\n";

#[tokio::test]
async fn leftover_requests_are_resubmitted_as_a_new_batch() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"version\r\nget a b c d\r\nget e\r\n").await.expect("sent");
    let answers = [
        // Two keys of the first `get` are left for later.
        ("1\r\n(a)(b)", DeferredCount { requests: 2, keys: 2 }),
        ("(c)", DeferredCount { requests: 2, keys: 1 }),
        ("(d)", DeferredCount { requests: 1, keys: 0 }),
        ("(e)", DeferredCount::default()),
    ];
    for (answer, left) in answers {
        let mut batch = running.service.take().await;
        batch.defer(left);
        assert_eq!(batch.has_deferred(), left.requests > 0);
        batch.out.text.extend_from_slice(answer.as_bytes());
        batch.responder(batch.requests.len() - 1).send(Response::End);
        batch.finish();
    }
    expect(&mut client, "1\r\n(a)(b)(c)(d)END\r\n(e)END\r\n").await;
}

#[tokio::test]
async fn no_error_follows_the_first_half_of_an_answer() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    client.write_all(b"get a b\r\n").await.expect("sent");
    let mut batch = running.service.take().await;
    batch.defer(DeferredCount { requests: 1, keys: 1 });
    batch.out.text.extend_from_slice(b"(a)");
    batch.responder(0).send(Response::End);
    batch.finish();
    running.fail_next().await;
    expect(&mut client, "(a)").await;
    expect_end(&mut client).await;
}

/// Answers the next batch, which must be a `gat`, by echoing its keys, and returns them.
async fn answer_gat(running: &Running) -> String {
    let mut batch = running.service.take().await;
    let [Request::Write { operation: Operation::Touch(touch), .. }] = &batch.requests[..] else {
        panic!("{batch:?}");
    };
    let keys: Vec<_> = touch.keys().map(String::from_utf8_lossy).collect();
    let keys = keys.join(" ");
    // Some parts are answered locally, and the others are relayed from another node.
    if keys.starts_with('a') {
        batch.relay(bytes::Bytes::from(format!("({keys})END\r\n")).into());
    } else {
        batch.out.text.extend_from_slice(format!("({keys})").as_bytes());
        batch.responder(0).send(Response::End);
    }
    batch.finish();
    keys
}

#[tokio::test]
async fn a_gat_is_cut_where_large_values_would_not_fit_into_an_answer() {
    let config = PortConfig { max_value_bytes: 7 << 20, ..PortConfig::default() };
    let running = start_with(Memory::holding(), config).await;
    let mut client = running.connect().await;
    client.write_all(b"version\r\ngat 9 a b c d e\r\nversion\r\n").await.expect("sent");
    let versions = format!("{VERSION_REPLY}\r\n");
    running.service.answer(running.service.take().await);
    for keys in ["a b", "c d", "e"] {
        assert_eq!(answer_gat(&running).await, keys);
    }
    running.service.answer(running.service.take().await);
    expect(&mut client, &[&versions, "(a b)(c d)(e)END\r\n", &versions].concat()).await;

    // An error in the first part answers the entire request. In a later part it would be mistaken
    // for an item, so the connection closes.
    client.write_all(b"gats 9 a b c\r\n").await.expect("sent");
    running.fail_next().await;
    expect(&mut client, ERROR).await;
    client.write_all(b"gats 9 a b c\r\n").await.expect("sent");
    let mut batch = running.service.take().await;
    batch.relay(bytes::Bytes::from(ERROR).into());
    batch.finish();
    expect(&mut client, ERROR).await;
    client.write_all(b"gats 9 a b c\r\n").await.expect("sent");
    answer_gat(&running).await;
    running.fail_next().await;
    expect(&mut client, "(a b)").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn a_get_that_fails_closes_the_connection_where_clients_take_errors_for_misses() {
    let running = start(Memory::holding(), 10).await;
    let get = |opcode| [&[0x80, opcode, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1][..], &[0; 12], b"k"].concat();
    let requests: [&[u8]; 5] = [
        b"get k\r\n",
        b"gets k j\r\n",
        b"set k 0 0 1 noreply\r\nv\r\nget k\r\n",
        &get(0x0c),
        &get(0x0d),
    ];
    for request in requests {
        let mut client = running.connect().await;
        client.write_all(request).await.expect("sent");
        running.fail_next().await;
        expect_end(&mut client).await;
    }
    // These requests get an error reply. So does the plain `get` of the last case, because it
    // shares its batch with a write whose reply must be delivered.
    for request in ["mg k v\r\n", "gat 0 k\r\n", "delete k\r\n", "get k\r\ndelete k\r\n"] {
        let mut client = running.connect().await;
        client.write_all(request.as_bytes()).await.expect("sent");
        running.fail_next().await;
        expect(&mut client, ERROR).await;
    }
    let mut client = running.connect().await;
    client.write_all(&get(0x00)).await.expect("sent");
    running.fail_next().await;
    let mut header = [0; 8];
    client.read_exact(&mut header).await.expect("a reply");
    assert_eq!(header, [0x81, 0, 0, 0, 0, 0, 0, 0x84]);
}

impl Running {
    /// Answers the next batch as if there were no leader.
    async fn fail_next(&self) {
        let mut batch = self.service.take().await;
        let failure = Failure::not_executed(Refusal::NoLeader);
        batch.fail(0..batch.requests.len(), failure);
        batch.finish();
    }
}
