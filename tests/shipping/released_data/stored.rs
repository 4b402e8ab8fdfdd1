//! Unpacks a release's archive, and compares nodes and files with its `expected.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use model::item::lock_value;
use serde_json::{Value, json};
use storage::log_file::LogArchive;
use storage::replay::ReplayedState;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::namespace::Namespace;
use support::process::{Finished, command};
use support::resp::{Redis, pipeline};
use tools::backup::restore::{ReplayTarget, replay};

use super::replies::Exchange;

/// An unpacked archive, with a network for it.
pub(super) struct Stored {
    // Dropped in this order: the nodes end before their network.
    pub(super) folder: Background,
    pub(super) network: Namespace,
    /// The items, by the part of the archive that has them.
    expected: Value,
}

impl Stored {
    pub(super) fn unpack(commit: &str, name: &str) -> Option<Stored> {
        let tools = ["tar", "gzip", "bash", "sha256sum"];
        support::has(&tools, "the data of releases").then_some(())?;
        let network = Namespace::private_loopback()?;
        let folder = Background::new();
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
        fs::copy(released.join(commit).join(name), folder.cwd().join("archive")).unwrap();
        network.types(folder.cwd(), "tar --no-same-owner -xzf archive").expect(0);
        let expected = fs::read(folder.cwd().join("expected.json")).unwrap();
        Some(Stored { folder, network, expected: serde_json::from_slice(&expected).unwrap() })
    }

    pub(super) fn types(&self, line: &str) -> Finished {
        self.network.types(self.folder.cwd(), line)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.cwd().join(name)
    }

    /// The answers of the node at `port`.
    pub(super) fn ask(&self, port: u16, requests: impl AsRef<[u8]>) -> Vec<u8> {
        fs::write(self.path("requests"), [requests.as_ref(), b"quit\r\n"].concat()).unwrap();
        let talk = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; cat requests >&3; cat <&3 >answers");
        self.types(&format!("bash -c '{talk}'"));
        fs::read(self.path("answers")).unwrap_or_default()
    }

    /// Asserts that the node at `port` serves the items of `part`, and gives a new cas token.
    pub(super) fn assert_served(&self, port: u16, part: &str) {
        let expected = &self.expected[part];
        let items = expected["items"].as_array().unwrap();
        let absent = expected["absent"].as_array().unwrap();
        let keys = items.iter().map(|item| &item["key"]).chain(absent);
        let keys: Vec<_> = keys.map(|key| key.as_str().unwrap()).collect();
        let answer = eventually("the cluster serves", PATIENCE, || {
            let answer = self.ask(port, format!("gets {}\r\n", keys.join(" ")));
            let said = || String::from_utf8_lossy(&answer[..answer.len().min(200)]).into_owned();
            if answer.ends_with(b"END\r\n") { Ok(answer) } else { Err(said()) }
        });
        let mut rest = &answer[..];
        let mut sums = String::new();
        for (number, item) in items.iter().enumerate() {
            let Value::String(key) = &item["key"] else { panic!("{item}") };
            let line =
                format!("VALUE {key} {} {} {}\r\n", item["flags"], item["bytes"], item["cas"]);
            assert_eq!(String::from_utf8_lossy(rest.split_off(..line.len()).unwrap()), line);
            let value = rest.split_off(..item["bytes"].as_u64().unwrap() as usize + 2).unwrap();
            fs::write(self.path(&format!("value-{number}")), &value[..value.len() - 2]).unwrap();
            sums.push_str(&format!("{}  value-{number}\n", item["sha256"].as_str().unwrap()));
        }
        assert_eq!(String::from_utf8_lossy(rest), "END\r\n", "a deleted item is back");
        fs::write(self.path("sums"), sums).unwrap();
        self.types("sha256sum --check sums").expect(0);
        for pair in expected["meta"].as_array().unwrap() {
            // The flags of an answer have no order.
            let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
            let answer = self.ask(port, format!("{}\r\n", pair[0].as_str().unwrap()));
            let found: BTreeSet<String> = words(&String::from_utf8_lossy(&answer));
            assert_eq!(found, words(pair[1].as_str().unwrap()), "{pair}");
        }
        let stored = String::from_utf8(self.ask(port, "ms new 1 c\r\nx\r\n")).unwrap();
        let token = stored.trim_end().strip_prefix("HD c").and_then(|token| token.parse().ok());
        assert!(token > items.iter().map(|item| item["cas"].as_u64()).max().unwrap(), "{stored}");
    }

