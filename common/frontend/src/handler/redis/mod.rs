//! The handler for Redis clients. [`RedisHandler`] owns the state of everything that a client has
//! in progress, and decides the order in which the other parts run. State that belongs to the
//! decoder, such as `MULTI`, is in [`commands`](crate::commands).
//!
//! | module | responsibility |
//! | --- | --- |
//! | `machine` | the handler itself |
//! | `states` | how an outage, a restart and a changed login affect each state |
//! | `outage`, `arrivals` | pausing the client during an outage |
//! | `pipeline` | refusals for clients that are not paused |
//! | `follow_ups` | further batches, sent while the first waits for its sync |
//! | `blocked` | blocking commands |
//! | `subscription` | Pub/Sub |
//! | `caching` | invalidations, and the fences that keep them in order |
//! | `script_denials` | denied calls from scripts, for `ACL LOG` |
//! | `monitored` | calls from scripts, for `MONITOR` |
//! | `sync` | sending an RDB file |
//!
//! The simulator checks these invariants:
//!
//! - No reply prompts a client to retry a command that may have been executed.
//! - An outage appears to the client as a pause, and no request is sent after its client has
//!   disconnected.

mod arrivals;
mod blocked;
mod caching;
mod follow_ups;
mod machine;
mod monitored;
mod outage;
mod pipeline;
mod script_denials;
mod states;
mod subscription;
mod sync;

pub use machine::RedisHandler;
