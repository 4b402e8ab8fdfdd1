use std::time::Duration;

use client_core::api::cluster::Cluster;
use client_core::error::Error;
use client_core::routing::router::Options;
use fake_server::{Act, Fake, clock, reply};
use tokio::sync::mpsc;

use super::batch::BATCH_ITEMS;
use super::*;

fn cluster(store: &Fake) -> Cluster {
    let options = Options { deadline: Duration::from_secs(10), ..Options::default() };
    Cluster::with_servers(vec![store.address], options)
}

fn entry(key: &str, value: &str, expires: Option<u64>) -> Entry {
    let key = key.as_bytes().to_vec();
    let value = value.as_bytes().to_vec();
    Entry { key, value, flags: 7, expires, line: 0 }
}

async fn read_all(cluster: &Cluster, which: Which) -> Result<Vec<Entry>, Error> {
    let (out, mut batches) = channel();
    let mut all = Vec::new();
    let taking = async {
        while let Some(batch) = batches.recv().await {
            all.extend(batch);
        }
    };
    let (ended, ()) = tokio::join!(read(cluster, which, out), taking);
    all.sort_by(|a, b| a.key.cmp(&b.key));
    ended.map(|unread| {
        assert_eq!(unread, Written::default());
        all
    })
}

async fn write_all(cluster: &Cluster, entries: Vec<Entry>, keep: bool) -> Written {
    let (out, batches) = channel();
    out.send(entries).await.unwrap();
    drop(out);
    write(cluster, batches, keep, |_| {}).await.unwrap()
}

#[tokio::test]
async fn read_returns_listed_items() {
    clock::start();
    let hour = now() + 3600;
    let mut is_busy = true;
    let store = Fake::start(move |line, _| {
        let words: Vec<&str> = line.split(' ').collect();
        reply(match words[..2] {
            ["lru_crawler", _] if std::mem::take(&mut is_busy) => {
                "BUSY currently processing crawler request\r\n".to_owned()
            }
            ["lru_crawler", _] => format!(
                "key=a%20b exp={hour} la=1 cas=1 fetch=no cls=1 size=70\r\n\
                 key=ever exp=-1 la=1 cas=2 fetch=no cls=1 size=70\r\n\
                 key=gone exp=-1 la=1 cas=3 fetch=no cls=1 size=70\r\n\
                 key=touched exp={hour} la=1 cas=4 fetch=no cls=1 size=70\r\nEND\r\n"
            ),
            ["ml", _] => "ERROR\r\n".to_owned(),
            ["mg", "YSBi"] => "VA 1 f7 c1 t3599 h0 l0\r\nx\r\n".to_owned(),
            ["mg", "ever"] => "VA 1 f7 c2 t-1 h0 l0\r\ny\r\n".to_owned(),
            ["mg", "touched"] => "VA 1 f7 c4 t-1 h0 l0\r\nz\r\n".to_owned(),
            _ => "EN\r\n".to_owned(),
        })
    });
    let cluster = cluster(&store);
    let read = read_all(&cluster, everything()).await.unwrap();
    // The listed expiry time is used, unless enough time has passed that the remaining seconds
    // imply one more than two seconds later.
    let expires = read[0].expires.unwrap();
    assert!(expires == hour || (hour + 3..=now() + 3599).contains(&expires), "{expires}, {hour}");
    let all =
        [entry("a b", "x", Some(expires)), entry("ever", "y", None), entry("touched", "z", None)];
    assert_eq!(read, all);
    let some = Which::Listed { prefix: b"ev".to_vec() };
    assert_eq!(read_all(&cluster, some).await.unwrap(), all[1..2]);
    let named = Which::Keys(vec![b"gone".to_vec(), b"ever".to_vec()]);
    assert_eq!(read_all(&cluster, named).await.unwrap(), all[1..2]);
}

/// Clients of the binary protocol can store items under such keys.
#[tokio::test]
async fn unencodable_key_is_refused_and_others_are_read() {
    clock::start();
    let start = || {
        Fake::start(|line, _| {
            reply(match line.split(' ').next() {
                Some("lru_crawler") => format!(
                    "key={} exp=-1 la=1 cas=1 fetch=no cls=1 size=300\r\n\
                     key=a exp=-1 la=1 cas=1 fetch=no cls=1 size=70\r\nEND\r\n",
                    "%20".repeat(187)
                ),
                Some("ml") => "ERROR\r\n".to_owned(),
                Some("mg") => "VA 1 f7 c1 t-1 h0 l0\r\nx\r\n".to_owned(),
                _ => "HD\r\n".to_owned(),
            })
        })
    };
    let old = start();
    let new = start();
    let (out, mut batches) = channel();
    let unread = read(&cluster(&old), everything(), out).await.unwrap();
    assert_eq!((unread.all(), unread.refused), (1, 1));
    assert!(matches!(unread.first_refused[0].error, Error::InvalidKey { .. }), "{unread:?}");
    assert_eq!(batches.recv().await, Some(vec![entry("a", "x", None)]));
    let these = Which::Keys(vec![vec![b' '; 187], b"a".to_vec()]);
    for which in [everything(), these] {
        let written =
            mirror(&cluster(&old), &cluster(&new), which, &EvictionTracker::default(), |_| {})
                .await
                .unwrap();
        assert_eq!((written.stored, written.refused), (1, 1));
    }
}

