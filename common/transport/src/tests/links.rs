use std::time::Duration;

use bytes::{Buf, Bytes};
use model::limits::{MAX_FRAME_BYTES, MAX_LANE_QUEUE_BYTES};
use model::version::Versions;

use super::{PATIENCE, accept, address, endpoint, hello, pair, start};
use crate::{ConnectError, Endpoint, Lane, SendError};

#[tokio::test]
async fn both_sides_receive_the_peers_hello() {
    let a = endpoint("a");
    let b = endpoint("b");
    b.set_hello(hello("b, renamed"));
    let (dialled, accepted) = tokio::join!(a.connect(address(&b)), accept(&b));
    let (link, theirs) = dialled.unwrap();
    assert_eq!(theirs, hello("b, renamed"));
    assert_eq!(link.remote(), address(&b));
    assert_eq!(accepted.1, hello("a"));
    assert_eq!(accepted.0.remote(), address(&a));
    assert!(!link.is_closed());
}

#[tokio::test]
async fn frames_keep_their_order_within_a_lane() {
    const COUNT: u32 = 500;
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    let mut events = start(&to);
    for number in 0..COUNT {
        for lane in Lane::ALL {
            // Use lengths around the packet size, so that frames both share and span packets.
            let bytes = 4 + (number as usize * 37) % 3000;
            from.send_with(lane, |out| {
                out.resize(out.len() + bytes, number as u8);
                let start = out.len() - bytes;
                out[start..start + 4].copy_from_slice(&number.to_le_bytes());
            })
            .unwrap();
        }
        if number % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
    let mut next = Lane::ALL.map(|_| 0);
    for _ in 0..COUNT as usize * next.len() {
        let (lane, frame) = events.frame().await;
        let number = &mut next[lane as usize];
        assert_eq!(frame[..4], u32::to_le_bytes(*number));
        assert_eq!(frame.len(), 4 + (*number as usize * 37) % 3000);
        assert!(frame[4..].iter().all(|byte| *byte == *number as u8));
        *number += 1;
    }
    assert_eq!(next, Lane::ALL.map(|_| COUNT));
}

#[tokio::test]
async fn shared_frames_keep_their_order_among_copied_ones() {
    // Send more than the lane's window, so that QUIC accepts some chunks only partly.
    let pattern = (0..800_000).map(|at| (at % 251) as u8).collect::<Bytes>();
    let part =
        |number: usize| pattern.slice(number..number + [0, 3, 20_000, 40_000, 700_001][number % 5]);
    let whole = |number: usize| [part(number), part(number / 5)].concat();
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    for number in 0..100 {
        match number % 3 {
            0 => from.send(Lane::Large, &whole(number)).unwrap(),
            _ => from.send_shared(Lane::Large, part(number).chain(part(number / 5))).unwrap(),
        }
    }
    let too_long = from.send_shared(Lane::Large, &vec![0; MAX_FRAME_BYTES + 1][..]);
    assert_eq!(too_long, Err(SendError::TooLong { bytes: MAX_FRAME_BYTES + 1 }));
    let no_room = from.send_shared(Lane::Large, &vec![0; MAX_FRAME_BYTES][..]);
    assert_eq!(no_room, Err(SendError::Full));
    let mut events = start(&to);
    for number in 0..100 {
        assert!(events.frame().await == (Lane::Large, whole(number).into()), "{number}");
    }
    // Frames that have been sent no longer occupy the queue.
    from.send_shared(Lane::Large, &vec![0; MAX_FRAME_BYTES][..]).unwrap();
}

#[tokio::test]
async fn frames_sent_before_start_are_delivered_after_it() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (dialled, accepted) = pair(&a, &b).await;
    accepted.send(Lane::Request, b"early").unwrap();
    accepted.send(Lane::Control, b"").unwrap();
    dialled.send(Lane::Urgent, b"hello there").unwrap();
    // Wait for a frame in the other direction, so that the early frames have arrived.
    let mut events = start(&accepted);
    assert_eq!(events.frame().await, (Lane::Urgent, "hello there".into()));
    let mut events = start(&dialled);
    let mut got = [events.frame().await, events.frame().await];
    got.sort_by_key(|(lane, _)| *lane as usize);
    assert_eq!(got, [(Lane::Control, "".into()), (Lane::Request, "early".into())]);
    // Only the first `start` has an effect.
    start(&dialled);
    accepted.send(Lane::Request, b"later").unwrap();
    assert_eq!(events.frame().await, (Lane::Request, "later".into()));
}

