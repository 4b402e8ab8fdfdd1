//! Tests of the syntax and output of `client txn`.

use fake_server::{commands_of, met, packed};
use model::transaction::{Reply, ReplyEncoding, Transaction};

use super::*;

/// Runs `client txn` against a server that fails every transaction. Returns the conditions and the
/// commands of both branches that the server received, or the error output if nothing was sent.
fn sent(words: &[&str], stdin: &str) -> Result<Vec<String>, String> {
    let (sender, received) = std::sync::mpsc::channel();
    let server = Fake::start(move |_, body| {
        let all = Transaction::new(body.to_vec().into(), ReplyEncoding::Packed, 0).unwrap();
        let conditions = all.parts().conditions();
        let mut parts: Vec<_> = conditions
            .map(|it| format!("{} {} {:?}", it.db, it.key.escape_ascii(), it.test))
            .collect();
        let mut commands = commands_of(body);
        commands.insert(all.parts().then.count(), "else".into());
        parts.extend(commands);
        sender.send(parts).unwrap();
        packed(&Reply::error("ERR no"))
    });
    let address = format!("--server={}", server.address);
    let (code, stdout, stderr) = client(&[&["txn", &address], words].concat(), stdin.as_bytes());
    assert!(stdout.is_empty());
    match received.try_iter().last() {
        Some(parts) => {
            assert_eq!(code, REFUSED);
            assert!(stderr.contains("nothing has changed: ERR no"), "{stderr}");
            Ok(parts)
        }
        None => {
            assert_eq!(code, USAGE);
            Err(stderr)
        }
    }
}

#[test]
fn stdin_and_arguments_build_same_transaction() {
    let wanted = [
        "3 a Value([120, 32, 121])",
        "3 b Token(7)",
        "3 c Missing",
        "item.put a string two words 5 +60000",
        "incrby n -30",
        "HSET h f a b ",
        "else",
        "item.get a",
        "item.get b",
    ];
    let lines = "\u{feff}# a comment\r\nIF value a x y\r\nif Token b 7\r\n\r\n  if missing c \r\n\
        then\r\n\tSET a two words --exptime 1m --flags 5\r\ndecr n 30\r\n\
        redis HSET h f \"a b\" ''\r\nelse get a b";
    assert_eq!(sent(&["--db", "3"], lines).unwrap(), wanted);
    let words = "--db|3|--if|value a x y|--else|get a b|--if|token b 7|--if|missing c|--then|\
        set a two words --exptime 60 --flags 5|--then|decr n 30|--then|redis HSET h f 'a b' \"\"";
    assert_eq!(sent(&words.split('|').collect::<Vec<_>>(), "ignored").unwrap(), wanted);
}

#[test]
fn invalid_line_is_reported_and_nothing_is_sent() {
    let endless = format!("get{}\n", " a".repeat(1000)).repeat(1001);
    for (lines, why) in [
        ("# nothing\n", "the transaction is empty"),
        ("set a 1\nif exists a", "line 2: conditions must come before"),
        ("if exists a\nelse\nthen", "line 3: `then` must come before"),
        ("set a 1\nelse", "line 2: `else` needs an `if`"),
        ("if a = 1", "line 1: a condition is"),
        ("if exists a b", "a condition is"),
        ("if value a", "a condition is"),
        ("if token a x", "a condition is"),
        ("add a 1", "use set with a condition"),
        ("set a", "not provided: <VALUE>; nothing was sent"),
        ("set a --file /no/such/file", "/no/such/file"),
        ("delete --prefix a", "cannot delete a prefix"),
        ("get a --raw", "use --json"),
        ("decr a 9223372036854775808", "at most"),
        ("redis", "no name"),
        ("redis set a \"b", "quotes are unbalanced"),
        ("redis set a \"b\"c", "end of an argument"),
        (&endless, "line 1001: the transaction cannot be run: it has more than 1000000 operations"),
    ] {
        let error = sent(&[], lines).unwrap_err();
        assert!(error.contains(why), "{why}: {error}");
    }
    assert!(sent(&["--if", "exists a"], "set a 1").unwrap_err().contains("needs --then or --else"));
    assert!(sent(&["--then", "get a", "--then", ""], "").unwrap_err().contains("--then number 2"));
}

#[test]
fn each_result_has_one_line() {
    let server = Fake::start(|_, _| {
        let item = |name, value: &[u8]| {
            let numbers = [7, 9, -1].map(Reply::Integer);
            Reply::Array(
                [Reply::status(name), Reply::bulk(value)].into_iter().chain(numbers).collect(),
            )
        };
        let list = Reply::Array(vec![Reply::bulk(b"\xff"), Reply::Nil]);
        let numbers = [1, -3].map(Reply::Integer);
        met([item("string", b"x\n"), item("hash", b"\x01f\x01v"), Reply::Nil, list]
            .into_iter()
            .chain(numbers))
    });
    let address = format!("--server={}", server.address);
    let lines = b"gets a\nget h none\nredis mget x y\ndelete a\nincr n";
    let (code, text, _) = client(&["txn", &address], lines);
    let wanted = "a 9 x\\n\nh f=v\nnot found: none\n[{\"base64\":\"/w==\"},null]\nDeleted\n-3\n";
    assert_eq!((code, String::from_utf8(text).unwrap().as_str()), (SUCCESS, wanted));
    let wanted = concat!(
        r#"{"outcome":"met","results":[{"key":"a","value":"x\n","flags":7,"cas":9},"#,
        r#"{"key":"h","hash":{"f":"v"},"flags":7},{"key":"none","outcome":"not_found"},"#,
        r#"{"reply":[{"base64":"/w=="},null]},{"key":"a","outcome":"deleted"},"#,
        r#"{"key":"n","number":-3}]}"#,
        "\n"
    );
    assert_eq!(String::from_utf8(client(&["txn", &address, "--json"], lines).1).unwrap(), wanted);
}
