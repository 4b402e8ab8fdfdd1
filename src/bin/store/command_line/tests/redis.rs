//! Tests for the translation of Redis's flags and configuration files into options.

use super::*;

/// Parses a shell command line and returns the sorted options and the notes. `FILE` in the line is
/// replaced by the path of a redis.conf that contains `text`.
fn read(line: &str, text: impl AsRef<[u8]>) -> Result<(String, String), String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("redis.conf").display().to_string();
    std::fs::write(&file, text).unwrap();
    let words = shlex::split(&line.replace("FILE", &file)).unwrap();
    let Invocation { config, warnings, .. } = parse(words)?;
    let here = format!("={}/", std::env::current_dir().unwrap().display());
    let own = config
        .options
        .iter()
        .map(|(option, it)| format!("{}={}", option.name, it.text).replace(&here, "="));
    let mut options =
        Vec::from_iter(own.chain(config.redis.password.map(|it| format!("requirepass={it}"))));
    options.sort_unstable();
    Ok((options.join(" "), warnings.join("\n")))
}

#[test]
fn all_forms_of_redis_server_yield_the_same_options() {
    for line in [
        "store redis-server --requirepass x --appendonly yes",
        "/usr/bin/valkey-server --save '' --requirepass=x",
        "store --save 60 1 '--requirepass \"x\"'",
        "store FILE",
        "redis-server --save 60 1 FILE",
        "STORE_REQUIREPASS=x store redis-server",
        "store up --foreground --servers=1 --config FILE",
    ] {
        let wanted =
            "also-listen=-:: cport=6379 foreground=true listen=0.0.0.0 requirepass=x servers=1";
        assert_eq!(read(line, "requirepass x").unwrap().0, wanted, "{line}");
    }
    let (detached, _) = read("redis-server --daemonize yes --dir /d", "").unwrap();
    assert_eq!(detached, "also-listen=-::1 cport=6379 dir=/d/store-data ip=127.0.0.1 servers=1");
}

#[test]
fn a_list_in_redis_conf_is_translated_in_full() {
    let (found, _) = read("redis-server FILE", "evict-databases 1 2").unwrap();
    assert!(found.contains("evict-databases=1 2"), "{found}");
}

#[test]
fn redis_flags_are_translated_to_options() {
    for (flags, wanted) in [
        ("--port 0 --dir=d", "cport=0 dir=d"),
        ("--maxmemory 2000000", "memory-limit=2000000b"),
        (
            "--maxmemory 1G --maxmemory-policy allkeys-lfu",
            "evict=allkeys-lfu memory-limit=1000000000b",
        ),
        ("--maxmemory 0 --maxmemory-policy allkeys-lru", "evict=allkeys-lru memory-limit=0b"),
        ("--timeout 5 --maxclients 9", "idle-timeout=5s max-connections=9"),
        ("--unixsocket s --unixsocketperm 770", "unix-mask=770 unix-socket=s"),
        ("--bind 127.0.0.1 -::1", "also-listen=-::1 ip=127.0.0.1"),
        ("--bind '* -::*'", "also-listen=-::1 ip=127.0.0.1"),
        ("--bind '* -::*' --protected-mode no", "also-listen=-:: listen=0.0.0.0"),
        (
            "--bind 127.0.0.1 10.0.0.1 --requirepass -x",
            "also-listen=127.0.0.1 ip=10.0.0.1 requirepass=-x",
        ),
        ("--bind 127.0.0.1 10.0.0.1 ::", "also-listen=::1 ip=127.0.0.1"),
        ("--bind 127.0.0.1 -10.0.0.1", "ip=127.0.0.1"),
        ("--bind :: ::1 --protected-mode no", "also-listen=:: ip=127.0.0.1"),
        ("--bind 127.0.0.1 0.0.0.0 --protected-mode no", "listen=0.0.0.0"),
        ("--hide-user-data-from-log no", "hide-user-data-from-log=false"),
        ("--bind 127.0.0.1 ::1 --ip=127.0.0.2", "ip=127.0.0.2"),
        (
            "--port 0 --bind 10.0.0.1 --unixsocket s --unixsocketgroup 0",
            "cport=0 ip=127.0.0.1 unix-group=0 unix-only=true unix-socket=s",
        ),
        ("--bind '' --unixsocket s", "cport=0 ip=127.0.0.1 unix-only=true unix-socket=s"),
        (
            "--port 2 --tls-port 1 --tls-cert-file c --tls-key-file k --tls-auth-clients no",
            "cport=1 plain-port=2 tls-cert=c tls-client-ca= tls-key=k",
        ),
        (
            "--port 0 --tls-port 1 --tls-cert-file c --tls-key-file k --tls-ca-cert-file a",
            "cport=1 tls-cert=c tls-client-ca=a tls-key=k",
        ),
        ("STORE_CPORT=1 --port 2", "cport=2"),
        ("STORE_CPORT=1 FILE", "also-listen=-::1 cport=1 ip=127.0.0.1"),
        ("STORE_PROTECTED_MODE=no FILE --port 2", "also-listen=-::1 cport=2 ip=127.0.0.1"),
    ] {
        let (found, _) = read(&format!("store up {flags}"), "port 3\nprotected-mode yes").unwrap();
        assert_eq!(found, wanted, "{flags}");
    }
}

