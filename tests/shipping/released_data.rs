//! What each release has stored opens, whole: a data folder, a fixed cluster and a backup. The
//! archives in `tests/released/` were written by the programs of those releases, at the default
//! ports. So the clusters run in a network of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use model::operation::Outcome;
use serde_json::{Value, json};
use server::backup::restore::{Until, replay};
use state::command::RequestId;
use state::keystore::sessions::Known;
use storage::log_file::LogArchive;
use storage::replay::State;
use support::background::Background;
use support::cluster::PATIENCE;
use support::namespace::Namespace;
use support::process::{Finished, Process};
use support::resp::{Redis, command};
use support::{eventually, releases};

const LOGIN: Option<&str> = Some("AUTH admin admin-password");

/// An unpacked archive, with a network for it.
struct Stored {
    // Dropped in this order: the nodes end before their network.
    folder: Background,
    network: Namespace,
    /// The items, by the part of the archive that has them.
    expected: Value,
}

impl Stored {
    fn unpack(commit: &str, name: &str) -> Option<Stored> {
        let tools = ["tar", "gzip", "bash", "sha256sum"];
        support::has(&tools, "the data of releases").then_some(())?;
        let (network, folder) = (Namespace::private_loopback()?, Background::new());
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
        fs::copy(released.join(commit).join(name), folder.cwd().join("archive")).unwrap();
        network.types(folder.cwd(), "tar --no-same-owner -xzf archive").expect(0);
        let expected = fs::read(folder.cwd().join("expected.json")).unwrap();
        Some(Stored { folder, network, expected: serde_json::from_slice(&expected).unwrap() })
    }

    fn types(&self, line: &str) -> Finished {
        self.network.types(self.folder.cwd(), line)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.cwd().join(name)
    }

    /// The answers of the node at `port`.
    fn ask(&self, port: u16, requests: &str) -> Vec<u8> {
        fs::write(self.path("requests"), format!("{requests}quit\r\n")).unwrap();
        let talk = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; cat requests >&3; cat <&3 >answers");
        self.types(&format!("bash -c '{talk}'"));
        fs::read(self.path("answers")).unwrap_or_default()
    }

