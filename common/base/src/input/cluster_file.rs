//! Parses `config.json`, which describes a cluster with a fixed membership in one of two JSON
//! formats. A *pid* here is a server's number in the file, not an operating system process id.
//!
//! Any address may use a host name instead of an IP address, such as `store-1.example.com:6001`.
//!
//! The first format identifies servers by `mypid`. The `client` field is this store's extension and
//! gives the client address. It defaults to the address in `url` with the port increased by 1000:
//!
//! ```json
//! {"object": {"total": 2, "Servers": [
//!     {"mypid": 1, "url": "127.0.0.1:6001"},
//!     {"mypid": 2, "url": "127.0.0.1:6002", "client": "127.0.0.1:7102"}]}}
//! ```
//!
//! The second format gives times in nanoseconds, with one election timeout per server in pid order.
//! Other fields are ignored, because they never had any effect:
//!
//! ```json
//! {"Ser": {"1": "127.0.0.1:6001", "2": "127.0.0.1:6002"},
//!  "Electiontimeout": [400000000, 700000000], "Heartbeatinterval": 90000000}
//! ```

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{Address, text_file};
use crate::os::dns::Remote;

/// The offset added to the port in a server's `url` to get its default client port.
pub const DEFAULT_CLIENT_PORT_OFFSET: u16 = 1000;

/// A cluster with a fixed set of servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The UDP addresses at which the servers reach each other, keyed by pid.
    pub servers: BTreeMap<u64, Remote>,
    /// The servers' TCP client addresses, keyed by the same pids as `servers`.
    pub clients: BTreeMap<u64, Remote>,
    /// The interval between a leader's heartbeats, if the file specifies it.
    pub heartbeat: Option<Duration>,
    /// The election timeouts, keyed by pid. The map has an entry for every server, or is empty if
    /// the file specifies none.
    pub election_timeouts: BTreeMap<u64, Duration>,
}

/// One server of a [`ClusterFile`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterServer {
    /// The server's number, starting at 1.
    pub pid: u64,
    /// The UDP address at which other servers reach this server.
    pub address: Remote,
    /// The server's TCP client address.
    pub client: Remote,
    /// How long the server waits for a leader before it campaigns, if the file specifies it.
    pub election_timeout: Option<Duration>,
}

/// An error in a configuration file, with its location.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{}: cannot read the configuration: {source}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The underlying IO error.
        source: io::Error,
    },
    /// The file is not valid JSON.
    #[error("{}:{line}:{column}: not valid JSON: {problem}", path.display())]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The column number, starting at 1.
        column: usize,
        /// The JSON parser's message.
        problem: String,
    },
    /// A field is missing, or its value is not usable.
    #[error("{}:{line}: {field}: {problem}", path.display())]
    Field {
        /// The path of the file.
        path: PathBuf,
        /// The line on which the value starts, counting from 1. For a missing field, this is the
        /// line of the object that should contain it.
        line: usize,
        /// The path of the field, such as `object.Servers[1].url`.
        field: String,
        /// A description of the problem and of what is expected.
        problem: String,
    },
    /// The file has no server with this pid.
    #[error("{}: there is no server {pid}; the pids are {known}", path.display())]
    UnknownPid {
        /// The path of the file.
        path: PathBuf,
        /// The requested pid.
        pid: u64,
        /// The pids in the file.
        known: String,
    },
}

