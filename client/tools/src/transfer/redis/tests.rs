use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use client_core::connection::access::Access;
use fake_server::clock::{self, Clocked};
use tokio::sync::mpsc;

use super::link::Link;
use super::reader::Reader;
use super::target::TargetLimits;
use super::*;
use crate::transfer::assemble::{ItemSender, Purpose, send_parts};
use crate::transfer::lines::print_record;

/// Starts a fake Redis server for one connection. `answer` receives each command as space-separated
/// arguments.
fn fake(mut answer: impl FnMut(&str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let listener = Clocked::new(listener);
    std::thread::spawn(move || {
        let stream = listener.accept().unwrap();
        drop(listener);
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        while let Some(count) = lines.next() {
            let parts = lines.by_ref().take(2 * count[1..].parse::<usize>().unwrap());
            let words: Vec<_> = parts.skip(1).step_by(2).collect();
            let _ = (&stream.socket).write_all((answer(&words.join(" ")) + "\r\n").as_bytes());
        }
    });
    address
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}", text.len())
}

fn array(texts: &str) -> String {
    let parts: Vec<_> = texts.split(' ').map(bulk).collect();
    format!("*{}\r\n{}", parts.len(), parts.join("\r\n"))
}

fn page(cursor: &str, texts: &str) -> String {
    format!("*2\r\n{}\r\n{}", bulk(cursor), array(texts))
}

async fn open(url: &str) -> Result<Source, SourceError> {
    Source::open(&url.parse().unwrap(), Access::default()).await
}

#[test]
fn url_parses_and_never_shows_credentials() {
    for (text, shown, login, db) in [
        ("redis://a.example", "a.example:6379", None, None),
        (" REDIS://[::1]:7/3/ ", "[::1]:7", None, Some(3)),
        ("rediss://:p%40ss@h/", "h:6379", Some(("", "p@ss")), None),
        ("valkey://u:a:b@c/d?@h/0", "h:6379", Some(("u", "a:b@c/d?")), Some(0)),
        ("redis://word@h", "h:6379", Some(("", "word")), None),
    ] {
        let url: Url = text.parse().unwrap();
        let found = url.login.as_ref().map(|(user, password)| (user.as_str(), password.as_str()));
        assert_eq!((format!("{url:?}"), found, url.db), (format!("Url({shown})"), login, db));
    }
    for (text, why) in [
        ("redis://:secret", "no host"),
        ("redis://u:secret@", "no host"),
        ("redis://h?password=secret", "no options"),
        ("redis://h/secret", "from 0 to 255"),
        ("redis://h/256", "from 0 to 255"),
        ("redis://:secret%@h", "%25"),
    ] {
        let error = text.parse::<Url>().unwrap_err();
        assert!(error.contains(why) && !error.contains("secret"), "{text}: {error}");
    }
}

#[tokio::test]
async fn items_that_change_meanwhile_or_cannot_be_copied_are_counted() {
    clock::start();
    let info = "db0:keys=6,subexpiry=0\r\ndb2:keys=2,subexpiry=1\r\ndb16:keys=5\r\ndb300:keys=1";
    let mut db = 0;
    let mut pushed = 0;
    let address = fake(move |command| match command {
        "PING" => "+PONG".into(),
        "INFO" => bulk(info),
        "SELECT 2" => {
            db = 2;
            "+OK".into()
        }
        "SCAN 0 COUNT 500" if db == 2 => page("0", "hash-timed hash-long list-busy"),
        "SCAN 0 COUNT 500" => page("9", "fits grown gone"),
        "SCAN 9 COUNT 500" => page("0", "retyped expired hash-wide"),
        _ if command.starts_with("TYPE hash") => "+hash".into(),
        "TYPE list-busy" => "+list".into(),
        "LLEN list-busy" => ":999999".into(),
        // The first page is always full, and the second page differs on every pass.
        _ if command.starts_with("LRANGE list-busy 0 ") => {
            let last: usize = command.rsplit(' ').next().unwrap().parse().unwrap();
            array(&vec!["x"; last + 1].join(" "))
        }
        _ if command.starts_with("LRANGE") => {
            pushed += 1;
            array(&pushed.to_string())
        }
        _ if command.starts_with("TYPE") => "+string".into(),
        "GET fits" | "GET expired" => bulk("0123456789"),
        "GET grown" | "GETRANGE grown 0 8388607" => bulk("0123456789a"),
        "GET gone" => "$-1".into(),
        "GET retyped" => "-WRONGTYPE no".into(),
        "HGETALL hash-wide" => array("a 0123456789a"),
        "HSCAN hash-long 0 COUNT 512" => page("4", "a 1"),
        "HSCAN hash-long 4 COUNT 512" => page("0", "a 1 b 2"),
        "HSCAN hash-timed 0 COUNT 512" => page("0", "a 1"),
        "HPEXPIRETIME hash-timed FIELDS 1 a" => "*1\r\n:5000".into(),
        _ if command.starts_with("HPEXPIRETIME hash-long FIELDS 1") => "*1\r\n:-1".into(),
        "PTTL expired" | "PTTL gone" => ":-2".into(),
        _ if command.starts_with("PTTL") => ":-1".into(),
        _ => ":2".into(),
    });
    let url = format!("redis://{address}").parse().unwrap();
    let link = Link::open(&url, Access::default()).await.unwrap();
    let mut reader = Reader::new(link, None).await.unwrap();
    assert_eq!(reader.keys, Some(13));
    let (out, mut batches) = mpsc::channel(99);
    let (mut outlet, wholes) = ItemSender::new(Purpose::Copy);
    let limit = TargetLimits { string_bytes: 10, last_db: 15 };
    let reading = async move { reader.read(limit, &mut outlet).await };
    let left = tokio::join!(reading, send_parts(wholes, out, |_| {})).0.unwrap();
    let mut read = Vec::new();
    for record in std::iter::from_fn(|| batches.try_recv().ok()).flatten() {
        print_record(&record, &mut read).unwrap();
    }
    let wanted = [
        r#"{"key":"fits","value":"0123456789"}"#,
        r#"{"db":2,"key":"hash-timed","hash":{"a":"1"},"field_expires_ms":{"a":5000}}"#,
        r#"{"db":2,"key":"hash-long","hash":{"a":"1","b":"2"}}"#,
    ];
    assert_eq!(String::from_utf8(read).unwrap().lines().collect::<Vec<_>>(), wanted);
    let lines = left.lines();
    assert_eq!((left.all(), lines.len()), (10, 5), "{lines:?}");
    let parts = ["`hash-wide`", "`grown`", "`retyped`", "`list-busy` in database 2", "6 in data"];
    assert!(lines.iter().zip(parts).all(|(line, part)| line.contains(part)), "{lines:?}");
}