#[tokio::test]
async fn the_longest_frame_passes_and_a_longer_one_is_refused() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    let mut events = start(&to);
    let frame = vec![5; MAX_FRAME_BYTES];
    from.send(Lane::Bulk, &frame).unwrap();
    assert_eq!(events.frame().await, (Lane::Bulk, frame.into()));
    let too_long = from.send(Lane::Bulk, &vec![6; MAX_FRAME_BYTES + 1]);
    assert_eq!(too_long, Err(SendError::TooLong { bytes: MAX_FRAME_BYTES + 1 }));
    from.send(Lane::Bulk, b"next").unwrap();
    assert_eq!(events.frame().await, (Lane::Bulk, "next".into()));
}

#[tokio::test]
async fn a_slow_peer_fills_the_queue_of_its_lane_only() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    // The peer is not reading, so its window fills up and then our queue does.
    let frame = vec![1; 1024 * 1024];
    let mut queued = 0_u32;
    let full = loop {
        match from.send(Lane::Bulk, &frame) {
            Ok(()) => queued += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(full, SendError::Full);
    let bytes = queued as usize * frame.len();
    assert!(bytes <= MAX_LANE_QUEUE_BYTES + 8 * frame.len(), "{bytes} bytes are bounded");
    from.send(Lane::Urgent, b"still here").unwrap();
    let mut events = start(&to);
    let mut urgent = false;
    for _ in 0..=queued {
        match events.frame().await {
            (Lane::Urgent, _) => urgent = true,
            (_, got) => assert_eq!(got, frame),
        }
    }
    assert!(urgent);
    from.send(Lane::Bulk, &frame).expect("room again");
}

#[tokio::test]
async fn heartbeats_overtake_a_bulk_backlog() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    let mut events = start(&to);
    let part = vec![0; 64 * 1024];
    let parts = MAX_FRAME_BYTES / part.len();
    for _ in 0..parts {
        from.send(Lane::Bulk, &part).unwrap();
    }
    // Wait until the backlog is flowing before sending the heartbeat.
    assert_eq!(events.frame().await.0, Lane::Bulk);
    from.send(Lane::Urgent, b"heartbeat").unwrap();
    let mut before = 1;
    while events.frame().await.0 == Lane::Bulk {
        before += 1;
    }
    assert!(before < parts / 2, "{before} of {parts} parts came before the heartbeat");
}

#[tokio::test]
async fn close_reason_reaches_both_sides_once() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (dialled, accepted) = pair(&a, &b).await;
    let mut here = start(&dialled);
    let mut there = start(&accepted);
    dialled.send(Lane::Request, b"last words").unwrap();
    assert_eq!(there.frame().await.1, "last words");
    dialled.close("removed from the cluster");
    dialled.close("a second thought");
    assert!(dialled.is_closed());
    assert_eq!(dialled.send(Lane::Urgent, b"x"), Err(SendError::Closed));
    assert_eq!(here.closed().await, "removed from the cluster");
    assert_eq!(there.closed().await, "removed from the cluster");
    assert_eq!(accepted.closed().await, "removed from the cluster");
    assert_eq!(accepted.send(Lane::Bulk, b"x"), Err(SendError::Closed));
}

