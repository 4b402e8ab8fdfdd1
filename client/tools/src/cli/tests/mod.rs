mod closed_streams;
mod txn;
mod watch;

use std::io::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fake_server::{Act, Fake, clock, refusing_address, reply};

use super::exit::{REFUSED, UNREACHABLE};
use super::*;

/// Switches a runtime to virtual time. This is called for each runtime that a command creates.
pub(super) fn use_virtual_time(runtime: &Runtime) {
    clock::start_in(runtime);
}

/// Runs `client` with these arguments and returns its exit code, standard output and standard
/// error.
fn client(words: &[&str], stdin: &[u8]) -> (u8, Vec<u8>, String) {
    let mut stdin = stdin;
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let mut console = Console {
        stdin: &mut stdin,
        stdout: &mut stdout,
        stderr: &mut stderr,
        interactive: false,
        is_process: false,
    };
    let arguments = ["client"].iter().chain(words).map(OsString::from);
    let code = run(arguments, &mut console);
    (code, stdout, String::from_utf8(stderr).unwrap())
}

struct Store {
    store: Fake,
    server: String,
}

impl Store {
    fn new() -> Self {
        let store = Fake::store();
        let server = format!("--server={}", store.address);
        Store { store, server }
    }

    fn run(&self, words: &[&str]) -> (u8, String, String) {
        let words: Vec<&str> = [self.server.as_str()].iter().chain(words).copied().collect();
        let (code, stdout, stderr) = client(&words, b"");
        (code, String::from_utf8(stdout).unwrap(), stderr)
    }

    fn code(&self, words: &[&str]) -> u8 {
        self.run(words).0
    }

    fn out(&self, words: &[&str]) -> String {
        let (code, stdout, stderr) = self.run(words);
        assert_eq!((code, stderr.as_str()), (SUCCESS, ""), "{words:?}");
        stdout
    }
}

#[test]
fn legacy_single_dash_options_are_accepted() {
    let store = Fake::store();
    let lb = Fake::lb(&Arc::new(Mutex::new(vec![store.address])));
    let port = lb.address.port().to_string();
    let ip = lb.address.ip().to_string();
    let through = ["-lbip", &ip, "-lbport", &port];
    let set = [&["set", "-key", "abc", "-value", "1"], &through[..]].concat();
    assert_eq!(client(&set, b""), (SUCCESS, b"Success\n".to_vec(), String::new()));
    let get = [&["get", "-keys", "abc", "b"], &through[..]].concat();
    let (code, stdout, stderr) = client(&get, b"");
    assert_eq!((code, stdout.as_slice()), (REFUSED, &b"abc 1\n"[..]));
    assert_eq!(stderr, "not found: b\n");
    let double = [&format!("--lbip={ip}"), "--lbport", &port, "get", "--keys", "abc"];
    assert_eq!(client(&double, b"").0, SUCCESS);
    let lb = format!("{}", lb.address);
    assert_eq!(client(&["get", "abc", "--lb", &lb], b"").0, SUCCESS);
    assert_eq!(store.log(), ["set abc 0 0 1", "get abc b", "txn 4", "get abc", "get abc"]);
}

#[test]
fn each_command_prints_expected_output() {
    let store = Store::new();
    assert_eq!(store.out(&["set", "a", "hello world"]), "Success\n");
    assert_eq!(store.out(&["get", "a"]), "a hello world\n");
    assert_eq!(store.run(&["add", "a", "x"]).2, "not stored: `a` exists already\n");
    assert_eq!(store.code(&["replace", "b", "x"]), REFUSED);
    assert_eq!(store.out(&["append", "a", "!"]), "Success\n");
    assert_eq!(store.out(&["prepend", "a", ">"]), "Success\n");
    assert_eq!(store.out(&["gets", "a"]), "a 3 >hello world!\n");
    assert_eq!(store.out(&["cas", "a", "3", "5"]), "Success\n");
    assert_eq!(store.code(&["cas", "a", "3", "6"]), REFUSED);
    assert_eq!(store.out(&["incr", "a"]), "6\n");
    assert_eq!(store.out(&["incr", "a", "10"]), "16\n");
    assert_eq!(store.out(&["decr", "a", "100"]), "0\n");
    assert_eq!(store.code(&["incr", "none"]), REFUSED);
    assert_eq!(store.out(&["touch", "a", "60"]), "Touched\n");
    assert_eq!(store.out(&["delete", "a"]), "Deleted\n");
    assert_eq!(store.run(&["delete", "a"]), (REFUSED, String::new(), "not found: a\n".into()));
    assert_eq!(store.out(&["version"]), "1.0.0\n");
    assert_eq!(store.out(&["stats"]), "pid 1\nversion 1.0.0\n");
    assert_eq!(store.out(&["set", "n", "-5", "--flags", "7"]), "Success\n");
    assert_eq!(store.store.log().last().unwrap(), "set n 7 0 2");
    assert_eq!(store.code(&["incr", "n"]), REFUSED);
}

