use bytes::BufMut as _;

use super::{Lane, endpoint, pair, start};

#[tokio::test]
async fn back_to_back_unreliable_frames_bypass_quic() {
    const ROUNDS: u32 = 2000;
    let a = endpoint("a");
    let b = endpoint("b");
    let (there, back) = pair(&a, &b).await;
    let mut at_a = start(&there);
    let mut at_b = start(&back);
    for round in 0..ROUNDS {
        for (link, events) in [(&there, &mut at_b), (&back, &mut at_a)] {
            link.send_unreliably(Lane::Urgent, |out| out.put_u32(round)).unwrap();
            assert_eq!(events.frame().await, (Lane::Urgent, round.to_be_bytes().to_vec().into()));
        }
    }
    assert!(there.path().sent.max(back.path().sent) < ROUNDS.into(), "{:?}", there.path());
    there.close("enough");
    assert!(there.send_unreliably(Lane::Urgent, |out| out.put_u8(0)).is_err());
    assert_eq!(at_b.closed().await, "enough");
}