    /// Asserts that writes at `port` follow rules that the early formats lacked: a lock survives
    /// the deletion of its prefix, and database 200 holds a list.
    pub(super) fn assert_current_rules(&self, port: u16) {
        let ask = |requests: &[u8]| String::from_utf8(self.ask(port, requests)).unwrap();
        let lock = lock_value("test", 1);
        let value = format!("{}\r\n{lock}\r\n", lock.len());
        let writes =
            format!("set rules/a.lock 0 600 {value}set rules/b 0 600 {value}mx rules/\r\n");
        ask(writes.as_bytes());
        let left = ask(b"get rules/a.lock rules/b\r\n");
        assert_eq!(left, format!("VALUE rules/a.lock 0 {value}END\r\n"));
        let replies = ask(&[pipeline("SELECT 200"), pipeline("RPUSH rules a b")].concat());
        assert!(replies.starts_with("+OK\r\n:2\r\n"), "{replies}");
    }

    /// Asserts that `store keystore`, in the folder `dir`, prints the items of `part`.
    pub(super) fn assert_printed(&self, dir: &str, server: &str, part: &str) {
        let printed = self.types(&format!("cd {dir} && store keystore {server} --json")).expect(0);
        let items = printed.out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let items: BTreeMap<_, _> = items.map(|item| (item["key"].to_string(), item)).collect();
        for item in self.expected[part]["items"].as_array().unwrap() {
            let found = &items[&item["key"].to_string()];
            let expires = json!(found["deadline_ms"].as_u64().unwrap() / 1000);
            let found = [&found["flags"], &found["cas"], &expires];
            assert_eq!(found, [&item["flags"], &item["cas"], &item["expires"]], "{item}");
        }
    }

