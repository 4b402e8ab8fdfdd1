//! Tests the parsing of values and files as users type and save them, and the escaping of stored
//! text on a terminal.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{client_program, command, finish, store_program};
use support::terminal::Terminal;
use support::timeouts::until_answered;

/// `text` as Windows PowerShell's `>` saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Starts a cluster of one server, and returns what `up` has printed.
fn up(home: &Background, options: &str) -> String {
    home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0).out
}

/// What a command shows at a terminal, up to the text `last`.
fn shown(home: &Background, program: &str, line: &str, last: &str) -> String {
    let words: Vec<_> = line.split(' ').collect();
    let mut program = command(program, home.cwd(), &words);
    let (mut child, terminal) = Terminal::start(program.env("STORE_LB", home.lb.to_string()), None);
    assert!(child.wait().unwrap().success(), "{line}");
    eventually(line, PATIENCE, || {
        let screen = terminal.screen().clone();
        if screen.contains(last) { Ok(screen) } else { Err(screen) }
    })
}

#[test]
fn sizes_durations_and_names_accept_common_spellings() {
    let home = Background::new();
    home.store("up -m 1073741824").expect(2).complains("for 1073741824 bytes, write 1g");
    up(&home, "-m 1G -I 2MB --evict LRU --dead-after 1H --log-format JSON");
    home.client("stats settings").says("maxbytes 1073741824").says("item_size_max 2097152");
    home.store("config set memory-limit 1.1GB").expect(0);
    let limit = home.store("config get memory-limit").expect(0).out;
    home.store(&format!("config set memory-limit {limit}")).expect(0);
    assert_eq!(limit, "1181116007b\n");

    let ttl = |key: &str| home.client(&format!("ttl {key}")).expect(0).out.trim().to_owned();
    for (exptime, seconds) in [("1h", 3600), ("7776000", 7_776_000), ("90d", 7_776_000)] {
        home.client(&format!("set a v --exptime {exptime}")).expect(0);
        let left: u64 = ttl("a").parse().unwrap();
        assert!(left.abs_diff(seconds) < 600, "{exptime}: {left}");
    }
    home.client("touch a never").expect(0);
    assert_eq!(ttl("a"), "never");
    home.client("set b v --exptime 1000000000").expect(0).complains("that time has passed");
    home.client("ttl b").expect(1);

    let list = format!("memcached://{0}, {0}", home.lb);
    let mut status = command(store_program(), home.cwd(), &["status", "--lb", &list]);
    until_answered(&mut status).expect(0).says("srv-1");
    home.store("log srv-1").expect(0).says(" a v");
    home.store("keystore srv-1").expect(0).says("a v");
    home.store("backup a.backup --from srv-1").expect(0);
    fs::write(home.cwd().join("password"), utf16("secret \n")).unwrap();
    home.store("user add alice --password-file password").expect(0);
    home.store("up --servers 1").expect(0).says("--login LOGIN hello world");
    home.store("down").expect(0);
    fs::rename(home.home(), home.cwd().join("moved")).unwrap();
    home.store("keystore srv-1 --dir moved").expect(0).says("a v");
    home.store("verify srv-1 --dir moved").expect(0);
}

