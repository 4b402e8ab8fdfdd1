//! A whole cluster on virtual time: `cargo simulate`.
//!
//! One number, the seed, determines everything: the servers, their timings, the requests and the
//! faults. The same seed gives the same run, event by event, on every machine, so it reproduces any
//! failure. A run uses one thread, and neither sleeps nor uses clocks, sockets or files.
//!
//! # What is real
//!
//! The server's own loop (`replica::control`) runs here, with the Raft core, the driver, the codecs,
//! the keystore and the format of the keystore-file. So do all decisions about checkpoints,
//! snapshots, full disks, members, stops, and starts from a damaged disk. The load balancer and its
//! router are also the real ones, without their sockets. A simulated host provides the devices of
//! the loop. The modules simulate the rest:
//!
//! | module | stands for |
//! | --- | --- |
//! | `queue`, `clock`, `time` | virtual time; clocks that drift and jump; the cluster's time |
//! | `links` | the links between hosts, by the server's own decision who dials whom |
//! | `dials` | the connections by which followers watch their leader |
//! | `network` | latency, loss, duplicates, delay, reordering, cuts |
//! | `paths` | slow and lossy paths, and what links measure on them |
//! | `disk` | the log-file and keystore-file as recovery finds them; a crash keeps all synced data, and perhaps a part of the rest |
//! | `rot` | unreadable data: records of entries and votes, the log's end, bits of a checkpoint |
//! | `lost_writes` | batches that the disk has reported as synced, but not stored |
//! | `host`, `process`, `life`, `storage` | a server process and its machine |
//! | `logs` | the readers of the servers' logs |
//! | `clients`, `answers`, `nameless`, `traffic` | memcached clients with pipelines, cas tokens, noreply |
//! | `transactions` | their transactions, `WATCH` and scripts, in the forms of the library and of Redis |
//! | `watchers` | clients that list items and follow changes, at any server or load balancer |
//! | `jobs` | producers, workers, subscribers and clients with caches, and the sockets of their real connections |
//! | `balancers`, `control` | the load balancers' disks and clocks, and their links to the hosts |
//! | `client_port`, `routing` | the connections of their clients, and the way of requests to the servers and back |
//! | `one_process`, `logins` | the hosts of `store redis-server`: two nodes in one process, with a password |
//! | `connection` | the socket, client and service around one real connection, apart from the cluster |
//! | `operator` | operators who remove servers and transfer leadership |
//! | `versions` | servers that return with an earlier or later release |
//! | `admin` | how fresh servers react to load balancers; which changes and faults are allowed |
//! | `nemesis` | the faults, by [`Fault`] |
//! | `restarts`, `greed` | servers that return soon after a crash; greedy clients |
//! | `transfers` | leaders that restart while they send a snapshot |
//! | `absence` | a server that stays away for minutes |
//! | `regions` | standbys in a distant region, and switchovers |
//! | `rivals` | which cluster gives way after a recovery, and what the survivor reports |
//! | `busy` | clients that hardly pause |
//! | `ending` | the end of all faults, and the recovery |
//! | `late_minority` | a recovery in which some servers return only when the others serve |
//!
//! # What is checked
//!
//! - After every turn of every core: the invariants of Raft (`raft::invariants`), and that all
//!   replicas apply the same entries.
//! - Which servers campaign and vote (see `votes`), and why they write checkpoints.
//! - No repair lowers fault tolerance (see `repairs`).
//! - Logs and folders stay bounded (see `bounds`).
//! - Digests and checkpoints are wrong only after a flipped bit (see `integrity`).
//! - The cluster's settings are equal everywhere (see `settings`).
//! - No load balancer passes on what a deposed leader has read (see `mandates`).
//! - Sentinels agree on one master, and keep it while it is sound (see `master`).
//! - The number of messages (see `silence`): they must lead to something, and nothing is repeated
//!   without a pause. No leader holds entries back (see `busy`).
//! - At the end: within 30 virtual seconds after the last fault, all replicas have applied the same
//!   entries, every server and load balancer writes and reads, and no request is unanswered. Then
//!   the leader must stay for two seconds.
//! - In some runs one server is slow, or all are at times. Then the delays for clients are checked
//!   (see `slow`).
//! - The clients' history, by two independent checkers (see `oracle`). One order of all operations
//!   must explain every answer and respect real time. No acknowledged write is lost, no refused one
//!   takes effect, none is applied twice, and a get of several keys is one snapshot.
//! - Each transaction has the effects and the reply that a naive model gives at its place in that
//!   order, and a `WATCH` misses no change.
//! - Watchers get exactly the events that the naive model gives, and catch up at the end.
//! - An element reaches one waiter, and a message each subscriber, once (see `oracle/jobs`).
//! - A client's cache loses no invalidation (see `jobs/cacher.rs`).
//! - A write finds the database that the swaps before it have left (see `oracle/swaps.rs`).
//! - All keystores equal a naive model, including cas tokens and flags. Locks outlast eviction,
//!   flushes and deletes of a prefix.
//!
//! # Planted bugs
//!
//! Famous bugs can be planted: in the product by a patch (see [`mutants`]), in the simulated parts
//! by a switch ([`BUGS`]). Each must be found within [`CATCH_WITHIN`] seeds: `cargo simulate --bug
//! all`.
//!
//! # What is not simulated
//!
//! - the bytes of the log-file: its own tests damage those
//! - QUIC
//! - answers that a load balancer gives by itself: its port, `get-servers`, `stats`
//! - the loop around the decisions of a server that is in no cluster yet: a simple one stands in
//!
//! # Kinds of runs
//!
//! Clients send reads and writes of all kinds, also of several keys, in pipelines and without
//! reply. They talk to the leader, to any server, or to a load balancer. In two runs of five, they
//! also send transactions, in half of those also for collections. Nearly half of the runs have
//! watchers, and one in five has queues and channels.
//!
//! Some bugs need a special kind of run, so some seeds play one:
//!
//! | one run in | has |
//! | ---: | --- |
//! | 5 | hosts whose two nodes share a process |
//! | 10 | many transactions at once, and little room for sessions. A leader then runs most of them on entries that it has not applied |
//! | 13 | followers that crash again and again, leaders that fail step by step, or damaged logs after a power cut |
//! | 16 | standbys in another region |
//! | 20 | clients that hardly pause. Only then does a leader batch its appends to some followers |
//! | 40 | a server that stays away until it needs a snapshot |
//! | 40 | no fault, but a slow disk, processor, network or reader of logs. Clients must hardly notice |

