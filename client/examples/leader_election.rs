//! Shows leader election with a lock. The candidate that holds the lock is the leader, and
//! observers watch the lock to learn who that is.
//!
//! ```text
//! store up
//! cargo run -p store-client --example leader_election [-- LOAD_BALANCER]
//! ```
//!
//! When the first leader resigns, the next one takes over immediately. If a leader crashes instead,
//! the next one takes over when the lock expires.

use std::error::Error;

use store_client::watch::{Update, Watch, WatchOptions};
use store_client::{Cluster, Lock, LockOptions, Options};
use tokio::sync::oneshot;

const ELECTION: &str = "example/scheduler";

/// The key of the lock's item. Its value is the holder's description, followed by a space, `#` and
/// a number.
const KEY: &str = "example/scheduler.lock";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let lb = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5002".to_owned());
    run(&Cluster::new(vec![lb.parse()?], Options::default()), |line| println!("{line}")).await
}

pub(crate) async fn run(
    store: &Cluster,
    mut print_line: impl FnMut(String),
) -> Result<(), Box<dyn Error>> {
    let mut observer =
        Observer { watch: store.watch(KEY, WatchOptions::now()).await?, leader: None };

    let (resign_ada, resigns) = oneshot::channel();
    let ada = tokio::spawn(candidate(store.clone(), "ada", resigns));
    print_line(observer.next_change().await?);

    let (resign_bob, resigns) = oneshot::channel();
    let bob = tokio::spawn(candidate(store.clone(), "bob", resigns));
    drop(resign_ada);
    print_line(observer.next_change().await?);
    print_line(observer.next_change().await?);

    drop(resign_bob);
    print_line(observer.next_change().await?);
    print_line(format!("bob's token is larger than ada's: {}", ada.await?? < bob.await??));
    Ok(())
}

/// Waits to become the leader, then leads until it resigns or loses the lock. Returns the fencing
/// token, which a leader should attach to its writes to other systems.
async fn candidate(
    store: Cluster,
    name: &str,
    resigns: oneshot::Receiver<()>,
) -> Result<u64, store_client::Error> {
    let options = LockOptions { holder: name.to_owned(), ..LockOptions::default() };
    let mut lock = Lock::acquire(&store, ELECTION, options).await?;
    let token = lock.token();
    tokio::select! {
        // A real leader would do its work in this branch, which is cancelled if the lock is lost.
        _ = resigns => drop(lock.release().await?),
        () = lock.lost() => eprintln!("{name} no longer leads"),
    }
    Ok(token)
}

/// Tracks the current leader. Unlike a mirror, a watch reports every leader, however briefly it
/// led.
struct Observer {
    watch: Watch,
    leader: Option<String>,
}

impl Observer {
    async fn next_change(&mut self) -> Result<String, Box<dyn Error>> {
        while let Some(update) = self.watch.next().await {
            let Update::Events(events) = update? else { continue };
            let Some(last) = events.iter().rfind(|event| event.key == KEY.as_bytes()) else {
                continue;
            };
            let value = last.value().map(String::from_utf8_lossy);
            let leader = value.and_then(|value| Some(value.rsplit_once(" #")?.0.to_owned()));
            // Ignore renewals, which store the same value again.
            if leader != self.leader {
                self.leader = leader;
                return Ok(format!("{} leads", self.leader.as_deref().unwrap_or("nobody")));
            }
        }
        Err("the watch has ended".into())
    }
}
