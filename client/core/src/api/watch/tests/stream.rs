use std::time::SystemTime;

use fake_server::{clock, refusing_address, reply};
use futures_core::FusedStream;
use model::transaction::Reply;
use tokio::time::{Instant, timeout};

use super::*;
use crate::error::Error;

/// Returns the next `count` updates, formatted as strings.
async fn next(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut texts = Vec::new();
    for _ in 0..count {
        texts.push(match watch.next().await.unwrap().unwrap() {
            Update::Items(snapshot) => shown(&snapshot),
            Update::Events(events) => {
                let one = |it: &Event| format!("{} {} {}", it.id, it.kind, it.key.escape_ascii());
                events.iter().map(one).collect::<Vec<_>>().join(", ")
            }
            Update::Bookmark(Bookmark { id, current_at: None, .. }) => format!("behind {id}"),
            Update::Bookmark(Bookmark { id, .. }) => format!("current {id}"),
            Update::Stalled(_) => "stalled".to_owned(),
        });
    }
    texts
}

async fn error_of(script: &Script, options: WatchOptions) -> WatchError {
    let mut watch = cluster_of(script).watch("k", options).await.unwrap();
    let error = watch.next().await.unwrap().unwrap_err();
    assert!(watch.is_terminated() && watch.next().await.is_none());
    error
}

#[tokio::test]
async fn events_are_grouped_by_revision_across_replies() {
    let script = Script::new([
        part(&[set("11-0", "ka", "1"), set("12-0", "ka", "2")], "12-0"),
        Act::Close,
        part(&[event("12-3", Kind::Delete, b"kb")], "12-4"),
        part(&[], "13"),
        polled(&[event("15-0", Kind::Flush, b"")], "16"),
    ]);
    let mut watch = cluster_of(&script).watch("k", WatchOptions::now()).await.unwrap();
    assert_eq!((watch.began_at(), watch.cluster_id()), (EventId::end_of(NOW), "a"));
    let expected =
        ["11-0 set ka", "12-0 set ka, 12-3 delete kb", "behind 13", "15-0 flush k", "current 16"];
    assert_eq!(next(&mut watch, 5).await, expected);
    assert_eq!(script.asked(), ["wait 10", "poll 12-0", "poll 12-0", "poll 12-4", "poll 13"]);
}

#[tokio::test]
async fn listing_merges_pages_into_one_revision() {
    let deadline = Raw { deadline_ms: 5000, ..event("23-0", Kind::Deadline, b"kd") };
    let script = Script::new([
        page(&[("ka", "1"), ("kb1", "1"), ("kb2", "1")], 20, true),
        page(&[("kc", "2"), ("kd", "1")], 22, true),
        part(&[event("21-0", Kind::DeletePrefix, b"kb"), set("21-1", "kc", "1")], "21"),
        part(&[set("22-0", "kc", "2"), set("22-1", "ky", "1"), deadline], "23-0"),
        polled(&[set("23-1", "ka", "2")], "23"),
        Act::Close,
        page(&[("kz", "1")], 25, false),
        polled(&[event("24-0", Kind::Evict, b"ky"), set("26-0", "kz", "2")], "26"),
        polled(&[set("27-0", "ka", "3")], "27"),
    ]);
    let began = Instant::now();
    let mut watch = cluster_of(&script).watch("k", WatchOptions::list()).await.unwrap();
    let Some(Ok(Update::Items(snapshot))) = watch.next().await else { panic!("no items") };
    assert_eq!(shown(&snapshot), "26: ka=2 kc=2 kd=1 kz=2");
    let expires = SystemTime::UNIX_EPOCH + Duration::from_secs(5);
    assert_eq!(snapshot.get("kd").unwrap().expires, Some(expires));
    assert!((began..=Instant::now()).contains(&snapshot.current_at()));
    assert_eq!(next(&mut watch, 1).await, ["27-0 set ka"]);
    let asked = "list ,list kb2,poll 20,poll 21,poll 23-0,list kd,list kd,poll 23,wait 26";
    assert_eq!(script.asked().join(","), asked);
}

#[tokio::test]
async fn watch_fails_over_from_unresponsive_server() {
    clock::start();
    let silent = Script::new([Act::Silence]);
    let other = Script::new((0..16).map(|_| polled(&[set("8-0", "ka", "1")], "10")));
    let options = Options { attempt_timeout: Duration::from_secs(1), ..patient() };
    let cluster = Cluster::with_servers(vec![silent.fake.address, other.fake.address], options);
    let mut watch = cluster.watch("k", WatchOptions::after(EventId::end_of(7))).await.unwrap();
    assert_eq!(next(&mut watch, 1).await, ["8-0 set ka"]);
    assert_eq!(other.asked()[0], "poll 7");
}

#[tokio::test]
async fn an_outage_is_reported_and_loses_nothing() {
    clock::start();
    let script = Script::new([part(&[set("11-0", "ka", "1")], "11-0")]);
    let options = Options { deadline: Duration::from_secs(1), ..patient() };
    let cluster = Cluster::with_servers(vec![script.fake.address], options);
    let mut watch = cluster.watch("k", WatchOptions::now()).await.unwrap();
    // The backoff between this many attempts exceeds the deadline.
    script.answer((0..16).map(|_| Act::Close));
    // Queue the reply several times, because one may arrive just after a deadline.
    script.answer((0..16).map(|_| polled(&[set("11-1", "kb", "1")], "11")));
    let mut update = next(&mut watch, 1).await;
    assert_eq!(update, ["stalled"]);
    while update == ["stalled"] {
        update = next(&mut watch, 1).await;
    }
    assert_eq!(update, ["11-0 set ka, 11-1 set kb"]);
}

