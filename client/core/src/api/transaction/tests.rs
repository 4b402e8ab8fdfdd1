use std::time::{Duration, SystemTime};

use fake_server::{Act, Fake, clock, commands_of, met, packed, reply};
use model::limits::MAX_COMMANDS;
use model::transaction::{OUT_OF_MEMORY, Reply as Raw};

use super::*;
use crate::error::Error;
use crate::routing::router::Options;

fn cluster(servers: &[&Fake], deadline: Duration) -> Cluster {
    let addresses = servers.iter().map(|server| server.address).collect();
    Cluster::with_servers(addresses, Options { deadline, ..Options::default() })
}

fn patient(server: &Fake) -> Cluster {
    cluster(&[server], Duration::from_secs(30))
}

/// Starts a server that responds to each non-empty transaction with the next of `acts`.
fn scripted(acts: impl IntoIterator<Item = Act, IntoIter: Send + 'static>) -> Fake {
    let mut acts = acts.into_iter();
    Fake::with_sessions(move |line, body| match line.starts_with("session ") {
        true => reply("OK\r\n"),
        false if commands_of(body).is_empty() => met([]),
        false => acts.next().unwrap(),
    })
}

/// Returns the write ids of the transactions that a server received, without the session id.
fn ids(server: &Fake) -> Vec<String> {
    let lines = server.log().into_iter().filter(|line| line.starts_with("txn ") && line != "txn 4");
    lines.map(|line| line.split_once('.').map_or("none", |(_, ids)| ids).to_owned()).collect()
}

fn incr() -> Transaction {
    Transaction::new().then([Op::incr("n", 1)])
}

#[tokio::test]
async fn operations_become_commands_and_have_typed_results() {
    clock::start();
    let hash = [Raw::status("hash"), Raw::bulk("\x01f\x01v")].into_iter();
    let hash = Raw::Array(hash.chain([7, -1, 1500].map(Raw::Integer)).collect());
    let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1500);
    let fields = Content::Hash(vec![(b"f".to_vec(), b"v".to_vec())]);
    let found = Found { content: fields, flags: 7, token: u64::MAX, expires: Some(at) };
    let one = Raw::Integer(1);
    let soon = Expiry::In(Duration::from_micros(1));
    let stored = Output::Stored { token: 1 };
    let cases = [
        (Op::get("h"), "item.get h", hash, Output::Item(Some(found))),
        (Op::get("k"), "item.get k", Raw::Nil, Output::Item(None)),
        (Op::set("k", "v"), "item.put k string v 0 -1", one.clone(), stored.clone()),
        (Op::set_with("k", "v", 7, soon), "item.put k string v 7 +1", one.clone(), stored),
        (Op::delete("k"), "del k", Raw::Integer(0), Output::Existed(false)),
        (Op::incr("k", -5), "incrby k -5", one.clone(), Output::Number(1)),
        (Op::touch("k", Expiry::At(at)), "pexpireat k 1500", one.clone(), Output::Existed(true)),
        (Op::hash_set("h", "f", "v"), "hset h f v", one.clone(), Output::Existed(false)),
        (Op::hash_get("h", "f"), "hget h f", Raw::bulk("v"), Output::Value(Some(b"v".to_vec()))),
        (Op::command(["PING"]), "PING", Raw::OK, Output::Reply(Reply::Status("OK".into()))),
        (Op::touch("k", Expiry::Never), "exists k", one, Output::Existed(true)),
    ];
    let mut commands: Vec<_> = cases.iter().map(|case| case.1).collect();
    let mut replies: Vec<_> = cases.iter().map(|case| case.2.clone()).collect();
    commands.push("persist k");
    replies.push(Raw::Integer(0));
    let server = Fake::start(move |_, body| match commands_of(body) {
        sent if sent == commands => met(replies.clone()),
        _ => met([]),
    });
    let transaction = Transaction::new().then(cases.iter().map(|case| case.0.clone()));
    let done = patient(&server).transact(&transaction).await.unwrap();
    assert_eq!(done, Done { is_met: true, results: cases.map(|case| case.3).into() });
}

#[tokio::test]
async fn retried_write_keeps_its_ids_and_read_has_none() {
    clock::start();
    let not_met = Raw::Array(vec![Raw::Integer(0), Raw::Array(vec![Raw::Nil])]);
    let server = scripted([Act::Close, met([Raw::Integer(6)]), Act::Close, packed(&not_met)]);
    let store = patient(&server);
    assert_eq!(store.transact(&incr()).await.unwrap().results, [Output::Number(6)]);
    let read = Transaction::new().when([Condition::exists("a")]).otherwise([Op::get("b")]);
    let done = store.transact(&read).await.unwrap();
    assert_eq!(done, Done { is_met: false, results: vec![Output::Item(None)] });
    assert_eq!(ids(&server), ["1.1", "1.1!", "none", "none"]);
}