impl ClusterFile {
    /// Reads and validates a file in either format.
    pub fn load(path: &Path) -> Result<ClusterFile, ConfigError> {
        let text = text_file::read_decoded(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        Self::parse(path, &text)
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    pub fn parse(path: &Path, text: &str) -> Result<ClusterFile, ConfigError> {
        let document = Document { path, text };
        let root = document.root()?;
        match (root.optional("object")?, root.optional("Ser")?) {
            (Some(object), None) => parse_mypid_format(path, &object),
            (None, Some(servers)) => parse_ser_format(path, &root, &servers),
            (Some(_), Some(servers)) => {
                Err(servers.error("the file has `object`, too; keep one of the two"))
            }
            (None, None) => Err(root.error(
                "neither of the known shapes: expected \
                 {\"object\": {\"total\", \"Servers\": [{\"mypid\", \"url\"}]}} or {\"Ser\": {\"<pid>\": \"ip:port\"}}",
            )),
        }
    }

    /// Returns the server with the given pid.
    pub fn server(&self, pid: u64) -> Result<ClusterServer, ConfigError> {
        let (Some(address), Some(client)) = (self.servers.get(&pid), self.clients.get(&pid)) else {
            let known: Vec<String> = self.servers.keys().map(u64::to_string).collect();
            return Err(ConfigError::UnknownPid {
                path: self.path.clone(),
                pid,
                known: known.join(", "),
            });
        };
        let election_timeout = self.election_timeouts.get(&pid).copied();
        let address = address.clone();
        let client = client.clone();
        Ok(ClusterServer { pid, address, client, election_timeout })
    }

    /// Resolves all host names to their current addresses. Blocks during the lookups.
    #[must_use]
    pub fn resolved(mut self) -> ClusterFile {
        for remote in self.servers.values_mut().chain(self.clients.values_mut()) {
            *remote = remote.clone().resolved();
        }
        self
    }
}

/// Parses the format `{"total": N, "Servers": [{"mypid": 1, "url": "127.0.0.1:6001"}, ...]}`.
fn parse_mypid_format(path: &Path, object: &Node<'_>) -> Result<ClusterFile, ConfigError> {
    let mut members = Members::default();
    let list = object.required("Servers")?;
    let items = list.items()?;
    for item in &items {
        let pid = item.required("mypid")?;
        let number = pid.unsigned()?;
        members.add(number, &pid, &item.required("url")?, item.optional("client")?.as_ref())?;
    }
    if items.is_empty() {
        return Err(list.error("is empty; a cluster needs at least one server"));
    }
    let total = object.required("total")?;
    let count = total.unsigned()?;
    if count != items.len() as u64 {
        return Err(total.error(&format!("says {count}, but {} servers are listed", items.len())));
    }
    Ok(members.finish(path, None, BTreeMap::new()))
}

/// Parses the format `"Ser": {"1": "127.0.0.1:6001", ...}` and the timing fields next to it.
fn parse_ser_format(
    path: &Path,
    root: &Node<'_>,
    list: &Node<'_>,
) -> Result<ClusterFile, ConfigError> {
    let mut members = Members::default();
    let fields = list.fields()?;
    if fields.is_empty() {
        return Err(list.error("is empty; a cluster needs at least one server"));
    }
    for (name, url) in &fields {
        let number = name.parse().map_err(|_| {
            url.error(&format!("the key `{name}` is not a pid; expected a number from 1 on"))
        })?;
        members.add(number, url, url, None)?;
    }
    let heartbeat =
        root.optional("Heartbeatinterval")?.map(|interval| nanoseconds(&interval)).transpose()?;
    let mut timeouts = BTreeMap::new();
    if let Some(list) = root.optional("Electiontimeout")? {
        let items = list.items()?;
        if items.len() != members.servers.len() {
            return Err(list.error(&format!(
                "has {} entries for {} servers; expected one for each",
                items.len(),
                members.servers.len()
            )));
        }
        for (&pid, item) in members.servers.keys().zip(&items) {
            timeouts.insert(pid, nanoseconds(item)?);
        }
    }
    Ok(members.finish(path, heartbeat, timeouts))
}

fn nanoseconds(node: &Node<'_>) -> Result<Duration, ConfigError> {
    match node.unsigned()? {
        0 => Err(node.error("must be above 0 (nanoseconds)")),
        time => Ok(Duration::from_nanos(time)),
    }
}

/// The servers parsed so far.
#[derive(Default)]
struct Members {
    servers: BTreeMap<u64, Remote>,
    clients: BTreeMap<u64, Remote>,
}

impl Members {
    fn add(
        &mut self,
        pid: u64,
        pid_node: &Node<'_>,
        url: &Node<'_>,
        client: Option<&Node<'_>>,
    ) -> Result<(), ConfigError> {
        if pid == 0 {
            return Err(pid_node.error("pid 0 is not allowed; pids start at 1"));
        }
        if self.servers.contains_key(&pid) {
            return Err(pid_node.error(&format!("pid {pid} is given to another server already")));
        }
        let address = url.remote()?;
        if let Some(other) = owner(&self.servers, &address) {
            return Err(url.error(&format!("{address} is the url of server {other} already")));
        }
        let (client_address, client_node) = match client {
            Some(node) => (node.remote()?, node),
            None => (default_client(&address, url)?, url),
        };
        if let Some(other) = owner(&self.clients, &client_address) {
            return Err(client_node.error(&format!(
                "the client address {client_address} is that of server {other} already"
            )));
        }
        self.servers.insert(pid, address);
        self.clients.insert(pid, client_address);
        Ok(())
    }

    fn finish(
        self,
        path: &Path,
        heartbeat: Option<Duration>,
        election_timeouts: BTreeMap<u64, Duration>,
    ) -> ClusterFile {
        let path = path.to_owned();
        let Members { servers, clients } = self;
        ClusterFile { path, servers, clients, heartbeat, election_timeouts }
    }
}

/// Returns the pid of the server that already has `address`, if any.
fn owner(addresses: &BTreeMap<u64, Remote>, address: &Remote) -> Option<u64> {
    addresses.iter().find(|(_, known)| *known == address).map(|(pid, _)| *pid)
}

fn default_client(address: &Remote, url: &Node<'_>) -> Result<Remote, ConfigError> {
    let port = address.address().port();
    match port.checked_add(DEFAULT_CLIENT_PORT_OFFSET) {
        Some(port) => Ok(address.with_port(port)),
        None => Err(url.error(&format!(
            "leaves no room for the client port, {DEFAULT_CLIENT_PORT_OFFSET} above port {port}: \
             use a port of at most {}, or give the server a `client` address",
            u16::MAX - DEFAULT_CLIENT_PORT_OFFSET
        ))),
    }
}

// JSON values that know their location in the file, for error messages.
//
// Many errors, such as a duplicate pid, involve several values and are found only after parsing.
// serde_path_to_error tracks locations only during parsing, so it could not report them.

/// The whole file.
struct Document<'a> {
    path: &'a Path,
    text: &'a str,
}

/// A value in the file, with its path.
struct Node<'a> {
    document: &'a Document<'a>,
    raw: &'a RawValue,
    /// The path, such as `object.Servers[1].url`. Empty for the root value.
    field: String,
}