mod absence;
mod admin;
mod answers;
mod balancers;
mod bounds;
mod bugs;
mod busy;
mod catch_up;
mod checkpoints;
mod client_port;
mod clients;
mod clock;
mod connection;
mod control;
mod devices;
mod dials;
mod disk;
mod ending;
mod event;
mod faults;
mod greed;
mod history;
mod host;
mod hunt;
mod incarnations;
mod integrity;
mod jobs;
mod late_minority;
mod life;
mod links;
mod logins;
mod logs;
mod lost_writes;
mod mandates;
mod master;
pub mod mutants;
mod nameless;
mod names;
mod nemesis;
mod network;
mod one_process;
mod operator;
mod oracle;
#[cfg(test)]
mod outages;
mod paths;
mod plan;
mod process;
mod queue;
mod regions;
mod repairs;
mod restarts;
mod rivals;
mod rng;
mod rot;
mod routing;
mod run;
mod settings;
mod silence;
mod slow;
mod steady;
mod storage;
mod time;
mod trace;
mod traffic;
mod transactions;
mod transfers;
mod turns;
mod unlogged;
mod versions;
mod votes;
mod watch;
mod watchers;
mod world;

pub use bugs::{BUGS, Bug};
pub use faults::{ALL_FAULTS, Fault, FaultSet};
pub use hunt::{CATCH_WITHIN, Catch, Hunt, Tally, catch, on_a_runner, shrink};
pub use jobs::JobCounts;
pub use oracle::{Counts, Violation};
pub use run::{Options, Report, run};
pub use slow::{SLOW, Slow};
pub use watchers::WatchCounts;