#[test]
fn each_command_supports_json_output() {
    let store = Store::new();
    for (words, line) in [
        (&["set", "a", "5", "--flags", "7"][..], r#"{"key":"a","outcome":"stored"}"#),
        (&["get", "a"], r#"{"key":"a","value":"5","flags":7}"#),
        (&["gets", "a"], r#"{"key":"a","value":"5","flags":7,"cas":1}"#),
        (&["incr", "a"], r#"{"key":"a","number":6}"#),
        (&["touch", "a", "60"], r#"{"key":"a","outcome":"touched"}"#),
        (&["delete", "a"], r#"{"key":"a","outcome":"deleted"}"#),
        (&["version"], r#"{"version":"1.0.0"}"#),
        (&["stats"], r#"{"pid":1,"version":"1.0.0"}"#),
    ] {
        assert_eq!(store.out(&[words, &["--json"]].concat()), format!("{line}\n"));
    }
    let no = |words: &[&str], outcome| {
        let line = format!("{{\"key\":\"a\",\"outcome\":\"{outcome}\"}}\n");
        let (code, stdout, _) = store.run(&[words, &["--json"]].concat());
        assert_eq!((code, stdout), (REFUSED, line), "{words:?}");
    };
    no(&["delete", "a"], "not_found");
    no(&["incr", "a"], "not_found");
    no(&["cas", "a", "1", "x"], "not_found");
    no(&["replace", "a", "x"], "not_stored");
    store.out(&["set", "a", "x"]);
    no(&["cas", "a", "1", "x"], "exists");
    let (code, stdout, stderr) = store.run(&["get", "none", "--json"]);
    assert_eq!((code, stdout.as_str(), stderr.as_str()), (REFUSED, "", "not found: none\n"));
    let slow = Fake::start(|_, _| Act::Late(Duration::from_millis(10), "END\r\n"));
    let store = Store { server: format!("--server={}", slow.address), store: slow };
    let pinged: serde_json::Value = serde_json::from_str(&store.out(&["ping", "--json"])).unwrap();
    assert_eq!(pinged["server"], store.store.address.to_string());
    assert!(pinged["us"].as_u64().unwrap() >= 10_000);
    assert!(store.out(&["ping"]).contains(" answers in "));
}

#[test]
fn stats_are_watched_until_nobody_reads_them() {
    /// A reader that closes its pipe after this many lines.
    struct Reader(usize, Vec<u8>);
    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.0 == 0 {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            self.0 -= bytes.iter().filter(|byte| **byte == b'\n').count();
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut count = 0;
    let store = Fake::start(move |_, _| {
        count += 1;
        reply(format!("STAT pid 7\r\nSTAT reads {count}\r\nEND\r\n"))
    });
    let mut stdin = &b""[..];
    let mut stdout = Reader(3, Vec::new());
    let mut stderr = Vec::new();
    let mut console = Console {
        stdin: &mut stdin,
        stdout: &mut stdout,
        stderr: &mut stderr,
        interactive: false,
        is_process: false,
    };
    let server = format!("--server={}", store.address);
    let words = ["client", &server, "stats", "--watch=1ms", "--json"];
    assert_eq!(run(words.map(OsString::from), &mut console), SUCCESS);
    let lines = "{\"pid\":7,\"reads\":1}\n{\"reads\":2}\n{\"reads\":3}\n";
    assert_eq!(String::from_utf8(stdout.1).unwrap(), lines);
}

#[test]
fn binary_values_round_trip() {
    let store = Store::new();
    let value = b"\x00\xff\r\nEND\r\n";
    assert_eq!(client(&[&store.server, "set", "bin", "-"], value).0, SUCCESS);
    assert_eq!(client(&[&store.server, "get", "bin", "--value-only"], b"").1, value);
    assert_eq!(store.out(&["get", "bin"]), "bin \\x00\\xff\\r\\nEND\\r\\n\n");
    let (_, raw, _) = client(&[&store.server, "get", "--raw", "bin"], b"");
    assert_eq!(raw, [b"bin ", &value[..], b"\n"].concat());
    assert_eq!(store.code(&["get", "a", "b", "--value-only"]), USAGE);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, value).unwrap();
    let path = file.path().to_str().unwrap();
    store.out(&["set", "file", "--file", path]);
    assert_eq!(client(&[&store.server, "get", "file", "--value-only"], b"").1, value);
    assert_eq!(store.code(&["set", "file", "--file", "/nothing/here"]), USAGE);
    assert_eq!(store.code(&["set", "file", "x", "--file", path]), USAGE);
    store.out(&["set", "text", "größe"]);
    assert_eq!(store.out(&["get", "text"]), "text größe\n");
}

#[test]
fn invalid_command_lines_exit_with_usage_code() {
    for words in [
        &[][..],
        &["huh"],
        &["set"],
        &["set", "a"],
        &["set", "-key", "a"],
        &["get"],
        &["incr", "a", "x"],
        &["get", "a", "--timeout", "1parsec"],
        &["get", "a", "--lbport", "100001"],
        &["get", "a", "--lb", "nowhere"],
        &["get", "a", "--server", "127.0.0.1:99999"],
        &["set", "a b", "1"],
        &["get", "a", "--db", "256"],
        &["--db", "1", "lock", "a", "--", "true"],
        &["--db", "1", "bench"],
        &["--db", "1", "delete", "--prefix", ""],
        &["bench", "--connections", "0"],
        &["bench", "--ratio", "2"],
        &["bench", "--requests", "0"],
    ] {
        let (code, stdout, stderr) = client(words, b"");
        assert_eq!(code, USAGE, "{words:?}: {stderr}");
        assert!(stdout.is_empty() && !stderr.is_empty(), "{words:?}");
    }
    for words in [&["--help"][..], &["set", "--help"], &["bench", "--help"], &["--version"]] {
        let (code, stdout, stderr) = client(words, b"");
        assert_eq!((code, stderr.as_str()), (SUCCESS, ""));
        assert!(!stdout.is_empty());
    }
}

#[test]
fn store_failures_map_to_exit_codes() {
    let nobody: SocketAddr = refusing_address();
    let lb = format!("--lb={nobody}");
    let (code, stdout, stderr) = client(&["get", "a", &lb, "--timeout", "300ms"], b"");
    assert_eq!((code, stdout.len()), (UNREACHABLE, 0));
    assert!(stderr.contains(&nobody.to_string()) && stderr.contains("store up"), "{stderr}");
    let (code, _, stderr) = client(&["bench", &lb, "--timeout", "300ms"], b"");
    assert_eq!(code, UNREACHABLE, "{stderr}");

    let closes = Fake::start(|_, _| Act::Close);
    let server = format!("--server={}", closes.address);
    let (code, _, stderr) = client(&[&server, "incr", "a"], b"");
    assert_eq!(code, UNREACHABLE);
    assert!(stderr.contains("may or may not"), "{stderr}");

    let full = Fake::start(|_, _| reply("SERVER_ERROR out of memory storing object\r\n"));
    let server = format!("--server={}", full.address);
    let (code, _, stderr) = client(&[&server, "set", "a", "1"], b"");
    assert_eq!(code, REFUSED);
    assert!(stderr.contains("out of memory"), "{stderr}");
}

#[test]
fn the_shell_runs_lines() {
    let store = Store::new();
    let script = b"set a hello world\n\nget a\nincr n\nset n 1\nincr n 4\ndecr n\ngets n\n\
        cas n 4 9\nadd a x\ndelete a\nhuh\nset x\nversion\nstats\nhelp\nquit\nget too-late\n";
    let (code, stdout, stderr) = client(&[&store.server, "shell"], script);
    let stdout = String::from_utf8(stdout).unwrap();
    assert_eq!(code, USAGE);
    assert!(
        stdout.starts_with("Success\na hello world\nSuccess\n5\n4\nn 4 4\nSuccess\n"),
        "{stdout}"
    );
    assert!(!stdout.contains("store>") && !stdout.contains("too-late"));
    assert!(stderr.contains("unrecognized subcommand 'huh'"), "{stderr}");
    assert!(stdout.contains("incr") && stdout.contains("Exits the shell"), "{stdout}");
    assert!(!store.store.log().iter().any(|line| line.contains("too-late")));
    let script = b"set --exptime 60 --flags=7 a --x  \"y\" -\nget a\nset b -\nget b --value-only";
    let (code, stdout, stderr) = client(&[&store.server, "shell"], script);
    assert_eq!((code, stderr.as_str()), (SUCCESS, ""));
    assert_eq!(stdout, b"Success\na --x  \"y\" -\nSuccess\n-");
    assert!(store.store.log().contains(&"set a 7 60 10".to_owned()));
}

#[test]
fn bench_writes_json() {
    let store = Store::new();
    let words = ["bench", "--op", "mix", "--requests", "300", "-c", "3", "--keys", "50"];
    let (code, stdout, stderr) = store.run(&[&words[..], &["--json"]].concat());
    assert_eq!(code, SUCCESS, "{stderr}");
    let report: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(report["ops"], 300);
    assert_eq!(report["hit_rate"], 1.0);
    let text = store.out(&words);
    assert!(text.contains("client CPU"), "{text}");
}

/// Starts a store that has no sessions and holds two keys under `u/`.
fn with_prefixes() -> Store {
    let store = Fake::start(|line, _| match line {
        "ml dS8= b N2000 e" => reply("KY dS8x b\r\nEN CdS8x\r\n"),
        "ml dS8= b N2000 e CdS8x" => reply("KY dS/DvA== b\r\nEN\r\n"),
        "mx u/" => reply("HD\r\n"),
        "flush_all 0" => reply("OK\r\n"),
        "txn 4" => reply("ERROR\r\n"),
        _ => reply("EN\r\n"),
    });
    let server = format!("--server={}", store.address);
    Store { store, server }
}

#[test]
fn list_and_delete_accept_prefix() {
    let store = with_prefixes();
    assert_eq!(store.out(&["list", "u/"]), "u/1\nu/\u{fc}\n");
    let none = (REFUSED, String::new(), "no key begins with `x` in database 0\n".to_owned());
    assert_eq!(store.run(&["list", "x"]), none);
    assert_eq!(store.out(&["delete", "--prefix", "u/"]), "Deleted\n");
    assert_eq!(store.out(&["flush"]), "Deleted\n");
    let none = (REFUSED, String::new(), "there are no keys in database 0\n".to_owned());
    assert_eq!(store.run(&["list"]), none);
    assert_eq!(store.code(&["delete", "u/1", "--prefix", "u/"]), USAGE);
    assert_eq!(store.code(&["delete", "--prefix", ""]), USAGE);
}

#[test]
fn interactive_flush_asks_for_confirmation() {
    let store = with_prefixes();
    for (words, typed, code) in [
        (&["flush"][..], "no\n", REFUSED),
        (&["flush"], "yes\n", SUCCESS),
        (&["flush", "--yes"], "", SUCCESS),
    ] {
        let before = store.store.log().len();
        let mut stdin = typed.as_bytes();
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let mut console = Console {
            stdin: &mut stdin,
            stdout: &mut stdout,
            stderr: &mut stderr,
            interactive: true,
            is_process: false,
        };
        let words = ["client", &store.server].into_iter().chain(words.iter().copied());
        assert_eq!(run(words.map(OsString::from), &mut console), code, "{typed}");
        assert_eq!(store.store.log().len() > before, code == SUCCESS, "{typed}");
    }
}

#[test]
fn lists_of_addresses_may_have_blanks_and_schemes() {
    let store = Fake::store();
    let nobody = refusing_address();
    let lb = Fake::lb(&Arc::new(Mutex::new(vec![store.address])));
    for (option, address) in [("--lb", lb.address), ("--server", store.address)] {
        for list in [
            format!("{nobody}, {address}"),
            format!("{nobody} {address},"),
            format!("memcached://{address}/"),
        ] {
            let (code, _, stderr) = client(&[option, &list, "set", "a", "1"], b"");
            assert_eq!((code, stderr.as_str()), (SUCCESS, ""), "{option} {list}");
        }
        assert_eq!(client(&[option, " , ", "get", "a"], b"").0, USAGE);
    }
}

#[test]
fn shell_script_accepts_comments_capitals_and_utf16() {
    let script = "\u{feff}SET a Ü --exptime 1h\r\n  # set a no\r\nGet\ta\r\nQUIT\r\nget b\r\n";
    let utf16: Vec<_> = script.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [script.as_bytes(), &utf16, script.replace('\n', "").as_bytes()] {
        let store = Store::new();
        let (code, stdout, stderr) = client(&[&store.server, "shell"], saved);
        assert_eq!((code, stderr.as_str()), (SUCCESS, ""));
        assert_eq!(stdout, "Success\na Ü\n".as_bytes());
        assert_eq!(store.store.log(), ["set a 0 3600 2", "get a"]);
    }
    let store = Store::new();
    assert_eq!(client(&[&store.server, "shell"], b"set a v --exptime soon").0, USAGE);
    assert!(store.store.log().is_empty());
}

#[test]
fn ttl_prints_seconds_or_never() {
    let store = Fake::start(|line, _| match line {
        "me soon" => reply("ME soon exp=59 la=1 cas=2 fetch=no cls=1 size=60\r\n"),
        "me old" => reply("ME old exp=-59 la=1\r\n"),
        "me last" => reply("ME last exp=0 la=1\r\n"),
        "me stays" => reply("ME stays exp=-1 la=1\r\n"),
        "txn 4" => reply("ERROR\r\n"),
        _ => reply("EN\r\n"),
    });
    let store = Store { server: format!("--server={}", store.address), store };
    for (key, text) in [("soon", "59\n"), ("old", "59\n"), ("last", "1\n"), ("stays", "never\n")] {
        assert_eq!(store.out(&["ttl", key]), text);
    }
    assert_eq!(store.out(&["ttl", "soon", "--json"]), "{\"key\":\"soon\",\"ttl\":59}\n");
    assert_eq!(store.out(&["ttl", "stays", "--json"]), "{\"key\":\"stays\",\"ttl\":null}\n");
    assert_eq!(store.run(&["ttl", "a"]), (REFUSED, String::new(), "not found: a\n".into()));
}

#[test]
fn a_file_that_is_too_large_is_named_with_its_size() {
    let store = Store::new();
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(300_000_000).unwrap();
    let (code, _, stderr) = store.run(&["set", "a", "--file", file.path().to_str().unwrap()]);
    assert!(code == REFUSED && stderr.contains("the value of 300000000 bytes"), "{stderr}");
    let (code, _, stderr) = store.run(&["set", "a", "--file", "/dev/zero"]);
    assert!(code == REFUSED && stderr.contains("it has more than 134217728 bytes"), "{stderr}");
    assert!(store.store.log().iter().all(|request| request.starts_with("stats settings")));
}

#[test]
fn a_store_without_transactions_has_only_plain_items() {
    let store = Store::new();
    let (code, stdout, _) = client(&[&store.server, "shell"], b"get a\nget b\nadd a 1\ndelete b");
    assert_eq!((code, &stdout[..]), (REFUSED, &b"Success\n"[..]));
    // The store is probed for transactions only once.
    assert_eq!(store.store.log(), ["get a", "txn 4", "get b", "add a 0 0 1", "delete b"]);
    assert_eq!(store.code(&["get", "a b"]), USAGE);
    for words in [&["get", "a"][..], &["set", "a", "2"], &["delete", "a"], &["flush"], &["list"]] {
        let (code, _, stderr) = store.run(&[words, &["--db=1"]].concat());
        assert!(code == REFUSED && stderr.contains("it is a memcached"), "{words:?}: {stderr}");
    }
    assert_eq!(store.out(&["get", "a", "--db=0"]), "a 1\n");
}

#[test]
fn get_reports_miss_when_proxy_closes_on_probe() {
    let proxy = Fake::start(|line, _| if line == "get a" { reply("END\r\n") } else { Act::Close });
    let server = format!("--server={}", proxy.address);
    let (code, _, stderr) = client(&[&server, "--timeout=1s", "get", "a"], b"");
    assert_eq!((code, stderr.as_str()), (REFUSED, "not found: a\n"));
}
