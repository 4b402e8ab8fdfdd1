//! Tests clients without a cluster mode, whose requests the load balancers forward.

mod spread;
mod whole;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use support::resp::{Redis, ask_all};

use super::Deployment;

const LOGIN: &str = "default secret";

/// Starts a cluster with a password, and grows it to `shards`. All databases are whole on the first.
fn grown(shards: u16) -> Deployment {
    let deployment = Deployment::start("--requirepass secret");
    client(&deployment, 1, 0).expect(&[("SET old 1", "+OK")]);
    deployment.0.store(&format!("up --servers 1 --shards {shards}")).expect(0);
    client(&deployment, 2, 0).expect(&[("DEL old", ":1")]);
    deployment
}

/// Like [`grown`], with database 0 spread over two shards.
fn spread() -> Deployment {
    let deployment = grown(2);
    deployment.0.store("shards spread --force").expect(0);
    deployment
}

/// Connects to the load balancer of `shard`, and selects `db`.
fn client(deployment: &Deployment, shard: u16, db: u16) -> Redis {
    let mut client = deployment.connect(shard);
    assert_eq!(ask_all(&mut client, &format!("AUTH secret; SELECT {db}")), "+OK; +OK");
    client
}

/// Runs the `store` commands in `lines`. Meanwhile, it calls `work` with 1, 2, 3 and so on, in one
/// thread for each of the `clients`. Returns the number of calls in each thread.
fn work_during<const N: usize>(
    deployment: &Deployment,
    lines: &[&str],
    clients: [Redis; N],
    work: impl Fn(usize, &mut Redis, usize) + Sync,
) -> [usize; N] {
    /// Ends the threads even if a command fails.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let (is_over, work) = (&AtomicBool::new(false), &work);
    thread::scope(|scope| {
        let mut numbers = 0..;
        let threads = clients.map(|mut client| {
            let number = numbers.next().unwrap();
            scope.spawn(move || {
                let mut is_last = |round: &usize| {
                    let is_last = is_over.load(Ordering::Relaxed);
                    work(number, &mut client, *round);
                    is_last
                };
                (1..).find(&mut is_last).unwrap()
            })
        });
        let stop = Stop(is_over);
        lines.iter().for_each(|line| _ = deployment.0.store(line).expect(0));
        drop(stop);
        threads.map(|thread| thread.join().unwrap())
    })
}