#[test]
fn a_recorded_memory_limit_keeps_its_meaning() {
    let home = Background::new();
    up(&home, "-m 64");
    home.store("down").expect(0);
    let path = home.home().join("srv-1/settings.json");
    let recorded = fs::read_to_string(&path).unwrap();
    assert!(recorded.contains(r#""memory_limit": "64""#), "{recorded}");
    fs::write(&path, recorded.replace(r#""64""#, r#""1073741824""#)).unwrap();
    home.store("up --servers 1").expect(0);
    assert!(fs::read_to_string(&path).unwrap().contains(r#""1073741824m""#));
}

#[test]
fn utf16_files_are_accepted_and_hints_work_with_passwords() {
    let home = Background::new();
    let write = |name: &str, text: &str| fs::write(home.cwd().join(name), utf16(text)).unwrap();
    write("users", "# the shop\nshop:p\\:w:shop/:rw \nalice:secret \n");
    write("alice", "alice:secret\n");
    write("token", "0123456789abcdef0123456789abcdef\n");
    let said = up(&home, "-Y users --http-token-file token");
    for (hint, answer) in [("store a value", "Success"), ("read it", "shop/hello world")] {
        let line = said.lines().find_map(|line| line.strip_suffix(hint)).unwrap();
        finish(&mut command("sh", home.cwd(), &["-c", line])).expect(0).says(answer);
    }

    write("items", "{\"key\":\"ü\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n");
    home.client("--login alice load items").expect(0).says("2 items stored");
    write("keys", "ü\nb\n");
    let migrate = format!("migrate --from memcached://{} --from-login alice --keys-from", home.lb);
    home.store(&format!("{migrate} keys")).expect(0).says("2 items stored");
    home.store(&format!("{migrate} /dev/zero")).expect(2).complains("not a list of keys");
}

#[test]
fn control_characters_are_escaped_on_a_terminal() {
    const VALUE: &str = "\x1b]0;title\x07\u{9b}2J\u{202e}end";
    let home = Background::new();
    up(&home, "");
    home.client(&format!("set k\u{9b} {VALUE}")).expect(0);
    for (program, line) in [
        (client_program(), "get k\u{9b}"),
        (client_program(), "get k\u{9b} --raw"),
        (client_program(), "get k\u{9b} --value-only"),
        (client_program(), "gets k\u{9b} --json"),
        (client_program(), "dump"),
        (store_program(), "log srv-1"),
        (store_program(), "log srv-1 --json"),
        (store_program(), "keystore srv-1 --json"),
    ] {
        let screen = shown(&home, program, line, "end");
        // A progress bar has escape sequences of its own.
        let is_raw = screen.contains("\x1b]") || screen.contains(['\x07', '\u{9b}', '\u{202e}']);
        assert!(!is_raw, "{line}: {screen:?}");
    }
    assert_eq!(home.client("get k\u{9b} --value-only").out, VALUE, "a pipe gets the bytes");
}

#[test]
fn up_on_one_of_several_loopback_hosts_starts_only_its_own_nodes() {
    let a = Background::new();
    let b = Background::new();
    let ip_a = a.lb.ip();
    let ip_b = b.lb.ip();
    a.store(&format!("addlb --cip {ip_a} --sip {ip_a} --expect 1")).expect(0);
    fs::create_dir(b.home()).unwrap();
    fs::copy(a.home().join("cluster.key"), b.home().join("cluster.key")).unwrap();
    b.store(&format!("addsrv --cip {ip_b} --sip {ip_b} --join {ip_a}")).expect(0);
    for (host, own) in [(&b, "srv-1"), (&a, "lb-1")] {
        host.store("down").expect(0);
        host.store("up").expect(0);
        let folders = fs::read_dir(host.home()).unwrap().map(Result::unwrap);
        let nodes = folders.filter(|it| it.path().is_dir()).map(|it| it.file_name());
        assert_eq!(nodes.collect::<Vec<_>>(), [own]);
    }
}

#[test]
fn all_toml_number_formats_are_accepted() {
    let home = Background::new();
    let config = "max-connections = 0x400\nkeep = +1_0\nmemory-limit = 1e2\nmax-item-size = 0o10000\n\
                  [lb]\nunix-socket = 'lb.sock'\nunix-mask = 0b110_110_000";
    fs::write(home.cwd().join("store.toml"), config).unwrap();
    up(&home, "--config store.toml");
    home.client("stats settings")
        .says("maxconns 1024\n")
        .says("maxbytes 104857600\n")
        .says("item_size_max 4096\n");
    assert_eq!(home.store("config get keep").out, "10\n");
    assert_eq!(fs::metadata(home.cwd().join("lb.sock")).unwrap().mode() & 0o777, 0o660);
    home.store("config set require-tls Off").expect(0).says("require-tls: false");
}

#[test]
fn client_reports_input_that_it_may_misinterpret() {
    let home = Background::new();
    up(&home, "");
    let fed = |name: &str, text: &str| {
        fs::write(home.cwd().join("input"), text).unwrap();
        let line = format!("client --lb {} --timeout 60s {name} < input", home.lb);
        finish(&mut command("sh", home.cwd(), &["-c", &line]))
    };
    for (key, members) in [
        ("a", r#""value":"v","expires":TIME"#),
        ("b", r#""list":["v"],"expires_ms":TIME"#),
        ("c", r#""hash":{"f":"v"},"field_expires_ms":{"f":TIME}"#),
    ] {
        let load =
            |time| fed("load -", &format!(r#"{{"key":"{key}",{members}}}"#).replace("TIME", time));
        load("3600").expect(2).complains("line 1").complains("not a length of time");
        load("0").expect(0).says("1 items stored");
        assert_eq!(home.client(&format!("ttl {key}")).out, "never\n");
    }

    for (names, line, value, warning) in [
        ("shell txn", r#"redis set k "a \"b\"""#, r#"a "b""#, ""),
        ("shell txn", r"redis set k 'C:\new'", r"C:\new", ""),
        ("shell txn", r#"redis set k "a\x41""#, "aA", ""),
        ("shell txn", r#"set -- k "a b""#, r#""a b""#, ""),
        ("shell txn", "SET -- k mine NX", "mine NX", ""),
        ("shell", "APPEND k er", "older", "they create no key"),
    ] {
        for name in names.split(' ') {
            let done = fed(name, &format!("set k old\n{line}")).expect(0).complains(warning);
            assert_eq!(done.err.is_empty(), warning.is_empty(), "{line}: {done:?}");
            assert_eq!(home.client("get k --value-only").out, value, "{name}: {line}");
        }
    }
    home.client("set k 0").expect(0);
    for (names, line, why) in [
        ("shell txn", "SET k mine NX", "options would be stored as text"),
        ("shell txn", "set k v ex 60", "options would be stored as text"),
        ("shell txn", r#"set k "a b""#, "quotes would be part"),
        ("shell", "DECR k", "stops at 0"),
        ("shell", "TOUCH k 60", "sets an expiry time"),
        ("shell txn", r#"redis set k {"a":1}"#, "quotes are unbalanced"),
        ("txn", "if value k \"0\"\nelse set k 1", "quotes would be part"),
    ] {
        for name in names.split(' ') {
            fed(name, line).expect(2).complains(why);
            assert_eq!(home.client("get k --value-only").out, "0", "{name}: {line}");
            assert_eq!(home.client("ttl k").out, "never\n", "{name}: {line}");
        }
    }
    fed("shell", "set -- k \"0\"").expect(0);
    fed("txn", "if value -- k \"0\"\nget k").expect(0);
    for line in ["list k*", "dump --prefix k*", "delete --prefix k*"] {
        home.client(line).complains("a prefix is not a pattern");
    }
    for mebibytes in [2, 200] {
        fs::File::create(home.cwd().join("large")).unwrap().set_len(mebibytes << 20).unwrap();
        for line in ["set k --file large", "--db 1 set k --file large"] {
            home.client(line).expect(1).complains("the limit is 1048576 bytes");
        }
    }
    home.client("set k --file /dev/zero").expect(1).complains("more than 1048576 bytes");
}
