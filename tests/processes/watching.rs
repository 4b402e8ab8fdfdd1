//! Tests watches through the client library and `client watch`, as well as the lock waiters and
//! examples that use them.

#[path = "../../client/examples/configuration.rs"]
#[expect(dead_code, reason = "its `main`")]
mod configuration;
#[path = "../../client/examples/leader_election.rs"]
#[expect(dead_code, reason = "its `main`")]
mod leader_election;
#[path = "../../client/examples/service_discovery.rs"]
#[expect(dead_code, reason = "its `main`")]
mod service_discovery;

use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use client::transaction::{Found, Op, Transaction};
use client::watch::{Event, EventId, Update, Watch, WatchError, WatchOptions};
use client::{Cluster, Lock, LockOptions, Options};
use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::process::{Said, client_program, command, finish, signal};
use support::{Running, eventually};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

/// The library, for a test that is not async. Its tasks run on a thread of their own.
struct Library {
    runtime: std::sync::Arc<Runtime>,
    store: Cluster,
    _ends: tokio::sync::oneshot::Sender<()>,
}

impl Library {
    fn new(cluster: &TestCluster) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let runtime = std::sync::Arc::new(runtime);
        let (ends, ended) = tokio::sync::oneshot::channel();
        let theirs = runtime.clone();
        std::thread::spawn(move || theirs.block_on(ended));
        let options = Options { deadline: 3 * PATIENCE, ..Options::default() };
        Library { runtime, store: Cluster::new(vec![cluster.lb_client()], options), _ends: ends }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let ended = self.runtime.block_on(async { timeout(4 * PATIENCE, future).await });
        ended.expect("it does not end")
    }

    fn write(&self, db: u8, operations: impl IntoIterator<Item = Op>) {
        self.run(self.store.transact(&Transaction::in_database(db).then(operations))).unwrap();
    }
}

async fn events(watch: &mut Watch) -> Vec<Event> {
    loop {
        if let Update::Events(events) = watch.next().await.unwrap().unwrap() {
            return events;
        }
    }
}

fn number(item: Option<&Found>) -> i64 {
    item.unwrap().number().unwrap()
}

#[test]
fn listing_and_events_stay_exact_across_writes_and_failovers() {
    // Between them are more items than one page has.
    const FIRST: &str = "k/a";
    const LAST: &str = "k/z";
    let mut cluster = TestCluster::start(3);
    let library = Library::new(&cluster);
    let store = &library.store;
    let count = Transaction::new().then([Op::incr(FIRST, 1), Op::incr(LAST, 1)]);
    library.run(store.transact(&count)).unwrap();
    for n in 0..14 {
        library.run(store.set(format!("k/m{n}"), vec![b'x'; 1_000_000])).unwrap();
    }
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let writer = library.runtime.spawn({
        let store = store.clone();
        async move {
            while stopped.try_recv().is_err() {
                store.transact(&count).await.unwrap();
                sleep(Duration::from_millis(2)).await;
            }
        }
    });
    let mut watch = library.run(store.watch("k/", WatchOptions::list())).unwrap();
    let Some(Ok(Update::Items(listed))) = library.run(watch.next()) else { panic!("no items") };
    let mut counted = number(listed.get(FIRST));
    assert_eq!((listed.items().len(), number(listed.get(LAST))), (16, counted));
    let mirror = library.run(store.mirror("k/")).unwrap();
    let mut follow = |until: i64| {
        while counted < until {
            counted += 1;
            let events = library.run(events(&mut watch));
            let seen = events.iter().map(|it| (&it.key[..], number(it.item.as_ref())));
            let expected = [FIRST, LAST].map(|key| (key.as_bytes(), counted));
            assert_eq!(seen.collect::<Vec<_>>(), expected);
            let copy = mirror.snapshot();
            assert_eq!(number(copy.get(FIRST)), number(copy.get(LAST)));
        }
    };
    let written = || {
        let done = library.run(store.transact(&Transaction::new().then([Op::get(FIRST)])));
        number(done.unwrap().results[0].item())
    };
    for _ in 0..2 {
        follow(written() + 5);
        let leader = cluster.wait_for_leader(PATIENCE);
        cluster.kill9(&leader);
        let at_least = written() + 5;
        follow(at_least);
        assert!(number(library.run(mirror.sync()).unwrap().get(FIRST)) >= at_least);
        cluster.start_server(&leader);
    }
    stop.send(()).unwrap();
    library.run(writer).unwrap();
    follow(written());
    assert_eq!(number(library.run(mirror.sync()).unwrap().get(LAST)), written());
}

fn start_client(cluster: &TestCluster, words: &[&str]) -> (Running, Said) {
    let mut child = Running::start(client(cluster, words).stdout(Stdio::piped()));
    let said = Said::by(&mut child);
    (child, said)
}

fn client(cluster: &TestCluster, words: &[&str]) -> std::process::Command {
    let lb = cluster.lb_client().to_string();
    command(client_program(), cluster.cwd(), &[&["--lb", &lb, "--timeout", "60s"], words].concat())
}

/// The id of the next line, and its other words.
fn line(said: &Said) -> (String, String) {
    let line = said.next().unwrap();
    line.split_once(' ').map(|(id, rest)| (id.to_owned(), rest.to_owned())).unwrap()
}