    /// Asserts that the node at `port` serves the items of `part`, and gives a new cas token.
    fn assert_served(&self, port: u16, part: &str) {
        let expected = &self.expected[part];
        let items = expected["items"].as_array().unwrap();
        let absent = expected["absent"].as_array().unwrap();
        let keys = items.iter().map(|item| &item["key"]).chain(absent);
        let keys: Vec<_> = keys.map(|key| key.as_str().unwrap()).collect();
        let answer = eventually("the cluster serves", PATIENCE, || {
            let answer = self.ask(port, &format!("gets {}\r\n", keys.join(" ")));
            let said = || String::from_utf8_lossy(&answer[..answer.len().min(200)]).into_owned();
            if answer.ends_with(b"END\r\n") { Ok(answer) } else { Err(said()) }
        });
        let (mut rest, mut sums) = (&answer[..], String::new());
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
            let answer = self.ask(port, &format!("{}\r\n", pair[0].as_str().unwrap()));
            let found: BTreeSet<String> = words(&String::from_utf8_lossy(&answer));
            assert_eq!(found, words(pair[1].as_str().unwrap()), "{pair}");
        }
        let stored = String::from_utf8(self.ask(port, "ms new 1 c\r\nx\r\n")).unwrap();
        let token = stored.trim_end().strip_prefix("HD c").and_then(|token| token.parse().ok());
        assert!(token > items.iter().map(|item| item["cas"].as_u64()).max().unwrap(), "{stored}");
    }

    /// Asserts that `store keystore`, in the folder `dir`, prints the items of `part`.
    fn assert_printed(&self, dir: &str, server: &str, part: &str) {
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

    fn expected_in(&self, dir: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(dir).join("expected.json")).unwrap()).unwrap()
    }

    /// Asserts the replies that these parts of an `expected.json` have, at the Unix socket `lb`.
    fn assert_replies(&self, expected: &Value, login: Option<&str>, parts: &[&str]) {
        let mut client = eventually("the cluster serves", PATIENCE, || {
            let socket = UnixStream::connect(self.path("lb")).unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            let mut client = Redis::over(socket);
            let replies =
                Vec::from_iter(login.into_iter().chain(["DBSIZE"]).map(|it| client.ask(it)));
            let is_served = replies.iter().all(|reply| !reply.starts_with('-'));
            if is_served { Ok(client) } else { Err(replies.concat()) }
        });
        for pair in parts.iter().flat_map(|part| expected[part].as_array().unwrap()) {
            let words = Vec::from_iter(pair[0].as_array().unwrap().iter().map(latin_1));
            client.send(command(&words)).unwrap();
            let mut found = as_json(&mut &client.reply_with_bytes().unwrap().1[..]);
            if let (Value::Array(fields), true) = (&found, pair[1].is_object()) {
                let fields = fields.chunks(2).map(|it| (it[0].as_str().unwrap(), it[1].clone()));
                found = fields.filter(|(name, _)| !name.starts_with("radix-tree-")).collect();
            }
            if let (Value::Array(all), b"SMEMBERS" | b"KEYS") = (&mut found, &words[0][..]) {
                all.sort_by(|one, other| one.as_str().cmp(&other.as_str()));
            }
            assert_eq!(found, pair[1], "{}", pair[0]);
        }
    }

    fn assert_settings(&self, expected: &Value, dir: &str) {
        for (name, value) in expected["settings"].as_object().unwrap() {
            let printed = self.types(&format!("store config get {name} --dir {dir}")).expect(0);
            assert_eq!(printed.out.trim_end(), value, "{name}");
        }
    }

    /// The name and checksum of each file in `dirs`.
    fn files(&self, dirs: &str) -> String {
        self.types(&format!("find {dirs} -type f -exec sha256sum {{}} + | sort")).expect(0).out
    }

    /// Asserts that the stopped servers have the same state at the same entry.
    fn assert_equal(&self, servers: &[&str]) {
        let dirs: Vec<_> = servers.iter().map(|name| self.folder.home().join(name)).collect();
        let log = |dir: &PathBuf| LogArchive::open(&dir.join("log-file")).unwrap();
        let shared = dirs.iter().map(|dir| log(dir).range().1).min().unwrap();
        let mut states: Vec<_> = dirs.iter().map(|dir| state_at(dir, shared)).collect();
        // A checkpoint may be beyond the commit index of another server, which then needs its log.
        let ahead = states.iter().zip(&dirs).map(|(state, dir)| (state.meta.index, dir));
        let (common, ahead) = ahead.max().unwrap();
        for state in states.iter_mut().filter(|state| state.meta.index < common) {
            replay(state, &ahead.join("log-file"), Some(Until::Index(common))).unwrap();
        }
        let digests: Vec<_> = states.iter().map(|state| state.keystore.digest()).collect();
        assert!(digests.iter().all(|digest| *digest == digests[0]), "at {common}: {digests:?}");
    }
}

fn latin_1(text: &Value) -> Vec<u8> {
    text.as_str().unwrap().chars().map(|it| u8::try_from(it).unwrap()).collect()
}

/// Takes a reply of RESP2. Strings become Latin-1, and of an error only the code is left.
fn as_json(rest: &mut &[u8]) -> Value {
    let end = rest.iter().position(|byte| *byte == b'\n').unwrap();
    let line = String::from_utf8_lossy(rest.split_off(..=end).unwrap().trim_ascii_end());
    match (&line[..1], line[1..].parse::<i64>()) {
        (":", Ok(number)) => number.into(),
        ("$" | "*", Ok(-1)) => Value::Null,
        ("*", Ok(count)) => (0..count).map(|_| as_json(rest)).collect(),
        ("$", Ok(length)) => {
            let bytes = &rest.split_off(..length as usize + 2).unwrap()[..length as usize];
            String::from_iter(bytes.iter().copied().map(char::from)).into()
        }
        _ => line.split(' ').next().into(),
    }
}