impl<'a> Document<'a> {
    /// Returns the root value. This validates the syntax of the entire file.
    fn root(&'a self) -> Result<Node<'a>, ConfigError> {
        match serde_json::from_str(self.text) {
            Ok(raw) => Ok(Node { document: self, raw, field: String::new() }),
            Err(error) => Err(ConfigError::Syntax {
                path: self.path.to_owned(),
                line: error.line(),
                column: error.column(),
                problem: without_position(&error),
            }),
        }
    }
}

impl<'a> Node<'a> {
    /// Creates an error about this value.
    fn error(&self, problem: &str) -> ConfigError {
        self.error_at(&self.field, problem)
    }

    fn error_at(&self, field: &str, problem: &str) -> ConfigError {
        // The raw text is a slice of the file's text, so the difference of the two addresses is its
        // offset.
        let offset = self.raw.get().as_ptr().addr() - self.document.text.as_ptr().addr();
        let before = &self.document.text.as_bytes()[..offset];
        ConfigError::Field {
            path: self.document.path.to_owned(),
            line: 1 + before.iter().filter(|&&byte| byte == b'\n').count(),
            field: if field.is_empty() { "the file".to_owned() } else { field.to_owned() },
            problem: problem.to_owned(),
        }
    }

    fn read<T: Deserialize<'a>>(&self, expected: &str) -> Result<T, ConfigError> {
        serde_json::from_str(self.raw.get())
            .map_err(|_| self.error(&format!("expected {expected}, found {}", self.excerpt())))
    }

    /// Returns the value's text, shortened for use in a message.
    fn excerpt(&self) -> String {
        let text = self.raw.get();
        match text.char_indices().nth(40) {
            Some((end, _)) => format!("{}...", &text[..end]),
            None => text.to_owned(),
        }
    }