fn everything() -> Which {
    Which::Listed { prefix: Vec::new() }
}

/// Starts a store in which every item exists. `lists` handles the requests that list keys.
fn listing_by(mut lists: impl FnMut(&str) -> Act + Send + 'static) -> Fake {
    Fake::start(move |line, _| match line.starts_with("mg ") {
        true => reply("VA 1 f7 c1 t-1 h0 l0\r\nx\r\n"),
        false => lists(line),
    })
}

/// Starts a memcached server that responds to `lru_crawler metadump` with `dump`.
fn dumping(mut dump: impl FnMut() -> Act + Send + 'static) -> Fake {
    listing_by(move |line| if line.starts_with("ml ") { reply("ERROR\r\n") } else { dump() })
}

fn dumped(keys: &[&str]) -> String {
    keys.iter().map(|key| format!("key={key} exp=-1 la=1 cas=1 fetch=no cls=1 size=70\n")).collect()
}

async fn keys_read(store: &Fake, which: Which) -> Result<String, Error> {
    let read = read_all(&cluster(store), which).await?;
    Ok(read.iter().map(|entry| entry.key.escape_ascii().to_string()).collect::<Vec<_>>().join(" "))
}

const NO_LEADER: &str = "SERVER_ERROR no leader, not executed\r\n";

#[tokio::test]
async fn repeatedly_interrupted_listing_fails() {
    clock::start();
    for end in [|| Act::Close, || reply(dumped(&["a"]) + NO_LEADER)] {
        let ended = keys_read(&dumping(end), everything()).await;
        assert!(matches!(ended, Err(Error::ListingBroken { .. })), "{ended:?}");
    }
    let store = dumping(|| reply("ERROR metadump not allowed\r\n"));
    let refused = keys_read(&store, everything()).await.unwrap_err();
    assert!(refused.is_refusal() && refused.to_string().contains("does not list"), "{refused}");
    assert_eq!(keys_read(&dumping(|| reply("END\r\n")), everything()).await.unwrap(), "");
}

#[tokio::test]
async fn interrupted_listing_restarts_without_duplicates() {
    clock::start();
    let whole = dumped(&["b", "a", "c"]) + "END\r\n";
    let mut dumps = [reply(dumped(&["a", "b"]) + NO_LEADER), Act::Close, reply(whole)].into_iter();
    let store = dumping(move || dumps.next().unwrap());
    assert_eq!(keys_read(&store, everything()).await.unwrap(), "a b c");
}

#[tokio::test]
async fn listing_continues_after_a_failover() {
    clock::start();
    let mut answers = [
        reply("EN C\r\n"),
        reply("KY YQ== b s1 x-1\r\nEN CYQ==\r\n"),
        Act::Close,
        reply(NO_LEADER),
        reply("KY Yg== b s1 x-1\r\nEN CYg==\r\n"),
        reply("KY Yw== b s1 x-1\r\nEN\r\n"),
    ]
    .into_iter();
    let store = listing_by(move |_| answers.next().unwrap());
    assert_eq!(keys_read(&store, everything()).await.unwrap(), "a b c");
    let cursors: Vec<_> = commands(&store, "ml").iter().map(|ml| ml[18..].to_owned()).collect();
    assert_eq!(cursors, ["", " C", " CYQ==", " CYQ==", " CYQ==", " CYg=="]);
}

#[tokio::test]
async fn overlong_prefix_is_filtered_by_client() {
    clock::start();
    use base64::Engine as _;
    let key = |last: char| format!("{}{last}", "k".repeat(199));
    let line = |last| format!("KY {} b\r\n", base64::prelude::BASE64_STANDARD.encode(key(last)));
    let page = line('a') + &line('b') + "EN\r\n";
    let store = listing_by(move |_| reply(&page));
    let which = Which::Listed { prefix: key('b').into_bytes() };
    assert_eq!(keys_read(&store, which).await.unwrap(), key('b'));
    assert!(commands(&store, "ml")[0].split(' ').all(|word| word.len() <= 250));
}

/// Returns a listing with more keys than the channels and socket buffers can hold.
fn many_keys() -> String {
    (0..40_000).map(|n| format!("key={n:0200} exp=-1 size=70\n")).collect::<String>() + "END\r\n"
}

