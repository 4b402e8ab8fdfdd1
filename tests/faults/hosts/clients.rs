//! The clients of a run: one per host, and one that follows the sentinels. They record every reply
//! in the [`Ledger`] and never retry.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use support::resp::Redis;

use super::access::{Access, PORT, ask, elements};
use super::ledger::Ledger;
use crate::nemesis::dice::Dice;

/// The pause of a client between two commands.
const PAUSE: Duration = Duration::from_millis(80);

/// The errors by which a command has had no effect.
const REFUSALS: [&str; 3] = ["-LOADING ", "-TRYAGAIN ", "-MISCONF "];

#[derive(Default)]
struct Shared {
    ledger: Mutex<Ledger>,
    next_element: AtomicU64,
    /// Each client holds this for reading while it has a command under way.
    active: RwLock<()>,
    stop: AtomicBool,
}

pub(super) struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    pub(super) fn start(access: &Arc<Access>, hosts: usize, sentinel: bool, seed: u64) -> Clients {
        let shared = Arc::<Shared>::default();
        let mut dice = Dice::new(seed);
        let threads = (0..hosts).map(Some).chain(sentinel.then_some(None)).map(|host| {
            let client = Client {
                host,
                access: Arc::clone(access),
                shared: Arc::clone(&shared),
                dice: Dice::new(dice.below(u64::MAX)),
            };
            thread::spawn(|| client.run())
        });
        Clients { threads: threads.collect(), shared }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.shared.ledger.lock().unwrap()
    }

    /// Waits for the commands that are under way.
    pub(super) fn await_replies(&self) {
        drop(self.shared.active.write().unwrap());
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            assert!(thread.join().is_ok() || thread::panicking(), "a client has panicked");
        }
    }
}

struct Client {
    /// `None`: the master that a sentinel names.
    host: Option<usize>,
    access: Arc<Access>,
    shared: Arc<Shared>,
    dice: Dice,
}

impl Client {
    fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut current = None;
        while !shared.stop.load(Ordering::Relaxed) {
            thread::sleep(if current.is_some() { PAUSE } else { 2 * PAUSE });
            let Some((ip, mut connection)) = current.take().or_else(|| self.connect()) else {
                continue;
            };
            let _active = shared.active.read().unwrap();
            let is_admitted = self.access.admitted().values().any(|admitted| *admitted == ip);
            if is_admitted && self.send_command(ip, &mut connection) {
                current = Some((ip, connection));
            }
        }
    }

    fn connect(&mut self) -> Option<(Ipv4Addr, Redis)> {
        let admitted = self.access.admitted();
        let ip = match self.host {
            Some(host) => *admitted.get(&host)?,
            None => {
                self.access.master(self.dice.pick(&Vec::from_iter(admitted.into_values()))?).ok()?
            }
        };
        // A host that has just started is the likeliest to have old users.
        if let Some(login) = self.access.intruder(ip) {
            self.shared
                .ledger
                .lock()
                .unwrap()
                .violations
                .push(format!("{ip} serves after {login}"));
        }
        let mut connection = self.access.log_in(ip, PORT).ok()?;
        let library = self.dice.pick(&["redis-py", "go-redis(,go1.24.0)"])?;
        ask(&mut connection, &format!("CLIENT SETINFO LIB-NAME {library}")).ok()?;
        Some((ip, connection))
    }

    /// Returns whether the connection can be used again.
    fn send_command(&mut self, ip: Ipv4Addr, connection: &mut Redis) -> bool {
        let element = self.shared.next_element.fetch_add(1, Ordering::Relaxed);
        let known_length = self.shared.ledger.lock().unwrap().length;
        let (command, argument) = match self.dice.below(12) {
            0 | 1 => ("LLEN list", String::new()),
            2..=4 => ("RPUSH jobs", format!(" {element}")),
            5 => ("LPOP jobs", String::new()),
            6 => ("BLPOP jobs", " 0.1".to_owned()),
            // A torn write of this value differs from a whole one in a single bit.
            7 => ("SET bitmap", format!(" {0}\u{1}{0}", "\0".repeat(6000))),
            _ => ("RPUSH list", format!(" {element}")),
        };
        let reply = self.access.ask_owner(connection, &format!("{command}{argument}"));
        let mut ledger = self.shared.ledger.lock().unwrap();
        let number = |reply| elements(reply).last()?.trim_start_matches(':').parse::<usize>().ok();
        match (command, reply.as_deref().map(|reply| (reply, number(reply)))) {
            ("LLEN list", Ok((_, Some(length)))) => ledger.observe(length, known_length),
            ("RPUSH list", Ok((_, Some(place)))) => {
                ledger.observe(place, known_length + 1);
                ledger.acknowledge(element, place);
            }
            ("RPUSH jobs", Ok((_, Some(_)))) => ledger.jobs.pushed.extend([element]),
            ("LPOP jobs" | "BLPOP jobs", Ok((_, Some(job)))) => ledger.jobs.popped.push(job as u64),
            ("LPOP jobs" | "BLPOP jobs", Ok(("nil", _))) | ("SET bitmap", Ok(("+OK", _))) => {}
            (_, Ok((reply, _))) => ledger.violations.push(format!("{command} at {ip}: {reply}")),
            (_, Err(error)) => {
                let report = format!("{command} at {ip}: {error}");
                let is_reply = error.starts_with('-');
                if REFUSALS.iter().any(|code| error.starts_with(code)) {
                    ledger.refused.insert(element);
                } else if is_reply && !error.starts_with("-UNKNOWN ") {
                    ledger.violations.push(report.clone());
                } else if command.contains("POP") {
                    ledger.jobs.unanswered_pops += 1;
                }
                if is_reply && command != "BLPOP jobs" {
                    ledger.errors.push(report);
                }
            }
        }
        reply.is_ok()
    }
}