#[tokio::test]
async fn next_is_cancel_safe() {
    let places: Vec<_> = (11..60).map(|revision| revision.to_string()).collect();
    let answer = |place: &String| polled(&[set(&format!("{place}-0"), "k", "")], place);
    let script = Script::new(places.iter().map(answer));
    let mut watch = cluster_of(&script).watch("k", WatchOptions::now()).await.unwrap();
    let mut seen = Vec::new();
    let mut cancelled = 0;
    while seen.len() < places.len() {
        tokio::select! {
            biased;
            update = watch.next() => if let Update::Events(events) = update.unwrap().unwrap() {
                seen.push(events[0].id.revision().to_string());
            },
            () = tokio::task::yield_now() => cancelled += 1,
        }
    }
    assert!(cancelled > 0);
    assert_eq!((seen, script.asked().len()), (places.clone(), places.len()));
}

#[tokio::test]
async fn unpolled_watch_does_not_block_other_requests() {
    clock::start();
    let script = Script::new([Act::Close]);
    let servers = Arc::new(Mutex::new(vec![script.fake.address]));
    let store = Fake::store();
    let named = servers.clone();
    let (looks_up, mut lookups) = tokio::sync::mpsc::unbounded_channel();
    let lb = Fake::start(move |_, _| {
        let server = named.lock().unwrap()[0];
        let _ = looks_up.send(());
        std::thread::sleep(Duration::from_millis(50));
        reply(format!("{server}\r\nend\r\n"))
    });
    let cluster = Cluster::new(vec![lb.address], patient());
    let mut watch = cluster.watch("k", WatchOptions::now()).await.unwrap();
    lookups.recv().await;
    script.fake.stop();
    *servers.lock().unwrap() = vec![store.address];
    tokio::select! {
        biased;
        _ = lookups.recv() => {}
        _ = watch.next() => {}
    }
    assert_eq!(timeout(Duration::from_secs(20), cluster.set("a", "1")).await, Ok(Ok(())));
}

#[tokio::test]
async fn watch_fails_on_lost_history_or_other_cluster() {
    let script = Script::new([too_old("7-1")]);
    let oldest = "7-1".parse().unwrap();
    let after = || WatchOptions::after(EventId::end_of(3));
    assert_eq!(error_of(&script, after()).await, WatchError::TooOld { oldest });
    let other = EventsReply { cluster: "b".into(), ..answer(&[set("4-0", "k", "")], "4") };
    for answer in [packed(&PollReply::Events(other).into_reply()), too_old("7-1")] {
        let script = Script::new([answer]);
        let mut watch = cluster_of(&script).watch("k", after().of_cluster("a")).await.unwrap();
        script.restore();
        assert_eq!(watch.next().await.unwrap().unwrap_err(), WatchError::OtherCluster);
        let again = cluster_of(&script).watch("k", after().of_cluster("a")).await;
        assert_eq!(again.unwrap_err(), WatchError::OtherCluster);
    }
}

#[tokio::test]
async fn watch_rejects_replies_that_do_not_advance() {
    for answer in [
        polled(&[set("10-0", "k", "")], "11"),
        polled(&[set("12-0", "k", ""), set("11-0", "k", "")], "12"),
        polled(&[set("12-0", "k", "")], "11"),
        polled(&[], "9"),
        packed(&Reply::Nil),
    ] {
        assert_eq!(
            error_of(&Script::new([answer]), WatchOptions::now()).await,
            WatchError::unexpected_reply()
        );
    }
    let endless = || page(&[("k", "")], 10, true);
    for answers in [vec![page(&[], 10, true)], vec![endless(), endless()]] {
        let error = error_of(&Script::new(answers), WatchOptions::list()).await;
        assert_eq!(error, WatchError::unexpected_reply());
    }
}

#[tokio::test]
async fn watch_reports_why_it_cannot_start() {
    let begin = async |address, prefix: &[u8], db| {
        let cluster = Cluster::with_servers(vec![address], patient());
        cluster.watch(prefix, WatchOptions::now().in_database(db)).await.unwrap_err()
    };
    let error = |text: &'static str| packed(&Reply::static_error(text));
    let upgrade = "transactions need this release on all servers: finish the upgrade";
    for (answer, expected) in [
        (reply("ERROR\r\n"), WatchError::Unsupported),
        (error("ERR unknown command 'changes.poll'"), WatchError::Unsupported),
        (reply(format!("SERVER_ERROR {upgrade}\r\n")), WatchError::NotUpgraded),
        (error("NOPERM \x1b[2J"), WatchError::Refused("NOPERM \\u{1b}[2J".into())),
    ] {
        let Act::Reply(bytes) = answer else { unreachable!() };
        let fake = Fake::start(move |_, _| reply(&bytes));
        assert_eq!(begin(fake.address, b"k", 0).await, expected);
    }
    let nobody = refusing_address();
    assert!(begin(nobody, &[0; 4097], 0).await.to_string().contains("too long"));
    assert!(matches!(begin(nobody, b"k", 0).await, WatchError::Store(Error::Unreachable { .. })));
}

#[test]
fn event_ids_round_trip_through_text() {
    for text in ["0", "41", "41-0", "41-7"] {
        assert_eq!(text.parse::<EventId>().unwrap().to_string(), text);
    }
    assert_eq!("41-4294967295".parse(), Ok(EventId::end_of(41)));
    assert_eq!("$".parse::<EventId>(), Err(ParseEventIdError));
}