#[tokio::test]
async fn unknown_command_is_sent_as_write() {
    clock::start();
    let server = scripted([met([Raw::OK])]);
    let transaction = Transaction::new().then([Op::command(["OF.A.LATER.RELEASE"])]);
    patient(&server).transact(&transaction).await.unwrap();
    assert_eq!(ids(&server), ["1.1"]);
}

#[tokio::test]
async fn transaction_body_is_not_sent_to_unsupported_server() {
    clock::start();
    let old = Fake::start(|_, _| reply("ERROR\r\n"));
    let transaction = Transaction::new().then([Op::set("k", "\r\nflush_all\r\n")]);
    assert_eq!(patient(&old).transact(&transaction).await, Err(TransactionError::Unsupported));
    assert_eq!(old.log(), ["txn 4"]);
}

#[tokio::test]
async fn retry_on_older_server_reports_unknown_outcome() {
    clock::start();
    let mut acts = [met([]), reply("OK\r\n"), Act::Close].into_iter();
    let server = Fake::with_sessions(move |_, _| acts.next().unwrap_or_else(|| reply("ERROR\r\n")));
    let error = cluster(&[&server], Duration::from_secs(1)).transact(&incr()).await.unwrap_err();
    assert!(matches!(error, TransactionError::Store(Error::OutcomeUnknown { .. })), "{error}");
}

#[tokio::test]
async fn refusals_map_to_transaction_errors() {
    clock::start();
    let server = scripted([
        packed(&Raw::error("WRONGTYPE 'ä' \x1b[2J\u{9b}")),
        packed(&OUT_OF_MEMORY),
        reply("SERVER_ERROR transactions need this release on all servers: finish the upgrade\r\n"),
        met([Raw::Nil]),
        met([]),
    ]);
    let store = patient(&server);
    let failed = TransactionError::Failed(r"WRONGTYPE 'ä' \u{1b}[2J\u{9b}".into());
    for error in [failed, TransactionError::OutOfMemory, TransactionError::NotUpgraded] {
        assert_eq!(store.transact(&incr()).await, Err(error));
    }
    for _ in 0..2 {
        let error = store.transact(&incr()).await.unwrap_err();
        assert!(error.to_string().contains("does not match"), "{error}");
    }
}

#[tokio::test]
async fn transaction_over_a_limit_is_not_sent() {
    clock::start();
    let server = scripted([]);
    let new = Transaction::new;
    let long = [b'k'; 65537];
    for (transaction, why) in [
        (new().then([Op::get(long)]), "a key has 65537 bytes"),
        (new().when([Condition::missing(long)]), "a key has 65537 bytes"),
        (new().otherwise([Op::command([""; 0])]), "no name"),
        (new().then(vec![Op::get("k"); MAX_COMMANDS + 1]), "1000000 operations"),
        (new().then([Op::command(vec![""; 8_000_001])]), "8000000 conditions and arguments"),
    ] {
        let error = patient(&server).transact(&transaction).await.unwrap_err();
        assert!(matches!(&error, TransactionError::Invalid(it) if it.contains(why)), "{error}");
    }
    assert!(server.log().is_empty());
    // Use a small limit, because reaching the real one would take gigabytes.
    let error = new().then([Op::set("k", long)]).check_within(long.len()).unwrap_err();
    assert!(error.to_string().contains("65537 bytes; split it"), "{error}");
}

#[tokio::test]
async fn write_command_is_retried_with_same_id() {
    clock::start();
    let acts = [Act::Close, met([Raw::bulk("job")]), met([Raw::Integer(0)]), met([Raw::OK])];
    let server = scripted(acts.into_iter().chain([packed(&Raw::error("WRONGTYPE no"))]));
    let store = patient(&server);
    assert_eq!(store.command(["LPOP", "jobs"]).await, Ok(Reply::Bytes("job".into())));
    assert_eq!(store.command_in_database(3, ["LLEN", "jobs"]).await, Ok(Reply::Integer(0)));
    // An unknown command may be a write in a later release, so it gets ids.
    assert_eq!(store.command(["UNHEARD", "jobs"]).await, Ok(Reply::Status("OK".into())));
    assert_eq!(ids(&server), ["1.1", "1.1!", "none", "2.2"]);
    let failed = TransactionError::Failed("WRONGTYPE no".into());
    assert_eq!(store.command(["GET", "jobs"]).await, Err(failed));
}
