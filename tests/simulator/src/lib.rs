//! A deterministic simulator that runs an entire cluster on virtual time. Run it with `cargo
//! simulate`.
//!
//! A single seed determines the servers, their timing, the requests and the faults. The same seed
//! produces the same sequence of events on every machine, so any failure can be reproduced. A run
//! uses one thread, never sleeps, and uses no real clocks, sockets or files.
//!
//! # What is real
//!
//! The simulator runs the production server loop (`replica::control`), including the Raft core, the
//! driver, the codecs, the keystore and the format of the keystore-file. All decisions about
//! checkpoints, snapshots, full disks, membership, shutdown and starting from a damaged disk are
//! made by production code. The load balancer and its router are also real, apart from their
//! sockets. A simulated host provides the devices through which the loop performs I/O. These
//! modules simulate everything else:
//!
//! | module | simulates |
//! | --- | --- |
//! | `queue`, `clock`, `time` | virtual time; clocks that drift and jump; the cluster's time |
//! | `links` | the links between hosts, with production code deciding who connects to whom |
//! | `dials` | the connections that followers use to detect their leader's exit |
//! | `network` | latency, loss, duplication, delay, reordering and partitions |
//! | `paths` | slow and lossy paths, and the measurements that links take on them |
//! | `disk` | the log-file and keystore-file as recovery finds them; a crash keeps all synced data and possibly some unsynced data |
//! | `rot` | unreadable data: entry and vote records, the end of the log, bits of a checkpoint |
//! | `lost_writes` | batches that the disk reported as synced but did not store |
//! | `host`, `process`, `life`, `storage` | a server process and its machine |
//! | `logs` | the readers of the servers' diagnostic logs |
//! | `clients`, `answers`, `nameless`, `traffic` | memcached clients with pipelines, cas tokens and noreply |
//! | `transactions` | those clients' transactions, `WATCH` and scripts, in both client library and Redis form |
//! | `watchers` | clients that list items and follow changes at any server or load balancer |
//! | `jobs` | producers, workers, subscribers and caching clients, and the sockets of their real connections |
//! | `balancers`, `control` | the load balancers' disks and clocks, and their links to the hosts |
//! | `client_port`, `routing` | the load balancers' client connections, and the path of requests to the servers and back |
//! | `one_process`, `logins` | hosts that run `store redis-server`: two nodes in one process, with a password |
//! | `connection` | the socket, client and service around one real connection, separately from the cluster |
//! | `shards` | the servers, load balancers, links and operators of a sharded deployment, separately from the main cluster |
//! | `operator` | operators who remove servers and transfer leadership |
//! | `versions` | a rolling upgrade from the previous release, and its rollback |
//! | `old_log` | the files that the servers of an old release have left |
//! | `admin` | how new servers respond to load balancers; which changes and faults are allowed |
//! | `nemesis` | the faults listed in [`Fault`] |
//! | `restarts`, `greed` | servers that restart soon after a crash; greedy clients |
//! | `transfers` | leaders that restart while sending a snapshot |
//! | `absence` | a server that is absent for minutes |
//! | `regions` | standbys in a distant region, and switchovers |
//! | `rivals` | which cluster yields after a recovery, and what the survivor reports |
//! | `busy` | clients that rarely pause |
//! | `ending` | the end of all faults, and the recovery |
//! | `late_minority` | a recovery in which some servers return only after the others are serving |
//!
//! # What is checked
//!
//! - After every turn (loop iteration) of every Raft core, the invariants in `raft::invariants`
//!   hold, and all replicas have applied the same entries.
//! - Only eligible servers campaign and vote (see `votes`), and every checkpoint has a reason.
//! - No repair lowers fault tolerance (see `repairs`).
//! - Logs and data directories stay bounded (see `bounds`).
//! - Digests and checkpoints are wrong only after a bit flip (see `integrity`).
//! - Every member can read what the leader writes (see `versions`). An old log is replayed under its
//!   own rules, and no request is served under them (see `old_log`).
//! - The cluster settings are the same on every node (see `settings`).
//! - Nothing that depends on an uncommitted entry leaves a leader, and undoing such entries gives
//!   the state of a follower (see `undo`).
//! - No load balancer returns data that was read by a deposed leader (see `mandates`).
//! - The sentinels agree on one master and keep it while it is healthy (see `master`).
//! - Messages lead to progress, and none is repeated without a pause (see `silence`). No leader
//!   withholds entries (see `busy`).
//! - Within 30 virtual seconds of the last fault, all replicas have applied the same entries, every
//!   server and load balancer serves writes and reads, and every request has been answered. The
//!   leader must then stay the same for two seconds.
//! - In runs in which one server is slow, or all are slow at times, client latency stays within
//!   limits (see `slow`).
//! - The clients' history is linearizable according to two independent checkers (see `oracle`). A
//!   single order of all operations must explain every reply and respect real time. No acknowledged
//!   write is lost, no refused write takes effect, no write is applied twice, and a get of several
//!   keys reads one snapshot.
//! - Each transaction has the effects and the reply that a naive model produces at its position in
//!   that order, and `WATCH` misses no change.
//! - Watchers receive exactly the events that the naive model produces, and catch up at the end.
//! - A queue element reaches one blocked client, and a message reaches each subscriber, once (see
//!   `oracle/jobs`).
//! - No client-side cache misses an invalidation (see `jobs/cacher.rs`).
//! - A write goes to the database that results from the preceding swaps (see `oracle/swaps.rs`).
//! - Each slot has one owner, and a shard stores and serves only its own keys. Neither a move
//!   nor an operator's command loses a key, and every lost shard can be repaired (see `shards`).
//! - A write that is forwarded between shards takes effect once, and in the order of its connection,
//!   even while its slot or database moves (see `shards/forwarding`).
//! - All keystores match a naive model, including cas tokens and flags. Locks survive eviction,
//!   flushes and prefix deletes.
//!
//! # Planted bugs
//!
//! To test the simulator itself, well-known bugs can be planted in the production code with a patch
//! (see [`mutants`]) or in the simulated components with a switch ([`BUGS`]). `cargo simulate --bug
//! all` checks that each is found within [`CATCH_WITHIN`] seeds.
//!
//! # What is not simulated
//!
//! - The bytes of the log-file, whose corruption is covered by its own tests.
//! - QUIC.
//! - Replies that a load balancer produces itself: its port, `get-servers` and `stats`.
//! - The loop that drives the decisions of a server that has not joined a cluster yet. A simplified
//!   loop replaces it.
//!
//! # Kinds of runs
//!
//! Clients send all kinds of reads and writes, including multi-key, pipelined and noreply requests.
//! They connect to the leader, to an arbitrary server or to a load balancer. Two runs in five also
//! have transactions, and half of those use collections. Nearly half of all runs have watchers, and
//! one in five has queues and channels.
//!
//! Some bugs appear only under special conditions, so some seeds select a special kind of run:
//!
//! | one run in | has |
//! | ---: | --- |
//! | 5 | hosts whose two nodes share a process |
//! | 8 | a separate simulation of forming a sharded deployment, which runs before the main cluster |
//! | 8 | a separate simulation of moving slots between shards, which runs before the main cluster |
//! | 8 | a separate simulation of operators who reshape and repair a sharded deployment, which runs before the main cluster |
//! | 8 | a separate simulation of plain clients whose requests are forwarded between shards, which runs before the main cluster |
//! | 10 | many concurrent transactions and a small session table, so the leader executes most transactions on top of entries that it has not applied |
//! | 12 | a rolling upgrade from the previous release |
//! | 13 | followers that crash repeatedly, leaders that fail gradually, or damaged logs after a power failure |
//! | 16 | servers that start from the log of an old release |
//! | 16 | standbys in another region |
//! | 20 | clients that rarely pause, which is the only case in which a leader batches its appends to some followers |
//! | 40 | a server that is absent until it needs a snapshot |
//! | 40 | no fault except a slow disk, CPU, network or log reader, which clients must barely notice |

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
mod old_log;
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
mod shards;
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
mod undo;
mod unlogged;
mod versions;
mod votes;
mod watch;
mod watchers;
mod world;

pub use bugs::{BUGS, Bug};
pub use connection::play as play_connection;
pub use faults::{ALL_FAULTS, Fault, FaultSet};
pub use hunt::{CATCH_WITHIN, Catch, Hunt, Tally, catch, on_a_runner, shrink};
pub use jobs::JobCounts;
pub use oracle::{Counts, Violation};
pub use run::{Options, Report, play_shards, run};
pub use shards::ShardCounts;
pub use slow::{SLOW, Slow};
pub use watchers::WatchCounts;
