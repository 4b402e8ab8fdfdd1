//! Tests for how flags, environment variables, files and records combine into a node's options.

use std::fs;

use tempfile::TempDir;

use super::*;

/// A temporary directory with a configuration file. In command lines and variables, `FILE` stands
/// for the path of that file.
struct Host(TempDir);

impl Host {
    fn with(text: impl AsRef<[u8]>) -> Host {
        let host = Host(TempDir::new().unwrap());
        host.save(text);
        host
    }

    fn save(&self, text: impl AsRef<[u8]>) {
        fs::write(self.path("store.toml"), text).unwrap();
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    /// Parses a shell command line, which may begin with environment variables.
    fn parse(&self, line: &str) -> Result<Invocation, String> {
        let word = |word: &str| match word.strip_suffix("FILE") {
            Some(before) => format!("{before}{}", self.path("store.toml")),
            None => word.to_owned(),
        };
        parse(["store"].into_iter().chain(line.split(' ')).map(word))
    }

    fn typed(&self, line: &str) -> Config {
        self.parse(line).unwrap().config.options
    }

    /// Returns the record and the warnings of a server that is started with `line` and has the
    /// earlier record `before`.
    fn start(&self, line: &str, before: &Record) -> (Record, Vec<String>) {
        recorded(&self.typed(line), before, NodeKind::Server)
    }
}

fn recorded(now: &Config, before: &Record, kind: NodeKind) -> (Record, Vec<String>) {
    let (options, warnings) = config::resolve(now, before, kind).unwrap();
    (Record::for_node(&options, kind), warnings)
}

fn shown(record: &Record) -> String {
    let options = record.config().unwrap();
    let each = options.iter().map(|(option, it)| {
        format!("{}={} ({})", option.name.replace('-', "_"), it.text, it.origin.name())
    });
    Vec::from_iter(each).join(", ")
}

fn values(options: &Config) -> String {
    let each =
        options.iter().map(|(option, it)| format!("{}={}", option.name.replace('-', "_"), it.text));
    Vec::from_iter(each).join(" ")
}

#[test]
fn precedence_is_flag_then_variable_then_file_then_record() {
    let host = Host::with("keep = 3\nlog-slow = '3s'\nidle-timeout = '3s'\n");
    let (before, _) =
        host.start("addsrv --keep 4 --log-slow 4s --idle-timeout 4s -c 4", &Record::default());
    let line = "STORE_KEEP=2 STORE_LOG_SLOW=2s STORE_IDLE_TIMEOUT= addsrv --keep 1 --config FILE";
    let (now, warnings) = host.start(line, &before);
    let wanted = "idle_timeout=3s (file), keep=1 (typed), log_slow=2s (variable), \
                  max_connections=4 (typed)";
    assert_eq!((&*shown(&now), warnings), (wanted, vec![]));

    // A start without options keeps the same values, and warns about the lines of the file that
    // have no effect.
    let (again, warnings) = host.start("addsrv", &now);
    assert_eq!((&*shown(&again), warnings.len()), (wanted, 2));
    assert!(warnings.iter().any(|warning| warning.starts_with("`keep` in /")), "{warnings:?}");
    // Edits to the file take effect, including removed lines. A variable that the supervisor no
    // longer sets is dropped too.
    host.save("heartbeat = '20ms'");
    let edited = "heartbeat=20ms (file), keep=1 (typed), max_connections=4 (typed)";
    let (supervised, _) = host.start("addsrv --foreground", &again);
    assert_eq!(shown(&supervised), edited);
    let (without, _) = host.start("addsrv --config=", &supervised);
    assert_eq!(Vec::from_iter(without.flags()), ["--keep=1", "--max-connections=4"]);
}

#[test]
fn file_edits_change_only_addresses_not_given_as_flags() {
    let host = Host::with("cport = 1\nsport = 2");
    let (before, _) = host.start("addsrv --config FILE --cport 3", &Record::default());
    host.save("cport = 4\nsport = 5");
    let (now, _) = config::resolve(&host.typed("addsrv"), &before, NodeKind::Server).unwrap();
    assert_eq!(values(&now), "sport=5");
}

#[test]
fn every_option_of_a_node_has_a_variable_and_a_key() {
    let host = Host::with("");
    let definition = Cli::command();
    for (command, table) in [("addsrv", "server"), ("addlb", "lb")] {
        let options = definition.find_subcommand(command).unwrap().get_arguments();
        let options: Vec<_> = options
            .filter(|option| find(option.get_id().as_str()).is_some_and(|it| !it.is_hidden))
            .collect();
        assert!(options.len() > 20, "{command} has only {}", options.len());
        for option in options {
            // No option accepts a newline, so the error proves that the source was read.
            let long = option.get_long().unwrap();
            let variable = format!("STORE_{}", long.to_uppercase().replace('-', "_"));
            let why = host.parse(&format!("{variable}=a\nb {command}")).unwrap_err();
            assert!(why.starts_with(&format!("{variable}: ")), "{why}");
            host.save(format!("[{table}]\n{long} = \"a\\nb\""));
            let why = host.parse(&format!("{command} --config FILE")).unwrap_err();
            assert!(why.contains("line 2: ") && !why.contains("no option"), "{why}");
        }
    }
}

#[test]
fn unrelated_store_variables_set_no_options() {
    let others = "STORE_LB=a STORE_LOG=b STORE_KEY_FILE=c STORE_KEY=d STORE_LOGIN=e STORE_TLS_CA=f \
        STORE_TLS_NAME=g STORE_TLS_IDENTITY=h STORE_LOCK_TOKEN=i STORE_PORT=tcp://j STORE_LB_PORT=k \
        STORE_SERVICE_HOST=l STORE_LBIP=m STORE_JSON=n STORE_FORCE=o STORE_BEGAN_AGAIN=p";
    let host = Host::with("");
    for command in ["up", "addlb", "addsrv", "run 1 c l k", "start a", "restart --all"] {
        assert_eq!(values(&host.typed(&format!("{others} {command}"))), "", "{command}");
    }
    let warnings = |variables: &str| host.parse(&format!("{variables} addsrv")).unwrap().warnings;
    assert_eq!(warnings(others), [""; 0]);
    let wanted = "warning: STORE_AUTHFILE has no effect: did you mean STORE_AUTH_FILE?";
    assert_eq!(warnings("STORE_AUTHFILE=a STORE_AUTH_FILE=a"), [wanted]);
    let dir = |line| host.parse(line).unwrap().explicit_dir();
    assert_eq!(dir("STORE_DIR=a status"), Some("a".into()));
    assert_eq!(dir("STORE_DIR=a down --dir b"), Some("b".into()));
    // The flags conflict with these variables, so the variables are ignored rather than rejected.
    let typed = host.typed("STORE_JOIN=127.0.0.2 STORE_FOREGROUND=1 addsrv --lbport 1 --json");
    assert_eq!(values(&typed), "join=127.0.0.1:1");
}

#[test]
fn config_file_accepts_common_spellings_and_encodings() {
    let text = "# Größe\nMax_Connections = 1_000  \n\nkeep-log = 'Yes'\nauth-file = 'users'\n\
        ip = '127.0.0.2'\n[Server]\njoin = ['127.0.0.3', '127.0.0.4:1']\nsip = '127.0.0.5'\n\
        backup-to = ''\n[lb]\nmax-connections = 7";
    let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    for saved in [
        text.into(),
        format!("\u{feff}{text}\n").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        utf16(format!("\u{feff}{}", text.replace('\n', "\r\n"))),
    ] {
        let host = Host::with(saved);
        let users = host.path("users");
        let server = format!(
            "auth_file={users} backup_to= cip=127.0.0.2 join=127.0.0.3,127.0.0.4:1 keep_log=true \
             max_connections=1000 sip=127.0.0.5"
        );
        assert_eq!(values(&host.typed("STORE_CONFIG=FILE addsrv")), server);
        let lb = format!("auth_file={users} cip=127.0.0.2 max_connections=7 sip=127.0.0.2");
        assert_eq!(values(&host.typed("addlb --config FILE")), lb);
    }
}

#[test]
fn config_file_errors_name_the_line() {
    for (text, wanted) in [
        ("\nhartbeat = '1s'", "line 2: there is no option `hartbeat`: did you mean `heartbeat`?"),
        ("memory = 64", "did you mean `memory-limit`?"),
        ("port = 11211", "did you mean `cport`?"),
        ("colour = 1", "line 1: there is no option `colour`: see the help"),
        ("[lb]\nheartbeat = '1s'", "move it to [server]"),
        ("[server]\nservers = 3", "move it to the top"),
        ("[servers]", "there is no table `servers`"),
        ("[server.lb]", "there is no table `lb`"),
        ("keep-log = true\nkeep_log = false", "line 2: `keep-log` is already set in line 1"),
        ("\n\nheartbeat = 50ms", "line 3: this is not TOML"),
        ("heartbeat = 'soon'", "line 1: invalid value 'soon' for '--heartbeat"),
        ("foreground = 'maybe'", "neither true nor false"),
        ("keep = [1, 2]", "takes one value"),
        ("auth-file = '~/users'", "write the whole path"),
        ("\"\\u001b[2J\" = 1", "no option `?[2j`"),
        ("{\"heartbeat\": \"1s\"}", "this is not TOML"),
    ] {
        let why = Host::with(text).parse("addsrv --config FILE").unwrap_err();
        assert!(why.contains("store.toml, line ") && why.contains(wanted), "{text}: {why}");
    }
    let host = Host::with("alice:secret");
    assert!(!host.parse("addsrv --config FILE").unwrap_err().contains("secret"));
    assert!(host.parse("addsrv --config FILE -h").unwrap_err().contains("Usage"));
    assert!(host.parse("addsrv --config /no/file").unwrap_err().contains("/no/file: No such"));
}

#[test]
fn up_gives_the_ports_in_the_file_to_the_load_balancer() {
    let host =
        Host::with("http = 9\nlog-slow = '1s'\n[lb]\npolicy = 'round-robin'\n[server]\nkeep = 1");
    let typed = host.typed("up --config FILE");
    let none = Record::default();
    let (lb, _) =
        recorded(&typed.for_node(NodeKind::LoadBalancer, true), &none, NodeKind::LoadBalancer);
    assert_eq!(values(&lb.config().unwrap()), "http=9 log_slow=1s policy=round-robin");
    let (server, _) = recorded(&typed.for_node(NodeKind::Server, false), &none, NodeKind::Server);
    for line in ["addsrv", "start srv-1 --config FILE"] {
        assert_eq!(
            values(&host.start(line, &server).0.config().unwrap()),
            "keep=1 log_slow=1s",
            "{line}"
        );
    }
}

#[test]
fn run_distinguishes_the_cluster_file_from_the_options_file() {
    let host = Host::with("keep = 1");
    assert_eq!(values(&host.typed("run 1 c.json l k --config FILE")), "keep=1");
    assert_eq!(values(&host.typed("run --config FILE 1 l k")), "");
    assert_eq!(values(&host.typed("STORE_CONFIG=FILE run --config c.json 1 l k")), "keep=1");
}

#[test]
fn memcached_flags_are_translated_or_rejected_with_advice() {
    let host = Host::with("");
    for (line, wanted) in [
        ("addsrv -p 11211 -l 127.0.0.2 -d -M", "cip=127.0.0.2 cport=11211 evict=none"),
        ("addsrv -dMp1 -U 0 -B auto -t 4 -f 1.25 -LC", "cport=1 evict=none threads=4"),
        ("addlb --port=1 --conn-limit 2 -M -l0.0.0.0", "cport=1 listen=0.0.0.0 max_connections=2"),
        ("addlb -l [::1]:7 --daemon", "cip=::1 cport=7"),
        ("STORE_CPORT=2 addsrv -p 1", "cport=1"),
    ] {
        assert_eq!(values(&host.typed(line)), wanted, "{line}");
    }
    assert_eq!(values(&host.typed("up -l 127.0.0.2:9")), "cport=9 ip=127.0.0.2");
    for (line, wanted) in [
        ("up -u nobody", "sudo -u"),
        ("up -vv", "STORE_LOG=debug"),
        ("up -P pid", "`lock`"),
        ("up -S", "--auth-file"),
        ("up -Z", "--tls-cert"),
        ("up -o idle_timeout=5", "--idle-timeout"),
        ("up -U 11211", "not UDP"),
        ("up -F", "--auth-file"),
        ("up -l 127.0.0.1,::1", "--listen 0.0.0.0"),
        ("up -p", "-p needs a value"),
        ("up --port 99999", "--port: write a port"),
        ("addsrv --port 99999", "--port: write a port"),
        ("addsrv -d --foreground", "runs in the foreground"),
        ("run 1 c l k -p 1", "does not choose addresses"),
        ("-p 11211", "`store up`"),
        ("up -q", "unexpected argument '-q'"),
        ("status -p 1", "unexpected argument '-p'"),
    ] {
        let why = host.parse(line).unwrap_err();
        assert!(why.contains(wanted), "{line}: {why}");
    }
}
