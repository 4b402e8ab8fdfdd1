//! Commands that the connection handler answers itself. A few also have a server-side
//! implementation for use in `MULTI` and scripts.

use bytes::Bytes;

use crate::commands::arguments::database;
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::wrong_arity;
use crate::commands::spec::{ADMIN, ALL_KEYS, ANY_KEY, FAST, NO_AUTH, NO_KEY, Spec, Verb};

pub(crate) const TRANSACTIONS: &[Spec] = &[
    Spec::connection("multi", 1, NO_KEY, Verb::Multi).with(FAST).acl(category::TRANSACTION),
    Spec::connection("exec", 1, NO_KEY, Verb::Exec).acl(category::TRANSACTION),
    Spec::connection("discard", 1, NO_KEY, Verb::Discard).with(FAST).acl(category::TRANSACTION),
    Spec::connection("watch", -2, ALL_KEYS, Verb::Watch).with(FAST).acl(category::TRANSACTION),
    Spec::connection("unwatch", 1, NO_KEY, Verb::Unwatch).with(FAST).acl(category::TRANSACTION),
];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::connection("hello", -1, NO_KEY, Verb::Hello)
        .with(NO_AUTH | FAST)
        .acl(category::CONNECTION),
    Spec::connection("auth", -2, NO_KEY, Verb::Auth).with(NO_AUTH | FAST).acl(category::CONNECTION),
    Spec::read("ping", -1, NO_KEY, ping)
        .with(FAST)
        .handled_by(Verb::Ping)
        .acl(category::CONNECTION),
    Spec::read("echo", 2, NO_KEY, echo).with(FAST).handled_by(Verb::Echo).acl(category::CONNECTION),
    Spec::read("select", 2, NO_KEY, select)
        .with(ANY_KEY | FAST)
        .handled_by(Verb::Select)
        .acl(category::CONNECTION),
    Spec::connection("quit", -1, NO_KEY, Verb::Quit).with(NO_AUTH | FAST).acl(category::CONNECTION),
    Spec::connection("reset", 1, NO_KEY, Verb::Reset)
        .with(NO_AUTH | FAST)
        .acl(category::CONNECTION),
    Spec::connection("asking", 1, NO_KEY, Verb::Asking).with(FAST).acl(category::CONNECTION),
    Spec::connection("readonly", 1, NO_KEY, Verb::ReadMode).with(FAST).acl(category::CONNECTION),
    Spec::connection("readwrite", 1, NO_KEY, Verb::ReadMode).with(FAST).acl(category::CONNECTION),
    Spec::family("client", CLIENT),
    Spec::family("command", COMMAND).without_subcommand(Verb::Command).acl(category::CONNECTION),
];

const CLIENT: &[Spec] = &[
    Spec::connection("client|caching", 3, NO_KEY, Verb::Caching).acl(category::CONNECTION),
    Spec::connection("client|capa", -3, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|getname", 2, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|getredir", 2, NO_KEY, Verb::Caching).acl(category::CONNECTION),
    Spec::connection("client|help", 2, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|id", 2, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|info", 2, NO_KEY, Verb::Node).acl(category::CONNECTION),
    Spec::connection("client|kill", -3, NO_KEY, Verb::Node).with(ADMIN).acl(category::CONNECTION),
    Spec::connection("client|list", -2, NO_KEY, Verb::Node).with(ADMIN).acl(category::CONNECTION),
    Spec::connection("client|no-evict", 3, NO_KEY, Verb::Client)
        .with(ADMIN)
        .acl(category::CONNECTION),
    Spec::connection("client|no-touch", 3, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|pause", -3, NO_KEY, Verb::Node).with(ADMIN).acl(category::CONNECTION),
    Spec::connection("client|reply", 3, NO_KEY, Verb::Reply).acl(category::CONNECTION),
    Spec::connection("client|setinfo", 4, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|setname", 3, NO_KEY, Verb::Client).acl(category::CONNECTION),
    Spec::connection("client|tracking", -3, NO_KEY, Verb::Tracking).acl(category::CONNECTION),
    Spec::connection("client|trackinginfo", 2, NO_KEY, Verb::Caching).acl(category::CONNECTION),
    Spec::connection("client|unblock", -3, NO_KEY, Verb::Node)
        .with(ADMIN)
        .acl(category::CONNECTION),
    Spec::connection("client|unpause", 2, NO_KEY, Verb::Node).with(ADMIN).acl(category::CONNECTION),
];

const COMMAND: &[Spec] = &[
    Spec::connection("command|count", 2, NO_KEY, Verb::Command).acl(category::CONNECTION),
    Spec::connection("command|docs", -2, NO_KEY, Verb::Command).acl(category::CONNECTION),
    Spec::connection("command|getkeys", -3, NO_KEY, Verb::Command).acl(category::CONNECTION),
    Spec::connection("command|getkeysandflags", -3, NO_KEY, Verb::Command)
        .acl(category::CONNECTION),
    Spec::connection("command|help", 2, NO_KEY, Verb::Command).acl(category::CONNECTION),
    Spec::connection("command|info", -2, NO_KEY, Verb::Command).acl(category::CONNECTION),
    Spec::connection("command|list", -2, NO_KEY, Verb::Command).acl(category::CONNECTION),
];

fn ping(_: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    match args {
        [_] => Ok(Reply::status("PONG")),
        [_, text] => Ok(Reply::Bulk(text.clone())),
        _ => Err(wrong_arity("ping")),
    }
}

fn echo(_: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::Bulk(args[1].clone()))
}

fn select(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.select(draft.checked_db(database(&args[1])?)?);
    Ok(Reply::OK)
}
