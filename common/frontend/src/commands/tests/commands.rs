//! Tests of the commands that a connection answers itself, and of the state that they change.

use model::limits::MAX_COMMANDS;

use super::*;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";
const NO_AUTH: &str = "-NOAUTH Authentication required.";

#[test]
fn hello_and_select_apply_to_later_commands_until_reset() {
    Connection::open().expect(&[
        ("HELLO", "*14 $6 server $5 redis $7 version $5 7.4.0 $5 proto :2 ..."),
        ("HELLO 4", "-NOPROTO unsupported protocol version"),
        ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 AUTH me", "-ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 3 SETNAME 'a b'", "-ERR Client names cannot contain spaces, ..."),
        ("SELECT 256", "-ERR DB index is out of range"),
        ("GET k", "Resp2 db0 [GET,k]"),
        ("hello 3 setname app", "%7 $6 server $5 redis $7 version $5 7.4.0 $5 proto :3 ..."),
        ("SELECT 15", "+OK"),
        ("HELLO", "%7 ..."),
        ("CLIENT GETNAME", "$3 app"),
        ("GET k", "Resp3 db15 [GET,k]"),
        ("WATCH k\r\nMULTI\r\nRESET", "Resp3 db15 [item.watch,k] => +OK | +OK | +RESET"),
        ("CLIENT GETNAME", "$-1"),
        ("MULTI\r\nGET k\r\nEXEC", "+OK | +QUEUED | Resp2 db0 [GET,k]"),
        ("QUIT\r\nPING", "+OK"),
    ]);
}

#[test]
fn a_port_without_users_is_like_redis_without_a_password() {
    Connection::open().expect(&[
        ("AUTH pw", "-ERR AUTH <password> called without any password configured ..."),
        ("AUTH default any", "+OK"),
        ("AUTH shop pw", "-WRONGPASS ..."),
        ("AUTH a b c", "-ERR syntax error"),
        ("HELLO 3 AUTH default any", "%7 ..."),
    ]);
}

#[test]
fn commands_fail_with_noauth_before_login() {
    Connection::with_users().expect(&[
        ("PING", NO_AUTH),
        ("GET k", NO_AUTH),
        ("MULTI", NO_AUTH),
        ("EXEC", "-EXECABORT Transaction discarded because of: NOAUTH Authentication required."),
        ("HELLO 3", "-NOAUTH HELLO must be called ..."),
        ("HELLO 3 AUTH shop guess SETNAME app", "-WRONGPASS ..."),
        ("AUTH shop pw", "+OK"),
        ("CLIENT GETNAME", "$-1"),
        ("HELLO 3 AUTH shop pw SETNAME app", "%7 ..."),
        ("CLIENT GETNAME", "$3 app"),
        ("RESET", "+RESET"),
        ("GET k", NO_AUTH),
    ]);
}

#[test]
fn client_subcommands_validate_their_arguments() {
    let mut connection = Connection::open();
    connection.expect(&[
        ("CLIENT SETINFO LIB-NAME py\r\nclient setinfo lib-ver 5", "+OK | +OK"),
        ("CLIENT SETINFO color red", "-ERR Unrecognized option 'color'"),
        ("CLIENT SETINFO lib-ver '5 6'", "-ERR lib-ver cannot contain spaces, ..."),
        (&format!("CLIENT SETNAME {}", "n".repeat(1025)), "-ERR Client names cannot be longer ..."),
        ("CLIENT SETNAME app\r\nSELECT 3", "+OK | +OK"),
        ("CLIENT ID 1", "-ERR wrong number of arguments for 'client|id' command"),
        ("CLIENT REST 1", "-ERR unknown subcommand 'REST'. Try CLIENT HELP."),
        ("CLIENT HELP", "*20 +Subcommands are: +CACHING ..."),
    ]);
}