/// The source replies to nothing else while it sends its listing, like a memcached server whose
/// crawler holds a lock.
#[tokio::test]
async fn metadump_completes_before_items_are_requested() {
    use std::io::{BufRead, BufReader, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let time = Duration::from_secs(60);
    let options = Options {
        deadline: time,
        attempt_timeout: time,
        connect_timeout: time,
        ..Options::default()
    };
    let from = Cluster::with_servers(vec![listener.local_addr().unwrap()], options);
    let source = tokio::task::spawn_blocking(move || {
        for answer in ["ERROR\r\n".to_owned(), many_keys()] {
            let mut client = listener.accept().unwrap().0;
            client.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
            BufReader::new(&client).read_line(&mut String::new()).unwrap();
            client.write_all(answer.as_bytes()).unwrap();
        }
    });
    let (out, _batches) = channel();
    tokio::select! {
        biased;
        sent = source => sent.unwrap(),
        ended = read(&from, everything(), out) => panic!("{ended:?}"),
    }
}

#[tokio::test]
async fn read_stops_when_receiver_is_dropped() {
    clock::start();
    let store = dumping(|| reply(many_keys()));
    let keys = (0..10_000).map(|n: u32| n.to_string().into_bytes()).collect();
    for which in [everything(), Which::Keys(keys)] {
        let (out, _) = channel();
        let cluster = cluster(&store);
        let reading = tokio::time::timeout(Duration::from_secs(60), read(&cluster, which, out));
        assert_eq!(reading.await, Ok(Ok(Written::default())));
    }
}

#[test]
fn failed_read_closes_channel_before_returning() {
    // The first batch of keys is still being read when the listing fails.
    let page = "KY YQ== b\r\n".repeat(BATCH_ITEMS) + "EN CYQ==\r\n";
    let mut pages = [page, "CLIENT_ERROR not permitted\r\n".to_owned()].into_iter();
    let store = Fake::start(move |line, _| match line.starts_with("ml ") {
        true => reply(pages.next().unwrap()),
        false => Act::Silence,
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    clock::start_in(&runtime);
    let (out, mut batches) = channel();
    runtime.block_on(read(&cluster(&store), everything(), out)).unwrap_err();
    assert_eq!(batches.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
}

#[tokio::test]
async fn batch_may_exceed_deadline_while_replies_arrive() {
    clock::start();
    let store =
        Fake::start(|_, _| Act::Late(Duration::from_millis(50), "VA 1 f7 c1 t-1 h0 l0\r\nx\r\n"));
    let options = Options { deadline: Duration::from_secs(3), ..Options::default() };
    let cluster = Cluster::with_servers(vec![store.address], options);
    let keys = Which::Keys((0..64).map(|n: u32| n.to_string().into_bytes()).collect());
    let began = tokio::time::Instant::now();
    assert_eq!(read_all(&cluster, keys).await.unwrap().len(), 64);
    assert!(began.elapsed() > cluster.options().deadline);
}

/// Writes three items and returns how many count as evicted, if the store afterward reports these
/// statistics and has only the item `there`.
async fn evicted_by(evicts: &'static str, evictions: u64, bytes: u64) -> u64 {
    let mut stats = [(7, 0), (evictions, bytes)].into_iter();
    let store = Fake::start(move |line, _| {
        reply(match line {
            "stats settings" => format!("STAT evictions {evicts}\r\nEND\r\n"),
            "stats" => {
                let (evictions, bytes) = stats.next().unwrap();
                format!(
                    "STAT evictions {evictions}\r\nSTAT bytes {bytes}\r\nSTAT limit_maxbytes \
                     1000\r\nEND\r\n"
                )
            }
            _ if line.starts_with("txn ") => "ERROR\r\n".to_owned(),
            _ if line.starts_with("ms ") => "HD c1\r\n".to_owned(),
            _ if line.starts_with("mg there") => "VA 1 f7 c1 t-1 h0 l0\r\nx\r\n".to_owned(),
            _ => "EN\r\n".to_owned(),
        })
    });
    let (out, batches) = channel();
    let items = [("there", None), ("gone", None), ("expires", Some(now() + 2))];
    out.send(items.map(|(key, expires)| entry(key, "x", expires)).to_vec()).await.unwrap();
    drop(out);
    write_and_check(&cluster(&store), batches, false, |_| {}).await.unwrap().1
}

#[tokio::test]
async fn only_copied_items_that_a_full_store_has_lost_count_as_evicted() {
    clock::start();
    assert_eq!(evicted_by("on", 500, 10).await, 1);
    assert_eq!(evicted_by("on", 0, 990).await, 1, "a new leader counts anew");
    assert_eq!(evicted_by("on", 7, 990).await, 1, "a follower does not count");
    assert_eq!(evicted_by("on", 7, 10).await, 0, "a client has deleted it");
    assert_eq!(evicted_by("off", 7, 990).await, 0);
}

#[tokio::test]
async fn write_counts_outcome_of_each_item() {
    clock::start();
    let store = Fake::start(|line, value| match line.split(' ').nth(1) {
        Some("full") => reply("SERVER_ERROR out of memory storing object\r\n"),
        Some("there") if line.contains(" ME") => reply("NS\r\n"),
        _ => reply(if value == b"late" { "HD c2\r\n" } else { "HD c1\r\n" }),
    });
    let cluster = cluster(&store);
    let hour = now() + 3600;
    let mut items =
        vec![entry("a", "early", None), entry("full", "", None), entry("a", "late", Some(hour))];
    items.extend([entry("over", "", Some(1)), entry("there", "", None), entry("", "", None)]);
    let written = write_all(&cluster, items.clone(), true).await;
    assert_eq!((written.stored, written.kept, written.expired, written.refused), (2, 1, 1, 2));
    assert_eq!(written.all(), 6);
    let refused: Vec<_> = written.first_refused.iter().map(ToString::to_string).collect();
    assert!(refused.iter().any(|text| text.contains("`full`: the server answered")), "{refused:?}");
    let of_a = |log: Vec<String>| log.into_iter().filter(|line| line.starts_with("ms a "));
    let lines = ["ms a 5 c F7 T0 ME".to_owned(), format!("ms a 4 c F7 T{hour} ME")];
    assert_eq!(of_a(store.log()).collect::<Vec<_>>(), lines, "in their order");
    let written = write_all(&cluster, items, false).await;
    assert_eq!((written.stored, written.kept), (3, 0));
}

/// Starts a source store with one item in each invalidation state.
fn with_invalidated() -> Fake {
    Fake::start(|line, _| {
        reply(match line.split(' ').nth(1) {
            _ if line.starts_with("md") => "HD\r\n",
            Some("valid") => "VA 1 f7 c6 t-1 h0 l0\r\ny\r\n",
            Some("invalid") => "VA 1 f7 c7 t-1 h0 l0 X W\r\nx\r\n",
            Some("invalid-without-token") => "VA 1 f7 c0 t-1 h0 l0 X W\r\nx\r\n",
            Some("being-made") => "VA 1 f7 c8 t-1 h0 l0 Z X\r\nx\r\n",
            Some("place") => "VA 0 f7 c9 t60 h0 l0 Z\r\n\r\n",
            _ => "EN\r\n",
        })
    })
}

const IN_EACH_STATE: [&str; 5] =
    ["valid", "invalid", "invalid-without-token", "being-made", "place"];

fn these(keys: &[&str]) -> Which {
    Which::Keys(keys.iter().map(|key| key.as_bytes().to_vec()).collect())
}

fn commands(store: &Fake, command: &str) -> Vec<String> {
    store.log().into_iter().filter(|line| line.starts_with(command)).collect()
}

#[tokio::test]
async fn invalidated_items_are_skipped_and_stay_invalidated() {
    clock::start();
    let old = with_invalidated();
    let read = read_all(&cluster(&old), these(&IN_EACH_STATE)).await.unwrap();
    assert_eq!(read, [entry("valid", "y", None)]);
    assert_eq!(commands(&old, "md"), ["md invalid C7 I"]);

    let old = with_invalidated();
    let new = Fake::start(|_, _| reply("HD\r\n"));
    mirror(
        &cluster(&old),
        &cluster(&new),
        these(&IN_EACH_STATE),
        &EvictionTracker::default(),
        |_| {},
    )
    .await
    .unwrap();
    assert_eq!(commands(&new, "ms"), ["ms valid 1 c F7 T0 E6"]);
    assert_eq!(commands(&new, "md").len(), 4, "an older value is deleted");
    assert_eq!(commands(&old, "md"), ["md invalid C7 I"]);
}

#[tokio::test]
async fn a_refused_item_leaves_no_older_value() {
    clock::start();
    let old = Fake::start(|_, _| reply("VA 1 f7 c6 t-1 h0 l0\r\ny\r\n"));
    let new = Fake::start(|line, _| match line.starts_with("ms full") {
        true => reply("SERVER_ERROR out of memory storing object\r\n"),
        false => reply("HD\r\n"),
    });
    let which = these(&["full", "fits"]);
    let written =
        mirror(&cluster(&old), &cluster(&new), which, &EvictionTracker::default(), |_| {})
            .await
            .unwrap();
    assert_eq!((written.stored, written.refused), (1, 1));
    assert_eq!(commands(&new, "md"), ["md full"]);
}