#[test]
fn redis_conf_accepts_common_encodings_and_reports_ignored_directives_once() {
    let text = "# Größe isn't set\n  PORT 1\nport\t2 \n\nrdbcompression no\nrdbcompression yes\ndir '/a b'\nunixsocket s\n\
                requirepass \"\\x41 #\\\"\"\nbind ::1\nnotify-keyspace-events \"\"";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.into(), windows.into_bytes(), utf16] {
        let (options, notes) = read("store up --include FILE", saved).unwrap();
        assert_eq!(
            options,
            "cport=2 dir=/a b/store-data ip=::1 requirepass=A #\" unix-socket=/a b/s"
        );
        assert_eq!(
            notes,
            "no effect, as the store chooses the form of Redis's files: rdbcompression"
        );
    }
}

#[test]
fn invalid_directives_are_rejected_without_echoing_secrets() {
    for (text, wanted) in [
        ("requirpass secret", "did you mean `requirepass`?"),
        ("secret", "not known"),
        ("secret#1 word", "not known"),
        ("no-such-thing secret", "no-such-thing: this directive is not known"),
        ("port 99999", "port: write a port from 0 to 65535"),
        ("requirepass my secret", "one value"),
        ("requirepass \"secret", "unbalanced"),
        ("requirepass \"secret\\nother:user\"", "control character"),
        ("user app on >secret ~* +nothing", "Unknown command"),
        ("user app on secret", "Syntax error"),
        ("user app on (~secret", "Unmatched parenthesis"),
        ("aclfile users.acl", "No such"),
        ("rename-command FLUSHAL secret", "no such command"),
        ("rename-command FLUSHALL get", "no command has"),
        ("replicaof a 1", "--join"),
        ("port 0", "no client could connect"),
        ("unixsocketgroup no-such-group", "has no group"),
        ("tls-port 1", "tls-cert-file"),
        ("tls-port 1\ntls-cert-file c\ntls-key-file k", "tls-auth-clients no"),
        ("tls-protocols TLSv1.3", "1.2 and 1.3"),
        ("maxmemory 1.5g", "like 256mb"),
        ("protected-mode maybe", "yes or no"),
    ] {
        let why = read("redis-server FILE", text).unwrap_err();
        assert!(
            why.contains("line 1: ") && why.contains(wanted) && !why.contains("secret"),
            "{why}"
        );
    }
    for (line, wanted) in [
        ("redis-server --requirepass --appendonly yes", "one value"),
        ("redis-server --requirpass x", "unexpected argument '--requirpass'"),
        ("redis-server /no/redis.conf", "/no/redis.conf: No such"),
        ("store up --requirepass x -Y users", "--auth-file"),
        ("store up --tls-cert-file c --tls-key-file k", "--tls-port"),
        ("STORE_REQUIREPASS=x store addlb", "--auth-file"),
    ] {
        assert!(read(line, "").unwrap_err().contains(wanted), "{line}");
    }
}

#[test]
fn omitted_directives_unset_options_and_reset_settings() {
    let before = typed("store addsrv --listen 0.0.0.0 --evict lru");
    let now = after(&before, "store redis-server");
    assert!(!now.is_set(LISTEN) && !now.is_set(MEMORY_LIMIT));
    assert_eq!(now.given(EVICT), "none".parse().ok());
}