/// The state of the server in `dir` after the entry `index`, or its checkpoint if that is later.
fn state_at(dir: &Path, index: u64) -> State {
    let (keystore, meta) =
        storage::keystore_file::load(&dir.join("keystore-file")).unwrap().unwrap();
    let mut state = State { keystore, meta };
    if state.meta.index < index {
        replay(&mut state, &dir.join("log-file"), Some(Until::Index(index))).unwrap();
    }
    state
}

fn each_release(test: impl Fn(&Stored)) {
    for release in releases::ALL {
        eprintln!("the data of {}", release.commit);
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        test(&stored);
    }
}

#[test]
fn the_commands_read_the_files_of_each_release_and_change_nothing() {
    each_release(|stored| {
        let before = stored.files("store-data fixed items.backup");
        stored.types("store verify store-data items.backup").expect(0).says("Everything is well");
        stored.types("cd fixed && store verify log-2.server").expect(0);
        for (dir, server, part) in
            [("store-data", "srv-2", "up"), ("fixed", "log-3.server", "fixed")]
        {
            stored.assert_printed(dir, server, part);
            stored
                .types(&format!("cd {dir} && store log {server}"))
                .expect(0)
                .says("log/counter (");
        }
        assert_eq!(stored.files("store-data fixed items.backup"), before);
    });
}

