//! The command line of `client watch`.

use std::ffi::OsString;

use clap::Args;

use crate::api::watch::EventId;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  client watch config/                    prints the changes from now on
  client watch config/ --list --json      first the items, then all changes after them
  client watch config/ --from 41-0        resumes after the last id that it has printed
  client watch config/nginx -- sh -c 'cat > nginx.conf && nginx -s reload'

Each line has an id, an event and a key, such as `41-0 set config/color blue`. The events are set,
deadline, delete, expire, evict, flush and delete-prefix. Listed items have no id. A bookmark is no
event, but an id to resume after. The watch goes on when servers fail, and misses or repeats nothing.

COMMAND runs once for each event, one after the other, and nothing else is printed. Its standard
input is the value; for a collection, or with --json, the event as JSON. It has these variables:
  STORE_WATCH_EVENT   STORE_WATCH_ID     STORE_WATCH_KEY     STORE_WATCH_KEY_BASE64
  STORE_WATCH_TYPE    STORE_WATCH_FLAGS  STORE_WATCH_EXPIRES_MS

Exit codes: 1 if the watch is too old or refused; 3 if the store is not reached at the start; that
of COMMAND if it fails.")]
pub(crate) struct WatchArgs {
    /// Watch the keys that begin with this text; '': all keys
    pub(crate) prefix: OsString,
    /// Begin after this revision, or after the event with this id [default: now]
    #[arg(long, value_name = "REVISION")]
    pub(crate) from: Option<EventId>,
    /// Begin with the items as they are, each as a `set`
    #[arg(long, conflicts_with = "from")]
    pub(crate) list: bool,
    /// A command to run for each event, with its arguments
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}
