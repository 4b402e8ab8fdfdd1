//! The connections of a port, and the commands that list, kill and unblock them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use base::telemetry::audit;
use model::commands::draft::CommandResult;
use model::commands::{NOT_AN_INTEGER, integer};
use model::transaction::Reply;

use super::client::{Client, User};
use super::client_filter::Filter;

/// Client ids start at a random number below this bound. A client behind a proxy may send an id to
/// a different node than the one that issued it, and the id must not match an unrelated client
/// there. The bound is low enough for Lua to print ids exactly.
const MAX_FIRST_ID: u64 = 1 << 46;

/// The open connections of a port, indexed by id.
#[derive(Debug)]
pub(crate) struct Clients {
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
}

impl Default for Clients {
    fn default() -> Self {
        let first_id = 1 + RandomState::new().hash_one(0) % MAX_FIRST_ID;
        Clients { next_id: first_id.into(), open: Mutex::default() }
    }
}

impl Clients {
    pub(super) fn add(&self, with_id: impl FnOnce(u64) -> Client) -> Arc<Client> {
        let client = Arc::new(with_id(self.next_id.fetch_add(1, Ordering::Relaxed)));
        locked(&self.open).insert(client.id, client.clone());
        client
    }

    /// Removes `client` and returns whether it was still listed.
    pub(super) fn remove(&self, client: &Client) -> bool {
        locked(&self.open).remove(&client.id).is_some()
    }

    pub(super) fn all(&self) -> Vec<Arc<Client>> {
        locked(&self.open).values().cloned().collect()
    }

    /// Handles `CLIENT LIST [filter value ...]`.
    pub(super) fn list(
        &self,
        asker: &Client,
        arguments: &[&[u8]],
        user_exists: impl Fn(&[u8]) -> bool,
    ) -> CommandResult {
        let filter = Filter::of_list(asker, arguments)?.check_excluded_user(user_exists)?;
        let user = asker.user();
        let seen = self.matching(&filter).filter(|client| user.may_see(&client.user()));
        Ok(Reply::Text(seen.map(|client| client.line()).collect::<String>().into()))
    }

    /// Handles `CLIENT KILL address` and `CLIENT KILL filter value ...`.
    pub(super) fn kill(
        &self,
        asker: &Client,
        arguments: &[&[u8]],
        user_exists: impl Fn(&[u8]) -> bool,
    ) -> CommandResult {
        let filter = match arguments {
            [address] => Filter::of_address(address),
            _ => Filter::of_kill(asker, arguments)?.check_excluded_user(user_exists)?,
        };
        let user = asker.user();
        let mut killed = 0;
        for client in self.matching(&filter) {
            if user.may_interrupt(&client.user()) && self.remove(&client) {
                client.kill();
                killed += 1;
            }
        }
        if killed > 0 {
            let who = String::from_utf8_lossy(user.name());
            audit::record(&who, asker.origin(), &format!("client kill, {killed} closed"));
        }
        match (arguments, killed) {
            ([_], 0) => Err(Reply::static_error("ERR No such client")),
            ([_], _) => Ok(Reply::OK),
            _ => Ok(Reply::Integer(killed)),
        }
    }

    /// Handles `CLIENT UNBLOCK id [TIMEOUT | ERROR]`.
    pub(super) fn unblock(&self, user: &User, arguments: &[&[u8]]) -> CommandResult {
        let (id, as_error) = match arguments {
            [id] => (id, false),
            [id, how] if how.eq_ignore_ascii_case(b"timeout") => (id, false),
            [id, how] if how.eq_ignore_ascii_case(b"error") => (id, true),
            [_, _] => {
                return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
            }
            _ => {
                return Err(Reply::static_error(
                    "ERR unknown subcommand or wrong number of arguments for 'unblock'. Try CLIENT HELP.",
                ));
            }
        };
        let id = integer(id).ok_or(NOT_AN_INTEGER)?.cast_unsigned();
        let client = self.get_if_permitted(user, id);
        Ok(Reply::count(client.is_some_and(|client| client.unblock(as_error))))
    }

    /// Returns the client with this `id` if `user` may interrupt it.
    pub(super) fn get_if_permitted(&self, user: &User, id: u64) -> Option<Arc<Client>> {
        let client = locked(&self.open).get(&id).cloned();
        client.filter(|client| user.may_interrupt(&client.user()))
    }

    fn matching(&self, filter: &Filter<'_>) -> impl Iterator<Item = Arc<Client>> {
        let clients = match filter.ids() {
            Some(ids) => ids.iter().filter_map(|id| locked(&self.open).get(id).cloned()).collect(),
            None => self.all(),
        };
        clients.into_iter().filter(|client| filter.admits(client))
    }
}
