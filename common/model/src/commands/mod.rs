//! The Redis commands. Names, arguments, replies, errors and the order of checks follow Redis 7.4.
//! The differences are listed in docs/reference/redis-differences.md.
//!
//! Each file in `families/` contains the implementations, called *rules*, of a group of commands,
//! along with their rows in the command table. To add a command, write its rule and its row, and
//! add a line to `docs.txt`. No format has to change, because the log holds only effects. Every
//! rule must meet these requirements:
//!
//! - If it fails, it has changed nothing. As in Redis, only scripts are exempt.
//! - Errors for limits that Redis does not have use the code
//!   [`STORELIMIT`](draft::Reply::is_limit_error).
//! - It checks the size of a value before allocating one that is larger than the request.
//! - It builds each element of a long reply with [`append`](draft::Draft::append) or
//!   [`bulk`](draft::Draft::bulk).
//! - It [charges](draft::Draft::charge) for work that grows with the size of a value, and exits
//!   long loops once the transaction has exceeded its limits.
//!
//! Work is measured in bytes: the cost of an operation is the number of bytes that could be copied
//! in the same time.

pub mod acl;
mod arguments;
mod category;
mod demand;
mod description;
mod docs;
mod double;
pub mod draft;
mod errors;
mod families;
mod float;
pub mod glob;
mod labels;
mod placement;
mod random;
pub mod replication;
mod spec;
mod table;
mod upstream;

use bytes::Bytes;

use draft::{Aborted, Draft, Interpreter, Reply};
use spec::CommandFn;

pub use arguments::{database, integer};
pub use demand::{Demand, Want};
pub use description::{describe, help};
pub use double::text as double_text;
pub use draft::{POSITION_BITS, Place, SPREAD_CURSOR, slot_of_cursor};
pub use errors::{
    CLUSTER_DISABLED, MEMORY_ONLY, NO_PERMISSION, NOT_AN_INTEGER, NOT_IN_A_TRANSACTION,
    SYNTAX_ERROR, error_quoting, unknown_command, unsupported_option, wrong_arity,
};
pub use families::changes::SPREAD_DATABASE;
pub use families::changes::{entry_fields, stream_prefix};
pub(crate) use families::channels::DELIVERED;
pub use families::channels::{
    PORTS, SILENT_PORT, check_channel, delivered_index, subscriptions_key,
};
pub use families::config::config_set_error as config_set_failed;
pub use families::field_expiry::REMOVE_EXPIRED_FIELDS;
pub use families::functions::{LIBRARIES, libraries_in};
pub use families::held_expiry::{RELEASE_EXPIRIES, held_ms};
pub use families::info::REDIS_VERSION;
pub use families::migration::{HELD_BY_OTHER, HOLD_LEASE, HOLDS, abandoned_holds};
pub(crate) use families::payloads::{LoadedKey, load_key};
pub use families::scripts::script_sha;
pub use families::shards::{
    GET_LAYOUT, LAYOUT_CHANGED, NEXT_MESSAGE, RECEIVE_MESSAGE, SET_LAYOUT, SPAN_SLOTS, answer_in,
};
pub(crate) use families::sort::stays_in_slot;
pub(crate) use families::unacked::keep as keep_unacked;
pub use families::unacked::{IN_DOUBT_AFTER, Origin, UNACKED, UnackedPop};
pub use families::users::{CHANGE_SETTINGS, LOAD_USERS};
pub(crate) use families::withdrawn::is_withdrawn;
pub use spec::{Access, KeySpec, Spec, Verb};
pub use table::max_argument_bytes;

/// Looks up and validates a command sent by a Redis client.
///
/// # Errors
/// Returns the errors that Redis reports before queuing a command: an unknown command or
/// subcommand, or the wrong number of arguments. Internal commands are reported as unknown.
#[inline]
pub fn check<'a, W>(args: W) -> Result<&'static Spec, Reply>
where
    W: ExactSizeIterator<Item = &'a [u8]> + Clone,
{
    let Some(spec) = Spec::of(args.clone()).filter(|spec| !spec.is_internal()) else {
        return Err(unknown_command(args));
    };
    match spec.rule {
        _ if !spec.accepts_arg_count(args.len()) => Err(wrong_arity(spec.name)),
        CommandFn::Family(_) if args.len() > 1 => {
            Err(errors::unknown_subcommand(spec.subcommands().map(|it| it.name), args))
        }
        CommandFn::Plain(_)
        | CommandFn::Script(_)
        | CommandFn::Family(_)
        | CommandFn::Connection => Ok(spec),
    }
}

/// Runs one command. `origin` is the format version of the node that accepted it from the client.
pub(crate) fn execute(
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
    args: &[Bytes],
    origin: u32,
) -> Result<Reply, Aborted> {
    let slices = || args.iter().map(|arg| &arg[..]);
    let Some(spec) = Spec::of(slices()) else { return Ok(unknown_command(slices())) };
    Ok(match spec.rule {
        _ if spec.since() > origin => errors::forwarded_by_older_node(spec.name),
        _ if !spec.accepts_arg_count(args.len()) => wrong_arity(spec.name),
        CommandFn::Plain(rule) => {
            draft.needs_memory |= spec.needs_memory();
            spec.run(rule, draft, args).unwrap_or_else(|error| error)
        }
        CommandFn::Script(_) if spec.is_too_new(draft) => errors::not_upgraded(spec.name),
        CommandFn::Script(rule) => rule(draft, interpreter, args)?,
        CommandFn::Family(_) if args.len() > 1 => {
            errors::unknown_subcommand(spec.subcommands().map(|it| it.name), slices())
        }
        CommandFn::Family(_) | CommandFn::Connection => NOT_IN_A_TRANSACTION,
    })
}
