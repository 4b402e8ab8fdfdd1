//! Tests partial replies.

use super::*;

#[test]
fn partial_reply_defers_the_rest_of_the_batch() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask("get a b\r\nget c\r\nget-servers\r\nget d\r\n");
    let asked = world.only(0);
    assert_eq!(asked.count, 2);
    let part = ForwardReply::DoneInPart(
        DeferredCount { requests: 2, keys: 1 },
        Bytes::from_static(b"(a)").into(),
    );
    world.reply(0, asked.number, part);
    assert_eq!(client.answer().as_deref(), Some("(a)"));
    assert_eq!(client.left(), DeferredCount { requests: 4, keys: 1 });
}
