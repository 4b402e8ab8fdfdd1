use model::transaction::Reply;
use tokio::time::{Instant, sleep};

use super::*;

async fn until(is_so: impl Fn() -> bool) {
    let give_up_at = Instant::now() + Duration::from_secs(30);
    while !is_so() {
        assert!(Instant::now() < give_up_at, "it does not happen");
        sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn mirror_never_shows_partial_transaction() {
    let script = Script::new([page(&[("ka", "1"), ("kb", "1")], 10, false)]);
    let mut mirror = cluster_of(&script).mirror("k").await.unwrap();
    let first = mirror.snapshot();
    let mut other = mirror.clone();
    script.answer([part(&[set("11-0", "ka", "2")], "11-0")]);
    until(|| script.asked().len() == 2).await;
    assert_eq!(shown(&mirror.snapshot()), "10: ka=1 kb=1");
    script.answer([polled(&[event("11-1", Kind::Expire, b"kb")], "11")]);
    assert_eq!(shown(&mirror.changed().await), "11: ka=2");
    assert_eq!(shown(&other.changed().await), "11: ka=2");
    assert_eq!(shown(&first), "10: ka=1 kb=1");
    assert_eq!((mirror.get("ka").unwrap().value(), mirror.get("kb")), (Some(&b"2"[..]), None));

    // A bookmark does not count as a change.
    let before = Instant::now();
    script.answer([polled(&[], "15")]);
    until(|| mirror.snapshot().revision() == 15 && mirror.snapshot().current_at() > before).await;
    script.answer([polled(&[set("16-0", "kc", "1")], "16")]);
    assert_eq!(shown(&mirror.changed().await), "16: ka=2 kc=1");
}

#[tokio::test]
async fn mirror_relists_until_watch_succeeds() {
    let script = Script::new([page(&[("ka", "1")], 10, false)]);
    let mut mirror = cluster_of(&script).mirror("k").await.unwrap();
    script.answer([too_old("20"), packed(&Reply::static_error("NOPERM no"))]);
    until(|| mirror.error() == Some(WatchError::Refused("NOPERM no".into()))).await;
    assert_eq!(shown(&mirror.snapshot()), "10: ka=1");
    script.answer([page(&[("kb", "1")], 30, false)]);
    assert_eq!(shown(&mirror.changed().await), "30: kb=1");
    assert_eq!(mirror.error(), None);

    script.restore();
    until(|| mirror.error() == Some(WatchError::OtherCluster)).await;
    script.answer([page(&[("kc", "1")], 2, false)]);
    assert_eq!(shown(&mirror.changed().await), "2: kc=1");
}

#[tokio::test]
async fn sync_does_not_wait_for_long_poll() {
    let script = Script::new([page(&[("ka", "1")], 10, false), polled(&[], "10"), Act::Silence]);
    let mirror = cluster_of(&script).mirror("k").await.unwrap();
    until(|| script.asked().len() == 3).await;
    script.answer([part(&[], "12"), polled(&[], "14")]);
    let before = Instant::now();
    assert!(mirror.sync().await.unwrap().current_at() >= before);
    assert_eq!(script.asked()[2..], ["wait 10", "poll 10", "poll 12"]);
}