#[test]
fn commands_locks_and_examples_use_watches() {
    let cluster = TestCluster::start_with(1, "--history-size 64k");
    let library = Library::new(&cluster);
    the_examples_run(&library);
    let id = the_command_prints_and_resumes(&cluster, &library);
    a_waiter_asks_for_the_lock_only_when_it_is_free(&cluster, &library);

    let mut watch = library.run(library.store.watch("app/", WatchOptions::now())).unwrap();
    for _ in 0..8 {
        library.write(0, [Op::set("other", [0; 20_000])]);
    }
    let error = library.run(watch.next()).unwrap().unwrap_err();
    assert!(matches!(error, WatchError::TooOld { oldest, .. } if oldest > id), "{error}");
    let resume = ["watch", "app/", "--from", &id.to_string()];
    finish(&mut client(&cluster, &resume)).expect(1).complains("the watch is too old");

    // A waiter whose watch ends looks at intervals.
    let lock = library.run(Lock::acquire(&library.store, "job", for_long())).unwrap();
    let (mut waiter, _) = start_client(&cluster, &["lock", "job", "--", "true"]);
    until_one_waits(&cluster);
    cluster.store("config set history-size 0").expect(0);
    let refused = library.run(library.store.watch("app/", WatchOptions::now()));
    assert_eq!(refused.unwrap_err(), WatchError::NoHistory);
    assert_eq!(library.run(lock.release()), Ok(true));
    assert_eq!(waiter.end().code(), Some(0));
}

fn the_examples_run(library: &Library) {
    let store = &library.store;
    let mut said = Vec::new();
    library.run(configuration::run(store, |line| said.push(line))).unwrap();
    library.run(service_discovery::run(store, |line| said.push(line))).unwrap();
    library.run(leader_election::run(store, |line| said.push(line))).unwrap();
    let expected = [
        "the service starts with db-1:5432",
        "the service changes to db-2:6432",
        "without settings, it uses localhost:5432",
        r#"two have started: ["10.0.0.1:80", "10.0.0.2:80"]"#,
        r#"web-1 has left: ["10.0.0.2:80"]"#,
        "web-2 has crashed: []",
        "ada leads",
        "nobody leads",
        "bob leads",
        "nobody leads",
        "bob's token is larger than ada's: true",
    ];
    assert_eq!(said, expected);
}

/// Returns an id that it has printed.
fn the_command_prints_and_resumes(cluster: &TestCluster, library: &Library) -> EventId {
    library.write(3, [Op::set("app/a", "1")]);
    let (mut watcher, said) = start_client(cluster, &["watch", "app/", "--db", "3", "--list"]);
    assert_eq!(said.next().unwrap(), "- set app/a 1");
    let (listed, bookmark) = line(&said);
    assert_eq!(bookmark, "bookmark app/");
    library.write(0, [Op::set("app/elsewhere", "1")]);
    library.write(3, [Op::set("app/a", "two\nlines"), Op::hash_set("app/h", "name", "Ada")]);
    let (first, event) = line(&said);
    assert_eq!(event, r"set app/a two\nlines");
    assert_eq!(line(&said).1, "set app/h name=Ada");
    library.write(3, [Op::command(["PEXPIRE", "app/h", "200"])]);
    assert!(line(&said).1.starts_with("deadline app/h 1"));
    assert_eq!(line(&said).1, "expire app/h");
    signal(watcher.id(), Signal::SIGTERM);
    assert_eq!((watcher.end().signal(), said.next()), (Some(Signal::SIGTERM as i32), None));

    // It ends with its reader, although no further event comes.
    let pipe =
        format!("client --lb {} watch app/ --db 3 --from {first} --json", cluster.lb_client());
    let pipe = format!("set -o pipefail; {pipe} --timeout 60s | head -n 1");
    let resumed = finish(&mut command("bash", cluster.cwd(), &["-c", &pipe])).expect(0);
    resumed.says(r#""event":"set","key":"app/h","hash":{"name":"Ada"}"#);

    let script = r#"echo "$STORE_WATCH_KEY $(cat)"; exit 9"#;
    let words = ["watch", "app/", "--db", "3", "--from", &listed, "--", "sh", "-c", script];
    let failed = finish(&mut client(cluster, &words)).expect(9);
    assert_eq!(failed.complains(&format!("use --from {listed}")).out, "app/a two\nlines\n");
    first.parse().unwrap()
}

fn for_long() -> LockOptions {
    LockOptions { ttl: Duration::from_secs(3600), ..LockOptions::default() }
}

fn until_one_waits(cluster: &TestCluster) {
    eventually("it is in the queue", PATIENCE, || match cluster.client("get job.queue") {
        found if found.code == 0 => Ok(()),
        found => Err(found.err),
    });
}

fn a_waiter_asks_for_the_lock_only_when_it_is_free(cluster: &TestCluster, library: &Library) {
    let lock = library.run(Lock::acquire(&library.store, "job", for_long())).unwrap();
    let (mut waiter, said) = start_client(cluster, &["lock", "job", "--", "echo", "mine"]);
    until_one_waits(cluster);
    let gets = || cluster.connect("srv-1").stats().unwrap()["cmd_get"].clone();
    // Without a watch, it would look thirty times in this time.
    eventually("it stops looking", PATIENCE, || {
        let before = gets();
        std::thread::sleep(Duration::from_millis(1500));
        Some(gets()).filter(|after| *after == before).ok_or(format!("more than {before} gets"))
    });
    // The waiter learns by its watch that it has lost its place.
    library.run(library.store.delete("job.queue")).unwrap();
    until_one_waits(cluster);
    assert_eq!(library.run(lock.release()), Ok(true));
    assert_eq!((said.next().as_deref(), waiter.end().code()), (Some("mine"), Some(0)));
}