    /// Returns an object's fields in order. A duplicate field is an error.
    fn fields(&self) -> Result<Vec<(String, Node<'a>)>, ConfigError> {
        let Fields(fields) = self.read("an object")?;
        let mut nodes: Vec<(String, Node<'a>)> = Vec::with_capacity(fields.len());
        for (name, raw) in fields {
            let field =
                if self.field.is_empty() { name.clone() } else { format!("{}.{name}", self.field) };
            let node = Node { document: self.document, raw, field };
            if nodes.iter().any(|(other, _)| *other == name) {
                return Err(node.error("appears twice; remove one"));
            }
            nodes.push((name, node));
        }
        Ok(nodes)
    }

    /// Returns the named field of an object, if it is present.
    fn optional(&self, name: &str) -> Result<Option<Node<'a>>, ConfigError> {
        let fields = self.fields()?;
        Ok(fields.into_iter().find(|(other, _)| other == name).map(|(_, node)| node))
    }

    /// Returns the named field of an object, or an error if it is missing.
    fn required(&self, name: &str) -> Result<Node<'a>, ConfigError> {
        let missing = || self.error_at(&format!("{}.{name}", self.field), "is missing");
        self.optional(name)?.ok_or_else(missing)
    }

    /// Returns the elements of an array.
    fn items(&self) -> Result<Vec<Node<'a>>, ConfigError> {
        let items: Vec<&'a RawValue> = self.read("an array")?;
        let node = |(index, raw)| Node {
            document: self.document,
            raw,
            field: format!("{}[{index}]", self.field),
        };
        Ok(items.into_iter().enumerate().map(node).collect())
    }

    /// Parses a nonnegative integer.
    fn unsigned(&self) -> Result<u64, ConfigError> {
        self.read("a whole number from 0 on")
    }

    /// Parses an address of the form `"ip:port"` or `"name:port"`, without resolving the name.
    fn remote(&self) -> Result<Remote, ConfigError> {
        let text: String = self.read("an address as \"ip:port\" or \"name:port\"")?;
        let digits = text.trim().rsplit_once(':').unwrap_or_default().1;
        if digits.parse::<u64>().is_ok_and(|port| port > u16::MAX.into()) {
            return Err(self.error(&format!("port {digits} is above 65535")));
        }
        let address = Address::parse(&text).ok().filter(|address| address.port.is_some());
        let Some(remote) = address.and_then(|address| address.remote(0)) else {
            return Err(self.error(&format!(
                "expected an address as \"ip:port\" or \"name:port\", found {}",
                self.excerpt()
            )));
        };
        match remote {
            _ if remote.address().port() == 0 => {
                Err(self.error("port 0 is not an address that others can reach"))
            }
            Remote::Address(address) if address.ip().is_unspecified() => Err(self.error(&format!(
                "{} means every address of a host; name the one at which others reach it",
                address.ip()
            ))),
            remote => Ok(remote),
        }
    }
}