#[tokio::test]
async fn member_ttls_search_indexes_and_new_types_are_named_as_unsupported() {
    clock::start();
    let address = fake(|command| match command {
        "INFO" => bulk("redis_version:8.12.0\r\ndb0:keys=3,subexpiry=1"),
        "SPEXPIRETIME" => "-ERR wrong number of arguments for 'spexpiretime' command".into(),
        "SCAN 0 COUNT 500" => page("0", "timed plain cart"),
        "TYPE cart" => "+ReJSON-RL".into(),
        "TYPE timed" | "TYPE plain" => "+set".into(),
        "SSCAN timed 0 COUNT 512" | "SSCAN plain 0 COUNT 512" => page("0", "a b"),
        "SPEXPIRETIME timed MEMBERS 2 a b" => "*2\r\n:-1\r\n:5000".into(),
        "SPEXPIRETIME plain MEMBERS 2 a b" => "*2\r\n:-1\r\n:-1".into(),
        "PTTL plain" => ":-1".into(),
        "BLESS SCAN 0 NO-EVICT" => page("0", "plain"),
        "FT._LIST" => array("books"),
        "INFO modules search" => bulk("search_number_of_indexes:2"),
        _ => ":2".into(),
    });
    let url = format!("redis://{address}").parse().unwrap();
    let link = Link::open(&url, Access::default()).await.unwrap();
    let mut reader = Reader::new(link, None).await.unwrap();
    let (mut out, mut batches) = ItemSender::new(Purpose::Measure);
    let limit = TargetLimits { string_bytes: 10, last_db: 15 };
    let mut left = reader.read(limit, &mut out).await.unwrap();
    unsupported::find_search_indexes(&mut reader.link, &mut left).await.unwrap();
    let read = batches.try_recv().unwrap();
    assert_eq!(Vec::from_iter(read.iter().map(|item| &item.last.key[..])), [b"plain"]);
    let lines = left.take_unsupported().lines();
    let parts = ["ReJSON-RL", "TTLs on set members; for example `timed`", "2 search", "NO-EVICT"];
    assert_eq!((left.all(), lines.len()), (0, parts.len()), "{lines:?}");
    assert!(lines.iter().zip(parts).all(|(line, part)| line.contains(part)), "{lines:?}");
}

#[tokio::test]
async fn password_is_not_sent_to_non_redis_peer_or_shown_in_errors() {
    clock::start();
    let long = "+".repeat(5000);
    let deep = "*1\r\n".repeat(9);
    for answer in ["ERROR", "$x", "$-7", "$1\r\nabc", ":", "", &long, &deep].map(str::to_owned) {
        let address =
            fake(move |command| if command == "PING" { answer.clone() } else { "+OK".into() });
        let error = open(&format!("redis://:secret@{address}")).await.unwrap_err();
        assert_eq!(error.to_string(), "its answer is not that of a Redis");
    }
    let address = fake(|command| format!("-NOAUTH {command}"));
    let error = open(&format!("redis://:secret@{address}")).await.unwrap_err();
    assert_eq!(error.to_string(), "the name or the password is wrong");
}