    pub(super) fn expected_in(&self, dir: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(dir).join("expected.json")).unwrap()).unwrap()
    }

    /// A client at the Unix socket `lb`, once the cluster serves.
    fn connect(&self, login: Option<&str>) -> Redis {
        eventually("the cluster serves", PATIENCE, || {
            let socket = UnixStream::connect(self.path("lb")).unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            let mut client = Redis::over(socket);
            let replies =
                Vec::from_iter(login.into_iter().chain(["DBSIZE"]).map(|it| client.ask(it)));
            let is_served = replies.iter().all(|reply| !reply.starts_with('-'));
            if is_served { Ok(client) } else { Err(replies.concat()) }
        })
    }

    /// Asserts the replies that these parts of an `expected.json` have, at the Unix socket `lb`.
    pub(super) fn assert_replies(&self, expected: &Value, login: Option<&str>, parts: &[&str]) {
        let mut client = self.connect(login);
        for exchange in parts.iter().flat_map(|part| Exchange::all(&expected[part])) {
            exchange.assert_reply(&exchange.ask(&mut client));
        }
    }

    /// Asserts the replies of one part at a TCP port.
    pub(super) fn assert_replies_at(&self, port: u16, login: Option<&str>, part: &Value) {
        let mut requests = login.map_or_default(pipeline);
        requests.extend(Exchange::all(part).flat_map(|exchange| exchange.request()));
        let mut replies = &self.ask(port, requests)[..];
        if login.is_some() {
            replies = replies.strip_prefix(b"+OK\r\n").expect("the login is accepted");
        }
        for exchange in Exchange::all(part) {
            exchange.assert_reply(&exchange.take_reply(&mut replies));
        }
    }

    /// Asserts the replies of one part at the Unix socket `lb`, after a dump was loaded.
    pub(super) fn assert_dumped(&self, part: &Value) {
        let mut client = self.connect(None);
        for exchange in Exchange::all(part) {
            let found = exchange.ask(&mut client);
            match (found.as_u64(), exchange.reply.as_u64()) {
                // A dump has the deadline of a plain item in seconds.
                (Some(found_ms), Some(exact_ms)) if exchange.words[0] == "PEXPIRETIME" => {
                    assert!(found_ms.abs_diff(exact_ms) <= 1000, "{}: {found}", exchange.words);
                }
                _ => exchange.assert_reply(&found),
            }
        }
    }

    /// Runs a server in the foreground in `dir`, and waits until it is ready.
    pub(super) fn serve(&self, dir: &str, line: &str) -> Foreground {
        let prefix = self.network.prefix().iter().map(String::as_str);
        let words = Vec::from_iter(prefix.chain(line.split(' ')));
        let mut start = command(words[0], &self.path(dir), &words[1..]);
        let server = Foreground::start(start.env_remove("STORE_LB"));
        server.wait_until_ready();
        server
    }

    pub(super) fn assert_settings(&self, expected: &Value, dir: &str) {
        for (name, value) in expected["settings"].as_object().unwrap() {
            let printed = self.types(&format!("store config get {name} --dir {dir}")).expect(0);
            assert_eq!(printed.out.trim_end(), value, "{name}");
        }
    }

    /// The output of `store status --json` for the data directory `dir`.
    pub(super) fn status(&self, dir: &str) -> Result<Value, String> {
        let printed = self.types(&format!("store status --json --dir {dir}"));
        serde_json::from_str(&printed.out).map_err(|_| printed.err)
    }

    /// Waits until the servers in `dir` are the voters and standbys that the part `roles` lists.
    pub(super) fn assert_roles(&self, expected: &Value, dir: &str) {
        let role = |server: &Value| match server["standby"].as_bool() {
            Some(true) => "standby".into(),
            _ => server["vote"].clone(),
        };
        eventually("the servers have their roles", PATIENCE, || {
            let status = self.status(dir)?;
            let servers = status["servers"].as_object().unwrap().iter();
            let roles = Value::from_iter(servers.map(|(name, server)| (name, role(server))));
            if roles == expected["roles"] { Ok(()) } else { Err(roles.to_string()) }
        });
    }

    /// The name and checksum of each file in `dirs`.
    pub(super) fn files(&self, dirs: &str) -> String {
        self.types(&format!("find {dirs} -type f -exec sha256sum {{}} + | sort")).expect(0).out
    }

    /// Asserts that the stopped servers have the same state at the same entry.
    pub(super) fn assert_equal(&self, servers: &[&str]) {
        let dirs: Vec<_> = servers.iter().map(|name| self.folder.home().join(name)).collect();
        let log = |dir: &PathBuf| LogArchive::open(&dir.join("log-file")).unwrap();
        let shared = dirs.iter().map(|dir| log(dir).range().1).min().unwrap();
        let mut states: Vec<_> = dirs.iter().map(|dir| state_at(dir, shared)).collect();
        // A checkpoint may be beyond the commit index of another server, which then needs its log.
        let ahead = states.iter().zip(&dirs).map(|(state, dir)| (state.meta.index, dir));
        let (common, ahead) = ahead.max().unwrap();
        for state in states.iter_mut().filter(|state| state.meta.index < common) {
            replay(state, &ahead.join("log-file"), Some(ReplayTarget::Index(common))).unwrap();
        }
        let digests: Vec<_> = states.iter().map(|state| state.keystore.digest()).collect();
        assert!(digests.iter().all(|digest| *digest == digests[0]), "at {common}: {digests:?}");
    }
}

/// The state of the server in `dir` after the entry `index`, or its checkpoint if that is later.
pub(super) fn state_at(dir: &Path, index: u64) -> ReplayedState {
    let (keystore, meta) =
        storage::keystore_file::load(&dir.join("keystore-file")).unwrap().unwrap();
    let mut state = ReplayedState { keystore, meta };
    if state.meta.index < index {
        replay(&mut state, &dir.join("log-file"), Some(ReplayTarget::Index(index))).unwrap();
    }
    state
}