#[test]
fn directives_accepted_by_earlier_releases_only_warn() {
    for (text, wanted) in [
        ("hash-nonsense 1", "not known"),
        ("databases 1000", "only 256"),
        ("appendonly true", "counts as yes"),
        ("rdma-port 6379", "does not work here"),
        ("locale-collate de_DE", "does not work here"),
        ("appendonly secret", "ignored"),
        ("appendonyl secret", "did you mean `appendonly`?"),
        ("dbfilename ../secret", "not a path"),
        ("hz secret", "a number"),
        ("save 60", "2 at a time"),
    ] {
        let (_, notes) = read("redis-server FILE", text).unwrap();
        let is_it = |note: &str| {
            note.starts_with("warning: ") && note.contains("line 1: ") && note.contains(wanted)
        };
        assert!(notes.lines().any(is_it) && !notes.contains("secret"), "{text}: {notes}");
    }
}

#[test]
fn directive_inside_a_value_is_rejected() {
    for (flags, file) in [
        ("'--appendonly yes --requirepass secret'", ""),
        ("'--appendonly=yes --requirepass secret'", ""),
        ("--logfile 'a.log --requirepass secret'", ""),
        ("--save 60 1 requirepass secret", ""),
        ("--save '' requirepass secret", ""),
        ("'--masterauth a --requirepass secret'", ""),
        ("FILE", "appendonly yes requirepass secret"),
        ("FILE", "tcp-keepalive 300 requirepass secret"),
        ("FILE", "client-output-buffer-limit normal 0 0 0 bind secret"),
        ("FILE --port 7000", "port 6379 bind secret"),
    ] {
        let error =
            read(&format!("redis-server {flags}"), file).expect_err(&format!("{flags} {file}"));
        assert!(!error.contains("secret"), "{error}");
    }
    let sound = "save \"60 1\"\nsave \"\"\nclient-output-buffer-limit pubsub 32mb 8mb 60\n\
                 list-max-listpack-size -2\nmaxmemory-clients 5%\nlogfile \"\"\nappendonly YES";
    read("redis-server FILE", sound).unwrap();
}

#[test]
fn wildcards_include_visible_files_in_the_order_of_their_names() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("[x]");
    std::fs::create_dir_all(dir.join("conf.d/folder.conf")).unwrap();
    for (name, text) in [
        ("b.conf", "port 2"),
        ("a.conf", "port 1\nrequirepass x"),
        (".c.conf", "?"),
        ("d.conf~", "?"),
    ] {
        std::fs::write(dir.join("conf.d").join(name), text).unwrap();
    }
    let text = format!("dir {}\ninclude conf.d/*.conf\ninclude none/?.conf", dir.display());
    let (options, _) = read("redis-server FILE", text).unwrap();
    assert!(options.contains("cport=2 ") && options.contains("requirepass=x"), "{options}");
    assert!(read("redis-server FILE", "include none.conf").unwrap_err().contains("No such"));
}

#[test]
fn default_plain_port_never_bypasses_client_certificates() {
    let file = "tls-port 1\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file a";
    for (flags, is_served) in [
        ("--protected-mode no", false),
        ("--ip 10.0.0.1 --port 2", false),
        ("--port 0 --requirepass x", false),
        ("--port 2", true),
        ("--requirepass x", true),
        ("--tls-auth-clients no", true),
    ] {
        let (options, _) = read(&format!("redis-server FILE {flags}"), file).unwrap();
        assert_eq!(options.contains("plain-port"), is_served, "{flags}");
    }
}

#[test]
fn turning_protected_mode_off_keeps_a_host_without_a_password_at_its_address() {
    for (line, listens_everywhere) in [
        ("redis-server --protected-mode no", true),
        ("redis-server --ip 10.0.0.1 --protected-mode no", false),
        ("redis-server FILE --join 10.0.0.1", false),
        ("redis-server FILE --join 10.0.0.1 --requirepass x", true),
        ("STORE_PROTECTED_MODE=no redis-server --ip 10.0.0.1", true),
    ] {
        let (options, _) = read(line, "protected-mode no").unwrap();
        assert_eq!(options.contains("listen=0.0.0.0"), listens_everywhere, "{line}");
    }
}