#[test]
fn command_describes_only_public_commands() {
    let mut connection = Connection::open();
    connection.expect(&[
        ("COMMAND INFO item.get get|x client|x", "*3 $-1 $-1 $-1"),
        ("COMMAND INFO MSET", "*1 *10 $4 mset :-3 *2 +write +denyoom :1 :-1 :2 *3 +@write ..."),
        ("COMMAND INFO watch", "*1 *10 $5 watch :-2 *6 +noscript +loading +stale +fast ..."),
        ("COMMAND INFO CLIENT|id", "*1 *10 $9 client|id :2 *4 +noscript +loading +stale ..."),
        ("COMMAND LIST FILTERBY PATTERN MSET*", "*3 $4 mset $6 msetnx $6 msetex"),
        ("COMMAND LIST FILTERBY ACLCAT hyperloglog", "*3 $5 pfadd $7 pfcount $7 pfmerge"),
        ("COMMAND LIST FILTERBY color red", "-ERR syntax error"),
        ("COMMAND GETKEYSANDFLAGS copy a b", "*2 *2 $1 a *2 +RO +access *2 $1 b *2 +OW +update"),
        ("COMMAND GETKEYSANDFLAGS get a", "*1 *2 $1 a *2 +RO +access"),
        ("COMMAND GETKEYSANDFLAGS incr a", "*1 *2 $1 a *3 +RW +access +update"),
        ("COMMAND GETKEYS mset a 1 b 2", "*2 $1 a $1 b"),
        ("COMMAND GETKEYS eval x 1 a b", "*1 $1 a"),
        ("COMMAND GETKEYS sort a store b store c", "*2 $1 a $1 c"),
        ("COMMAND GETKEYS sort a by store alpha", "*1 $1 a"),
        ("COMMAND GETKEYS get a b", "-ERR Invalid number of arguments specified for command"),
        ("COMMAND GETKEYS ping a", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS nope a", "-ERR Invalid command specified"),
        (&format!("COMMAND INFO{}", " get".repeat(1025)), "-STORELIMIT ask for at most 1024 ..."),
        ("item.get k", "-ERR unknown command ..."),
    ]);
    let count = connection.send("COMMAND COUNT\n").concat().replace(':', "*");
    assert!(connection.send("COMMAND\n")[0].starts_with(&format!("{count} *10 ")));
    let list = connection.send("COMMAND LIST\n").concat();
    assert!(!list.contains("item."), "{list}");
    for name in [" ping ", " multi ", " hget ", " script|load "] {
        assert_eq!(format!("{list} ").matches(name).count(), 1, "{name}");
    }
}

#[test]
fn only_a_refused_command_aborts_a_multi() {
    Connection::open().expect(&[
        ("EXEC", "-ERR EXEC without MULTI"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("MULTI", "+OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("WATCH k", "-ERR WATCH inside MULTI is not allowed"),
        ("SET k v nonsense\r\nPING\r\nUNWATCH", "+QUEUED | +QUEUED | +QUEUED"),
        ("EXEC", r"Resp2 db0 [SET,k,v,nonsense] [PING] [item.echo,\x00]"),
        ("MULTI\r\nGET k\r\nDISCARD\r\nGET j", "+OK | +QUEUED | +OK | Resp2 db0 [GET,j]"),
        ("MULTI\r\nEXEC now", "+OK | -EXECABORT Transaction discarded because of: wrong ..."),
        ("EXEC", "-ERR EXEC without MULTI"),
    ]);
    for refused in ["GET", "FT.INFO f", "item.get k", "WATCH", "CLIENT KILL", "HELLO 3", "AUTH a b"]
    {
        let mut connection = Connection::open();
        connection.expect(&[("MULTI", "+OK"), (refused, "-ERR ..."), ("GET k", "+QUEUED")]);
        connection.expect(&[("EXEC", ABORTED), ("GET k", "Resp2 db0 [GET,k]")]);
    }
}

#[test]
fn denied_command_aborts_multi() {
    Connection::with_users().expect(&[
        ("AUTH shop pw\r\nMULTI\r\nSET shop/a 1", "+OK | +OK | +QUEUED"),
        ("SET other 1", "-NOPERM ..."),
        ("EXEC", ABORTED),
    ]);
}

#[test]
fn multi_queue_is_bounded_and_its_memory_is_counted() {
    let large = array(&["SET", "k", &"v".repeat(1024 * 1024)]);
    for (command, count) in [(&b"GET k\r\n"[..], MAX_COMMANDS), (&large, 64)] {
        let mut connection = Connection::open();
        connection.expect(&[("MULTI", "+OK")]);
        assert_eq!(connection.send(command.repeat(count)), vec!["+QUEUED"; count]);
        assert!(connection.decoder.held_bytes() > command.len() * count / 2);
        assert!(connection.send(command)[0].contains("too large, not executed"));
        assert_eq!(connection.send(command), ["+QUEUED"]);
        assert_eq!(connection.decoder.held_bytes(), 0);
        connection.expect(&[("EXEC", ABORTED)]);
    }
}

#[test]
fn exec_has_a_condition_for_the_first_watch_of_each_key() {
    let mut connection = Connection::open();
    connection.expect(&[("WATCH a b", "Resp2 db0 [item.watch,a,b] => +OK")]);
    connection.reply = numbers(&[9, 0]);
    connection.expect(&[
        ("WATCH a\r\nSELECT 2\r\nWATCH a\r\nEXEC\r\nMULTI", "..."),
        (
            "EXEC",
            "Resp2 db2 if 0/a Unchanged { since: 7, existed: true } \
             if 0/b Unchanged { since: 7, existed: false } \
             if 2/a Unchanged { since: 9, existed: false }",
        ),
    ]);
    for end in ["", "WATCH a\r\nUNWATCH", "WATCH a\r\nMULTI\r\nDISCARD"] {
        connection.expect(&[(end, "..."), ("MULTI\r\nEXEC", "+OK | Resp2 db2")]);
    }
}

#[test]
fn exec_fails_after_a_watch_that_was_refused() {
    let mut connection = Connection::open();
    connection.reply = Reply::static_error("TRYAGAIN no leader");
    connection.expect(&[
        ("WATCH a", "Resp2 db0 [item.watch,a] => -TRYAGAIN no leader"),
        ("MULTI\r\nSET a 1\r\nEXEC", "+OK | +QUEUED | *-1"),
        ("MULTI\r\nEXEC", "+OK | Resp2 db0"),
    ]);
    // The first command is too large to parse. The second can be parsed, but its keys together are
    // too large to store.
    for (count, bytes) in [(1, model::limits::MAX_PLAIN_TRANSACTION_BYTES), (16_500, 4096)] {
        let shown =
            connection.send(array(&[vec!["WATCH"], vec![&"k".repeat(bytes); count]].concat()));
        assert!(shown[0].contains("too large, not executed"));
        connection.expect(&[("MULTI\r\nEXEC", "+OK | *-1")]);
    }
}

#[test]
fn a_multi_changes_the_connection_only_if_it_has_run() {
    for (reply, db, name) in [
        (Reply::Array(vec![Reply::OK, Reply::OK]), 5, "$3 app"),
        (Reply::NilArray, 0, "$-1"),
        (Reply::static_error("TRYAGAIN no leader"), 0, "$-1"),
    ] {
        let mut connection = Connection { reply, ..Connection::open() };
        connection.expect(&[
            ("MULTI\r\nSELECT 5\r\nCLIENT SETNAME app", "+OK | +QUEUED | +QUEUED"),
            ("EXEC", r"Resp2 db0 [SELECT,5] [item.echo,\x00] => ..."),
            ("GET k", &format!("Resp2 db{db} [GET,k]")),
            ("CLIENT GETNAME", name),
        ]);
    }
}

fn encoded(replies: &[Reply], form: model::transaction::ReplyEncoding) -> Replies {
    let mut out = Replies::default();
    replies.iter().for_each(|reply| protocol::resp::encode::put_reply(reply, form, &mut out));
    out
}

#[test]
fn awaited_watch_consumes_only_the_last_reply() {
    let earlier = [numbers(&[1, 1]), Reply::bulk("v".repeat(100_000)), numbers(&[2, 0])];
    let with =
        |last| encoded(&[&earlier[..], &[last]].concat(), model::transaction::ReplyEncoding::Resp3);
    let mut relayed = Replies::default();
    relayed.append(with(numbers(&[3, 1])).into_text().freeze());
    for mut replies in [with(numbers(&[3, 1])), relayed] {
        let awaited = crate::commands::AwaitedReply::new(true);
        awaited.process_reply(&mut replies);
        assert_eq!(awaited.array(), Some(&[3, 1][..]));
        assert!(replies.text.len() < 100, "the value is not copied");
        assert!(replies.into_text() == with(Reply::OK).into_text());
    }
}