/// Strips the position from the JSON parser's message, because our own message already gives the
/// location.
fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rfind(" at line ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

/// The fields of an object in their order, including duplicates.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder<'a>(PhantomData<&'a ()>);

        impl<'de> Visitor<'de> for InOrder<'de> {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }

        deserializer.deserialize_map(InOrder(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ClusterFile, ConfigError> {
        ClusterFile::parse(Path::new("config.json"), text)
    }

    fn message(text: &str) -> String {
        parse(text).expect_err("refused").to_string()
    }

    fn address(text: &str) -> Remote {
        Remote::Address(text.parse().expect("an address"))
    }

    const BY_MYPID: &str = r#"{
    "object":
    {
        "total": 2,
        "Servers":
        [
            {
                "mypid": 1,
                "url": "127.0.0.1:6001"
            },
            {
                "mypid": 2,
                "url": "127.0.0.1:6002"
            }
        ]
    }
}
"#;

    const BY_KEY: &str = r#"{"Ser":{"1":"127.0.0.1:6001",
"2":"127.0.0.1:6002",
"10":"127.0.0.1:6010"},
"Send":9999,"Receive":9009,
"Peer":[1,2,10],
"Electiontimeout":[400000000,
700000000,1000000000],
"Heartbeatinterval":90000000}"#;

    #[test]
    fn parses_the_mypid_format() {
        let file = parse(BY_MYPID).expect("valid");
        assert_eq!(
            file.servers,
            BTreeMap::from([(1, address("127.0.0.1:6001")), (2, address("127.0.0.1:6002"))])
        );
        assert_eq!((file.heartbeat, file.election_timeouts.len()), (None, 0));
        let server = file.server(2).expect("known");
        assert_eq!(server.client, address("127.0.0.1:7002"));
        assert_eq!(server.election_timeout, None);
    }

    #[test]
    fn parses_the_keyed_format_with_timeouts() {
        let file = parse(BY_KEY).expect("valid");
        assert_eq!(file.heartbeat, Some(Duration::from_millis(90)));
        let server = file.server(10).expect("known");
        assert_eq!(
            server,
            ClusterServer {
                pid: 10,
                address: address("127.0.0.1:6010"),
                client: address("127.0.0.1:7010"),
                election_timeout: Some(Duration::from_secs(1)),
            }
        );
        assert_eq!(
            file.server(1).expect("known").election_timeout,
            Some(Duration::from_millis(400))
        );
    }

    #[test]
    fn a_client_address_may_be_given() {
        let text = r#"{"object":{"total":1,"Servers":[{"mypid":7,"url":"[::1]:65000","client":"10.0.0.1:11211"}]}}"#;
        let server = parse(text).expect("valid").server(7).expect("known");
        assert_eq!(server.client, address("10.0.0.1:11211"));
        let text = text.replace(r#","client":"10.0.0.1:11211""#, "");
        assert_eq!(
            message(&text),
            "config.json:1: object.Servers[0].url: leaves no room for the client port, 1000 above \
         port 65000: use a port of at most 64535, or give the server a `client` address"
        );
    }

    #[test]
    fn names_are_kept_and_looked_up_later() {
        let text = BY_MYPID.replace("127.0.0.1:6001", "localhost:6001").replace(":6002", ":6001");
        let file = parse(&text).expect("valid");
        let server = file.server(1).expect("known");
        assert_eq!(server.address, Remote::named("localhost", 6001));
        assert_eq!(server.client, Remote::named("localhost", 7001));
        assert!(file.resolved().server(1).expect("known").client.is_resolved());
        let twice = text.replace("127.0.0.1", "localhost");
        assert!(message(&twice).contains("localhost:6001 is the url of server 1 already"));
    }

    #[test]
    fn an_unknown_pid_lists_the_known_ones() {
        let error = parse(BY_KEY).expect("valid").server(3).expect_err("unknown").to_string();
        assert_eq!(error, "config.json: there is no server 3; the pids are 1, 2, 10");
    }

    /// Each row is a replacement to apply to [`BY_MYPID`] and the error that it must cause.
    #[test]
    fn errors_by_mypid_name_line_and_field() {
        let table = [
            (
                r#""127.0.0.1:6002""#,
                r#""127.0.0.1:100002""#,
                "13: object.Servers[1].url: port 100002 is above 65535",
            ),
            (r#""total": 2"#, r#""total": 3"#, "4: object.total: says 3, but 2 servers are listed"),
            (r#""total": 2,"#, "", "3: object.total: is missing"),
            (
                r#""total": 2"#,
                r#""total": "2""#,
                r#"4: object.total: expected a whole number from 0 on, found "2""#,
            ),
            (
                r#""mypid": 2"#,
                r#""mypid": 1"#,
                "12: object.Servers[1].mypid: pid 1 is given to another server already",
            ),
            (
                r#""mypid": 1"#,
                r#""mypid": 0"#,
                "8: object.Servers[0].mypid: pid 0 is not allowed; pids start at 1",
            ),
            (
                r#""mypid": 1"#,
                r#""mypid": -1"#,
                "8: object.Servers[0].mypid: expected a whole number from 0 on, found -1",
            ),
            (
                ":6002",
                ":6001",
                "13: object.Servers[1].url: 127.0.0.1:6001 is the url of server 1 already",
            ),
            (
                r#""url": "127.0.0.1:6002""#,
                r#""url": "127.0.0.1:6002", "client": "127.0.0.1:7001""#,
                "13: object.Servers[1].client: the client address 127.0.0.1:7001 is that of server 1 already",
            ),
            ("127.0.0.1:6001", "store-1:0", "9: object.Servers[0].url: port 0 is not an address"),
            ("127.0.0.1:6001", "127.0.0.x1/:1", "9: object.Servers[0].url: expected an address"),
            ("127.0.0.1:6001", "127.0.0.300:1", "9: object.Servers[0].url: expected an address"),
            ("127.0.0.1:6001", "127.0.0.1:0", "9: object.Servers[0].url: port 0 is not an address"),
            ("127.0.0.1:6001", "127.0.0.1:", r#"9: object.Servers[0].url: expected an address"#),
            (r#""url": "127.0.0.1:6002""#, r#""x": 1"#, "11: object.Servers[1].url: is missing"),
            (
                r#""mypid": 2,"#,
                r#""mypid": 2, "mypid": 3,"#,
                "12: object.Servers[1].mypid: appears twice",
            ),
            (r#""Servers""#, r#""servers""#, "3: object.Servers: is missing"),
            (r#""object""#, r#""cluster""#, "1: the file: neither of the known shapes"),
        ];
        for (from, to, expected) in table {
            let expected = format!("config.json:{expected}");
            let text = message(&BY_MYPID.replacen(from, to, 1));
            assert!(text.starts_with(&expected), "{from} -> {to}: {text}");
        }
    }

    #[test]
    fn errors_by_key_name_line_and_field() {
        let table = [
            ("127.0.0.1:6002", "127.0.0.1:100002", "2: Ser.2: port 100002 is above 65535"),
            (r#""2":"#, r#""two":"#, "2: Ser.two: the key `two` is not a pid"),
            (r#""2":"#, r#""1":"#, "2: Ser.1: appears twice"),
            (r#""2":"#, r#""01":"#, "2: Ser.01: pid 1 is given to another server already"),
            (r#""2":"#, r#""0":"#, "2: Ser.0: pid 0 is not allowed"),
            (":6010", ":6001", "3: Ser.10: 127.0.0.1:6001 is the url of server 1 already"),
            (
                "700000000,",
                "",
                "6: Electiontimeout: has 2 entries for 3 servers; expected one for each",
            ),
            ("700000000", "0", "7: Electiontimeout[1]: must be above 0 (nanoseconds)"),
            ("90000000", "\"90ms\"", "8: Heartbeatinterval: expected a whole number"),
            (r#""Send""#, r#""object""#, "1: Ser: the file has `object`, too"),
        ];
        for (from, to, expected) in table {
            let text = message(&BY_KEY.replacen(from, to, 1));
            let expected = format!("config.json:{expected}");
            assert!(text.starts_with(&expected), "{from} -> {to}: {text}");
        }
    }

    #[test]
    fn empty_server_lists_and_non_objects_are_rejected() {
        assert!(
            message(r#"{"object":{"total":0,"Servers":[]}}"#)
                .starts_with("config.json:1: object.Servers: is empty")
        );
        assert!(message("{\n\"Ser\":\n{}}").starts_with("config.json:3: Ser: is empty"));
        assert!(
            message("[1]").starts_with("config.json:1: the file: expected an object, found [1]")
        );
    }

    #[test]
    fn unspecified_addresses_are_rejected() {
        for address in ["0.0.0.0:6001", "[::]:6001"] {
            let text = message(&format!("{{\"Ser\": {{\"1\": \"{address}\"}}}}"));
            assert!(text.contains("every address of a host"), "{text}");
        }
    }

    #[test]
    fn syntax_errors_report_line_and_column() {
        assert_eq!(
            message("{\"object\":\n  {\"total\" 2}}"),
            "config.json:2:12: not valid JSON: expected `:`"
        );
        assert_eq!(message(""), "config.json:1:0: not valid JSON: EOF while parsing a value");
        assert!(
            message("{} x").starts_with("config.json:1:4: not valid JSON: trailing characters")
        );
    }

    #[test]
    fn load_reads_files_and_names_missing_ones() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("config.json");
        let error = ClusterFile::load(&path).expect_err("missing").to_string();
        assert!(error.starts_with(&format!("{}: cannot read the configuration", path.display())));
        std::fs::write(&path, BY_MYPID).expect("written");
        let file = ClusterFile::load(&path).expect("valid");
        assert_eq!((file.servers.len(), &file.path), (2, &path));
        std::fs::write(&path, format!("\u{feff}{BY_MYPID}")).expect("written");
        assert_eq!(ClusterFile::load(&path).expect("valid, with a mark"), file);
        std::fs::write(&path, b"{\"\xff\"}").expect("written");
        let error = ClusterFile::load(&path).expect_err("not text").to_string();
        assert!(error.contains("save it as UTF-8"), "{error}");
    }
}