#[tokio::test]
async fn close_during_bulk_transfer_ends_both_sides() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    let mut here = start(&from);
    let mut there = start(&to);
    from.send(Lane::Bulk, &vec![0; 1024]).unwrap();
    from.send(Lane::Bulk, &vec![0; MAX_FRAME_BYTES]).unwrap();
    assert_eq!(there.frame().await.1.len(), 1024);
    from.close("enough");
    assert_eq!(here.closed().await, "enough");
    // QUIC may be unable to send the reason. The link then ends with a reset or a timeout.
    let reason = there.closed().await;
    let other = reason.contains("no longer knows") || reason.contains("nothing heard");
    assert!(reason == "enough" || other, "{reason}");
}

#[tokio::test]
async fn drop_closes_only_links_that_were_never_started() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (dialled, accepted) = pair(&a, &b).await;
    let events = start(&accepted);
    drop(dialled);
    tokio::time::timeout(PATIENCE, accepted.closed()).await.expect("closed by the drop");
    drop(events);

    // A started link stays open without a handle.
    let (dialled, accepted) = pair(&a, &b).await;
    let mut here = start(&dialled);
    let _there = start(&accepted);
    drop(dialled);
    accepted.send(Lane::Control, b"still there?").unwrap();
    assert_eq!(here.frame().await, (Lane::Control, "still there?".into()));

    // Dropping the endpoint closes all of its links.
    drop(a);
    assert_eq!(here.closed().await, "this process ends");
    assert_eq!(accepted.closed().await, "the peer's process ends");
}

#[tokio::test]
async fn closed_endpoint_fails_connect_and_accept() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (dialled, accepted) = pair(&a, &b).await;
    a.close().await;
    assert!(a.accept().await.is_none());
    assert_eq!(a.connect(address(&b)).await.unwrap_err(), ConnectError::Closed);
    assert!(dialled.is_closed());
    assert_eq!(accepted.closed().await, "the peer's process ends");
}

#[tokio::test]
async fn a_closed_endpoint_frees_its_address_while_its_links_are_still_held() {
    let a = endpoint("a");
    let b = endpoint("b");
    let _links = pair(&a, &b).await;
    a.close().await;
    let socket = std::net::UdpSocket::bind(address(&a)).unwrap();
    pair(&b, &Endpoint::new(socket, &super::key(), hello("a")).unwrap()).await;
}

#[tokio::test]
async fn version_mismatch_error_names_both_versions() {
    let a = endpoint("a");
    let newer =
        cluster::control::Hello { versions: Versions { oldest: 4711, newest: 4711 }, ..hello("b") };
    let b = Endpoint::new(super::socket(), &super::key(), newer).unwrap();
    let warnings = super::Warnings::default();
    let _guard = warnings.collect();
    let error = a.connect(address(&b)).await.unwrap_err();
    assert!(matches!(error, ConnectError::Incompatible { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("version 4711") && text.contains("other versions 8 to "), "{text}");
    let said = warnings.take();
    assert!(said.iter().any(|line| line.contains("version")), "{said:?}");
    let other = endpoint("c");
    let _keep = a;
    // Another dialler is refused as well, and no link is queued.
    other.connect(address(&b)).await.unwrap_err();
    let nobody = tokio::time::timeout(Duration::from_millis(50), b.accept()).await;
    assert!(nobody.is_err(), "nobody was accepted");
}

#[tokio::test]
async fn connect_to_port_zero_fails_as_unusable() {
    let a = endpoint("a");
    let error = a.connect(([127, 0, 0, 1], 0).into()).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unusable { .. }), "{error:?}");
}

#[tokio::test]
async fn long_frames_arrive_intact_without_blocking_any_lane() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (from, to) = pair(&a, &b).await;
    let mut events = start(&to);
    let long = Bytes::from(b"0123456".repeat(MAX_FRAME_BYTES / 7 + 2));
    let frames = [long.slice(1..), long];
    for frame in &frames {
        from.send_long(Lane::Large, frame.clone()).unwrap();
    }
    for frame in frames {
        for lane in Lane::ALL {
            from.send(lane, b"short").unwrap();
        }
        for _ in Lane::ALL {
            assert_eq!(events.frame().await.1.len(), 5);
        }
        assert!(events.frame().await == (Lane::Request, frame));
    }
}