#[test]
fn the_data_folder_of_each_release_starts_again() {
    each_release(|stored| {
        stored.types("store up").expect(0).says("restarted");
        stored.assert_served(5002, "up");
        let settings = fs::read_to_string(stored.path("store-data/lb-1/settings.json")).unwrap();
        assert!(settings.contains(r#""expect": "3""#), "{settings}");
        stored.types("store stop srv-2 && store addsrv --name srv-2 && store addsrv").expect(0);
        stored.types("store down && store verify store-data").expect(0);
        stored.assert_printed("store-data", "srv-4", "up");
    });
}

#[test]
fn the_fixed_cluster_of_each_release_starts_again() {
    each_release(|stored| {
        let start = |pid| {
            let path = |name: String| stored.path("fixed").join(name).display().to_string();
            let files = ["config.json".to_owned(), format!("log-{pid}"), format!("keystore-{pid}")];
            let args = [["run".to_owned(), format!("{pid}")].as_slice(), &files.map(path)].concat();
            let log = stored.path(&format!("run-{pid}.log"));
            Process::start_as(&format!("srv-{pid}"), stored.network.prefix(), &args, &log)
        };
        let _servers = [1, 2, 3].map(start);
        stored.assert_served(7002, "fixed");
    });
}

#[test]
fn the_backup_of_each_release_is_restored() {
    each_release(|stored| {
        stored
            .types("store restore items.backup --dir new && store up --servers 1 --dir new")
            .expect(0);
        stored.assert_served(5002, "up");
    });
}

#[test]
fn what_redis_clients_have_stored_opens_from_a_folder_a_backup_and_a_dump() {
    for release in releases::ALL.iter().filter(|it| it.format >= model::version::TRANSACTIONS) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        let expected = stored.expected_in("redis");
        stored.types("store verify redis/store-data redis/items.backup").expect(0);
        // The second start reads what the first one has written.
        for _ in 0..2 {
            stored.types("store up --dir redis/store-data -s lb").expect(0);
            stored.assert_replies(&expected, LOGIN, &["items", "cluster", "history"]);
            stored.types("store down --dir redis/store-data").expect(0);
        }
        stored.types("store restore redis/items.backup --dir restored").expect(0);
        stored.types("store up --servers 1 --dir restored -s lb").expect(0);
        stored.assert_replies(&expected, LOGIN, &["items", "cluster"]);
        stored.types("store down --dir restored").expect(0);

        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("client load redis/items.dump").expect(0);
        stored.assert_replies(&expected, None, &["items"]);
    }
}

fn each_release_with_collections(test: impl Fn(&Stored, &Value)) {
    for release in releases::ALL.iter().filter(|it| it.format >= model::version::COLLECTIONS) {
        let Some(stored) = Stored::unpack(release.commit, "data.tar.gz") else { return };
        test(&stored, &stored.expected_in("collections"));
    }
}

#[test]
fn collections_open_from_a_folder_and_take_further_writes() {
    each_release_with_collections(|stored, expected| {
        let dir = "collections/store-data";
        // The second start reads what the first one has written.
        for parts in
            [&["items", "groups", "cluster", "history", "writes", "written"][..], &["written"]]
        {
            stored.types(&format!("store verify {dir} && store up --dir {dir} -s lb")).expect(0);
            stored.assert_replies(expected, LOGIN, parts);
            stored.assert_settings(expected, dir);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn collections_are_restored_from_a_backup_and_from_a_scheduled_one_with_its_log() {
    each_release_with_collections(|stored, expected| {
        stored.types("store verify collections/items.backup").expect(0);
        let all = ["items", "groups", "cluster", "writes", "written"];
        for (source, dir, parts) in [
            ("collections/items.backup", "restored", &all[..]),
            ("--from collections/scheduled", "replayed", &["written"]),
        ] {
            stored.types(&format!("store restore {source} --dir {dir}")).expect(0);
            stored.types(&format!("store up --servers 1 --dir {dir} -s lb")).expect(0);
            stored.assert_replies(expected, LOGIN, parts);
            stored.assert_settings(expected, dir);
            stored.types(&format!("store down --dir {dir}")).expect(0);
        }
    });
}

#[test]
fn collections_are_loaded_from_a_dump_and_from_the_payloads_of_dump() {
    each_release_with_collections(|stored, expected| {
        stored.types("store up --servers 1 --dir loaded -s lb").expect(0);
        stored.types("client load collections/items.dump").expect(0);
        stored.assert_replies(expected, None, &["items", "groups"]);
        stored.types("store down --dir loaded && store up --servers 1 --dir empty -s lb").expect(0);
        stored.assert_replies(expected, None, &["payloads", "items", "groups"]);
    });
}

/// `tests/released/README.md` says what happened to this cluster.
#[test]
fn a_crashed_cluster_of_format_0_comes_back_with_equal_servers() {
    let Some(stored) = Stored::unpack("b67f1a9", "crashed.tar.gz") else { return };
    stored.types("store verify store-data").expect(0);
    // What one server has in its checkpoint, the other one has in its log.
    stored.assert_equal(&["srv-1", "srv-2"]);
    let log = LogArchive::open(&stored.path("store-data/srv-1/log-file")).unwrap();
    let keystore = state_at(&stored.path("store-data/srv-1"), log.range().1).keystore;
    let outcomes = [Outcome::Number(42), Outcome::NonNumeric, Outcome::NotStored];
    for (sequence, outcome) in (1..).zip(outcomes) {
        let (id, now) =
            (RequestId { session: 0xabc, sequence, done_below: 1 }, keystore.clock_ms());
        assert_eq!(keystore.sessions().look(id, now, now), Known::Applied(outcome));
    }

    stored.types("store restore --log store-data/srv-1 --dir history").expect(0);
    stored.types("store up --servers 1 --dir history").expect(0);
    stored.assert_served(5002, "committed");
    stored.types("store down --dir history").expect(0);

    // Without srv-2, only the former leader can be elected. So its last entry is committed.
    stored.types("store addlb --name lb-1 && store addsrv --name srv-1 --wait 0").expect(0);
    stored.types("store addsrv --name srv-3").expect(0);
    stored.assert_served(5002, "up");
    stored.types("store addsrv --name srv-2").expect(0);
    stored.assert_served(7002, "up");
    stored.types("store down && store verify store-data").expect(0);
    stored.assert_equal(&["srv-1", "srv-2", "srv-3"]);
    let options = |node: &str| {
        let settings = fs::read(stored.folder.home().join(node).join("settings.json")).unwrap();
        serde_json::from_slice::<Value>(&settings).unwrap()["options"].take()
    };
    let size = "2097152";
    assert_eq!(
        options("lb-1"),
        json!({"expect": "3", "max_item_size": size, "policy": "round-robin"})
    );
    let typed = json!({
        "checkpoint_after": "65536", "dead_after": "0ms", "election_timeout": "250ms..500ms",
        "heartbeat": "40ms", "keep_log": "true", "max_item_size": size, "memory_limit": "64",
    });
    assert_eq!(options("srv-1"), typed);
}
