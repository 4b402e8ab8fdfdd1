//! The filters with which `CLIENT LIST` and `CLIENT KILL` select connections. They are those of
//! Valkey, which include those of Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::commands::{SYNTAX_ERROR, error_quoting, integer};
use model::item::DATABASES;
use model::transaction::Reply;

use super::client::{Client, Details};
use crate::access::ClientAddress;

/// The flags that Valkey knows. A client of this store never has some of them.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";
const CAPABILITIES: &[u8] = b"r";

/// Redis's types of clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Normal,
    Subscriber,
    /// Matches no connection, because servers replicate over separate links.
    Replication,
}

impl Kind {
    fn named(name: &[u8]) -> Result<Kind, Reply> {
        match &name.to_ascii_lowercase()[..] {
            b"normal" => Ok(Kind::Normal),
            b"pubsub" => Ok(Kind::Subscriber),
            b"master" | b"primary" | b"replica" | b"slave" => Ok(Kind::Replication),
            _ => Err(error_quoting("ERR Unknown client type '", name, "'")),
        }
    }
}

/// A property that a client can have.
enum Condition<'a> {
    Kind(Kind),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    /// `None` if the argument is not an IP address, and so matches no client.
    Ip(Option<IpAddr>),
    User(&'a [u8]),
    Name(&'a [u8]),
    Library(&'a [u8]),
    LibraryVersion(&'a [u8]),
    Database(i64),
    /// The client has all of these flags.
    Flags(BTreeSet<u8>),
    /// The client has all of these capabilities.
    Capabilities(BTreeSet<u8>),
    /// The client has been connected for at least this many seconds.
    MinAge(u64),
    /// The client has been idle for at least this many seconds.
    MinIdle(u64),
}

impl<'a> Condition<'a> {
    /// Parses a filter whose lowercase `name` has no `not-` prefix.
    fn parse(name: &[u8], value: &'a [u8], is_negated: bool) -> Result<Self, Reply> {
        let not = if is_negated { "NOT-" } else { "" };
        let number = |name: &str| {
            let invalid = || Reply::error(format!("ERR {name} is not an integer or out of range"));
            integer(value).ok_or_else(invalid)
        };
        let seconds = |name| positive(number(name)?, name);
        let letters = |name: &str, known: &[u8]| {
            if value.iter().all(|letter| known.contains(letter)) {
                return Ok(value.iter().copied().collect());
            }
            let which =
                if is_negated { format!("NOT-{}", name.to_uppercase()) } else { "provided".into() };
            Err(error_quoting(
                &format!("ERR Unknown {name} found in the {which} filter: "),
                value,
                "",
            ))
        };
        Ok(match name {
            b"type" => Condition::Kind(Kind::named(value)?),
            b"addr" => Condition::Address(value),
            b"laddr" => Condition::LocalAddress(value),
            b"ip" => Condition::Ip(str::from_utf8(value).ok().and_then(|it| it.parse().ok())),
            b"user" => Condition::User(value),
            b"name" => Condition::Name(value),
            b"lib-name" => Condition::Library(value),
            b"lib-ver" => Condition::LibraryVersion(value),
            b"db" => match number(&format!("{not}DB"))? {
                db if (0..DATABASES.into()).contains(&db) => Condition::Database(db),
                _ => {
                    let last = DATABASES - 1;
                    return Err(Reply::error(format!(
                        "ERR {not}DB number should be between 0 and {last}"
                    )));
                }
            },
            b"flags" => Condition::Flags(letters("flags", FLAGS)?),
            b"capa" => Condition::Capabilities(letters("capa", CAPABILITIES)?),
            b"maxage" if !is_negated => Condition::MinAge(seconds("maxage")?),
            b"idle" if !is_negated => Condition::MinIdle(seconds("idle")?),
            _ => return Err(SYNTAX_ERROR),
        })
    }

    fn holds(&self, client: &Client, details: &Details) -> bool {
        let state = &details.state;
        let is_set_to = |own: &[u8], wanted: &[u8]| !own.is_empty() && own == wanted;
        let has_all =
            |own: &str, wanted: &BTreeSet<u8>| wanted.iter().all(|it| own.as_bytes().contains(it));
        match self {
            Condition::Kind(kind) => {
                *kind == if state.is_subscribed() { Kind::Subscriber } else { Kind::Normal }
            }
            Condition::Address(address) => client.address.as_bytes() == *address,
            Condition::LocalAddress(address) => client.local_address.as_bytes() == *address,
            Condition::Ip(ip) => match client.origin() {
                ClientAddress::Tcp(own) => {
                    Some(own.ip().to_canonical()) == ip.map(|it| it.to_canonical())
                }
                ClientAddress::Unix { .. } => false,
            },
            Condition::User(name) => details.user.name() == *name,
            Condition::Name(name) => is_set_to(&state.name, name),
            Condition::Library(name) => is_set_to(&state.library, name),
            Condition::LibraryVersion(version) => is_set_to(&state.library_version, version),
            Condition::Database(db) => i64::from(state.db) == *db,
            Condition::Flags(flags) => has_all(&client.flags(details), flags),
            Condition::Capabilities(letters) => has_all(state.capabilities(), letters),
            Condition::MinAge(seconds) => client.age().as_secs() >= *seconds,
            Condition::MinIdle(seconds) => client.activity().0.as_secs() >= *seconds,
        }
    }
}

fn positive(number: i64, name: &str) -> Result<u64, Reply> {
    let valid = u64::try_from(number).ok().filter(|number| *number > 0);
    valid.ok_or_else(|| Reply::error(format!("ERR {name} should be greater than 0")))
}

/// The conditions of `CLIENT LIST` or `CLIENT KILL`. A client must meet all of them.
#[derive(Default)]
pub(super) struct Filter<'a> {
    ids: Option<BTreeSet<u64>>,
    /// Whether a repeated `ID` replaces the earlier ids, as in Redis's `CLIENT KILL`.
    replaces_ids: bool,
    excluded_ids: BTreeSet<u64>,
    /// The id of the client that asks, if it is to be left out.
    skipped_id: Option<u64>,
    /// The other conditions by their lowercase names, each with whether it is negated. A repeated
    /// filter replaces the earlier one.
    conditions: BTreeMap<Vec<u8>, (Condition<'a>, bool)>,
}

impl<'a> Filter<'a> {
    /// Returns the filter of `CLIENT KILL address`.
    pub(super) fn of_address(address: &'a [u8]) -> Self {
        let conditions = [(b"addr".to_vec(), (Condition::Address(address), false))].into();
        Filter { conditions, ..Filter::default() }
    }

    pub(super) fn of_list(asker: &Client, arguments: &[&'a [u8]]) -> Result<Self, Reply> {
        // As in Redis, an id that no client can have is not an error here.
        let parse_id = |id: Option<i64>| {
            id.map(i64::cast_unsigned).ok_or(Reply::static_error("ERR Invalid client ID"))
        };
        Filter::default().parse(asker, arguments, parse_id)
    }

    pub(super) fn of_kill(asker: &Client, arguments: &[&'a [u8]]) -> Result<Self, Reply> {
        let filter = Filter { skipped_id: Some(asker.id), replaces_ids: true, ..Filter::default() };
        filter.parse(asker, arguments, |id| positive(id.unwrap_or(0), "client-id"))
    }

    /// Adds the filters in `arguments`. `parse_id` validates an id, which is `None` if the argument
    /// is not an integer.
    fn parse(
        mut self,
        asker: &Client,
        mut arguments: &[&'a [u8]],
        parse_id: impl Fn(Option<i64>) -> Result<u64, Reply>,
    ) -> Result<Self, Reply> {
        while let Some(option) = arguments.split_off_first() {
            let option = option.to_ascii_lowercase();
            let value = *arguments.split_off_first().ok_or(SYNTAX_ERROR)?;
            let negated = option.strip_prefix(b"not-");
            match (&option[..], &value.to_ascii_lowercase()[..]) {
                (b"id" | b"not-id", _) => {
                    let ids = match negated {
                        Some(_) => &mut self.excluded_ids,
                        None if self.replaces_ids => self.ids.insert(BTreeSet::new()),
                        None => self.ids.get_or_insert_default(),
                    };
                    ids.insert(parse_id(integer(value))?);
                    while let Some(id) = arguments.first().and_then(|id| integer(id)) {
                        ids.insert(parse_id(Some(id))?);
                        arguments = &arguments[1..];
                    }
                }
                (b"skipme", b"yes") => self.skipped_id = Some(asker.id),
                (b"skipme", b"no") => self.skipped_id = None,
                _ => {
                    let is_negated = negated.is_some();
                    let condition =
                        Condition::parse(negated.unwrap_or(&option), value, is_negated)?;
                    self.conditions.insert(option, (condition, is_negated));
                }
            }
        }
        Ok(self)
    }

    /// Fails if `NOT-USER` names a user for whom `exists` is false. Such a filter would match every
    /// client, so a typing error in `CLIENT KILL` would disconnect them all.
    pub(super) fn check_excluded_user(self, exists: impl Fn(&[u8]) -> bool) -> Result<Self, Reply> {
        match self.conditions.get(&b"not-user"[..]) {
            Some((Condition::User(name), _)) if !exists(name) => {
                Err(error_quoting("ERR No such user '", name, "'"))
            }
            _ => Ok(self),
        }
    }

    /// Returns the ids to which the filter is limited, if any.
    pub(super) fn ids(&self) -> Option<&BTreeSet<u64>> {
        self.ids.as_ref()
    }

    /// Returns whether `client` meets every condition except [`Filter::ids`].
    pub(super) fn admits(&self, client: &Client) -> bool {
        // Copy the details, because reading the idle time takes another of the client's locks.
        let details = client.details().clone();
        let is_met = |(condition, is_negated): &(Condition<'_>, bool)| {
            condition.holds(client, &details) != *is_negated
        };
        self.skipped_id != Some(client.id)
            && !self.excluded_ids.contains(&client.id)
            && self.conditions.values().all(is_met)
    }
}
