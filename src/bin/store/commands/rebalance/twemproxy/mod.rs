//! Reads the parts of a twemproxy 0.5 configuration that determine which cluster owns a key.

mod ring;

use std::collections::BTreeSet;

use base::input::boolean;
use model::operation::DATABASES;
use ring::{HASHES, Hash, Placement, Ring, Server};
use yaml_rust2::parser::{Event, Parser};

use super::sharding::{Shard, Sharding};

/// Pool settings that do not affect key ownership. An unknown setting might, and is rejected.
const IGNORED_SETTINGS: [&str; 9] = [
    "listen",
    "timeout",
    "backlog",
    "client_connections",
    "preconnect",
    "server_connections",
    "server_retry_timeout",
    "server_failure_limit",
    "tcpkeepalive",
];

/// The maximum length of a server name. Some versions of twemproxy truncate longer names before
/// hashing them.
const MAX_NAME_BYTES: usize = 80;

/// The port suffix that twemproxy omits when it names an unnamed server after its address.
const MEMCACHED_PORT: &str = ":11211";

struct Pool {
    placement: Placement,
    db: u8,
}

/// Returns the sharding of the pool named `wanted`, or the one that all pools share.
pub(super) fn sharding(text: &str, wanted: Option<&str>) -> Result<Sharding, String> {
    let (placement, databases) = select_pools(text, wanted)?;
    let ring = Ring::new(&placement)?;
    let shard = |server: Server| Shard { name: server.name, addresses: vec![server.address] };
    let shards = placement.servers.into_iter().map(shard).collect();
    Ok(Sharding { shards, databases, owner: Box::new(move |key| ring.owner(key)) })
}

/// Returns the placement and the databases of the pool named `wanted`, or of all pools.
fn select_pools(text: &str, wanted: Option<&str>) -> Result<(Placement, Vec<u8>), String> {
    let mut chosen = Vec::new();
    let mut others = Vec::new();
    let mut names = Vec::new();
    for (name, settings) in read_yaml(text)? {
        let pool = parse_pool(&settings);
        let shown = format!("`{}`", name.escape_debug());
        if wanted.is_none_or(|wanted| wanted == name) {
            chosen.push(pool.map_err(|why| format!("pool {shown}: {why}"))?);
        } else {
            // Ignore errors in other pools, which may be for other stores and have any settings.
            others.extend(pool.ok().map(|pool| (shown.clone(), pool)));
        }
        names.push(shown);
    }
    let names = names.join(", ");
    let first =
        chosen.first().ok_or_else(|| format!("there is no such pool; the pools are: {names}"))?;
    if chosen.iter().any(|pool| pool.placement != first.placement) {
        return Err(format!(
            "the pools {names} differ in `servers`, `hash` or `hash_tag`: make these the same, or \
             choose a pool with --pool"
        ));
    }
    if let Some((name, _)) = others.iter().find(|(_, other)| first.contradicts(other)) {
        return Err(format!(
            "pool {name} has the same database of the same clusters, but other owners: make \
             `servers`, `hash` and `hash_tag` the same"
        ));
    }
    let databases: BTreeSet<_> = chosen.iter().map(|pool| pool.db).collect();
    Ok((first.placement.clone(), databases.into_iter().collect()))
}

impl Pool {
    /// Returns whether rebalancing this pool would move items away from where `other` looks for
    /// them.
    fn contradicts(&self, other: &Pool) -> bool {
        let ours = &self.placement;
        let theirs = &other.placement;
        let is_shared = |one: &Server| theirs.servers.iter().any(|it| it.address == one.address);
        self.db == other.db && ours != theirs && ours.servers.iter().any(is_shared)
    }
}

/// Interprets the settings of one pool, and rejects those with which key ownership is
/// unpredictable.
fn parse_pool(settings: &[Setting]) -> Result<Pool, String> {
    let mut placement = Placement { hash: Hash::Fnv1a64, tag: None, servers: Vec::new() };
    let mut db = 0;
    let mut is_redis = false;
    let mut has_password = false;
    let mut seen = BTreeSet::new();
    for Setting { name, values, line } in settings {
        let wrong = |why: &str| format!("line {line}: `{}` {why}", name.escape_debug());
        let values: Vec<_> = values.iter().map(String::as_str).collect();
        match (name.as_str(), &values[..]) {
            (name, _) if !seen.insert(name) => return Err(wrong("appears twice")),
            ("servers", all) => {
                placement.servers = parse_servers(all).map_err(|why| wrong(&why))?;
            }
            ("hash", value) => {
                let known = HASHES.iter().find(|(name, _)| value == [*name]);
                let names = HASHES.map(|(name, _)| name).join(", ");
                placement.hash = known.ok_or_else(|| wrong(&format!("must be one of {names}")))?.1;
            }
            ("hash_tag", [tag]) if tag.len() == 2 => placement.tag = tag.as_bytes().try_into().ok(),
            ("hash_tag", _) => return Err(wrong("must have two characters, such as \"{}\"")),
            ("distribution", ["ketama"]) => {}
            ("auto_eject_hosts" | "redis", [value]) if boolean(value) == Ok(false) => {}
            ("distribution", _) => return Err(wrong("must be ketama")),
            ("auto_eject_hosts", _) => return Err(wrong("must be false, or keys change owners")),
            ("redis", [value]) if boolean(value) == Ok(true) => is_redis = true,
            ("redis", _) => return Err(wrong("must be true or false")),
            ("redis_db", value) => {
                let number = value.concat().parse().ok();
                db = number.ok_or_else(|| wrong(&format!("must be 0 to {}", DATABASES - 1)))?;
            }
            ("redis_auth", _) => has_password = true,
            (name, _) if IGNORED_SETTINGS.contains(&name) => {}
            _ => return Err(wrong("is not a setting of twemproxy 0.5")),
        }
    }
    if placement.servers.is_empty() {
        return Err("it has no `servers`".to_owned());
    }
    if has_password && db != 0 {
        return Err("twemproxy sends SELECT before AUTH, so with `redis_auth` the items are in \
                    database 0: remove `redis_db`"
            .to_owned());
    }
    Ok(Pool { placement, db: if is_redis { db } else { 0 } })
}

/// Parses the entries of `servers`, and sorts them by name.
fn parse_servers(lines: &[&str]) -> Result<Vec<Server>, String> {
    let mut servers = Vec::new();
    for line in lines {
        let wrong = |why: &str| format!("has `{}`: {why}", line.escape_debug());
        let server = parse_server(line).ok_or_else(|| wrong("write HOST:PORT:WEIGHT NAME"))?;
        if server.name.len() > MAX_NAME_BYTES {
            return Err(wrong(&format!("give it a name of at most {MAX_NAME_BYTES} bytes")));
        }
        servers.push(server);
    }
    servers.sort_by(|a, b| a.name.cmp(&b.name));
    match servers.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => Err(format!("has the name `{}` twice", pair[0].name.escape_debug())),
        None => Ok(servers),
    }
}

/// Parses `HOST:PORT:WEIGHT [NAME]` or `/SOCKET:WEIGHT NAME`.
fn parse_server(line: &str) -> Option<Server> {
    let (place, name) = line.rsplit_once(' ').map_or((line, None), |(a, b)| (a, Some(b)));
    let (address, weight) = place.rsplit_once(':')?;
    let weight = weight.parse().ok().filter(|weight| *weight > 0)?;
    if address.starts_with('/') {
        return Some(Server { name: name?.to_owned(), address: address.to_owned(), weight });
    }
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    let name = name.unwrap_or(address.strip_suffix(MEMCACHED_PORT).unwrap_or(address)).to_owned();
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { address.to_owned() };
    Some(Server { name, address, weight })
}

// A parser for the subset of YAML that twemproxy reads: pools whose settings are strings or lists
// of strings.
//
// As in twemproxy, values are untyped and aliases are rejected. Errors never quote a value, because
// it may be a password.

/// A setting of a pool.
struct Setting {
    name: String,
    values: Vec<String>,
    line: usize,
}

/// A reader of YAML events that tracks the line number for error messages.
struct Events<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// The line number of the most recent event.
    line: usize,
}

/// Returns the name and the settings of each pool.
fn read_yaml(text: &str) -> Result<Vec<(String, Vec<Setting>)>, String> {
    let mut events = Events { parser: Parser::new_from_str(text), line: 1 };
    let mut pools = Vec::new();
    events.expect_mapping("a pool, such as `sessions:` with its settings below")?;
    while let Some(pool) = events.next_key()? {
        events.expect_mapping("the settings of a pool, indented below its name")?;
        let mut settings = Vec::new();
        while let Some(name) = events.next_key()? {
            settings.push(Setting { name, line: events.line, values: events.next_values()? });
        }
        pools.push((pool, settings));
    }
    match events.next()? {
        Event::StreamEnd => Ok(pools),
        _ => Err(events.expected("the end of the file, not a second document")),
    }
}

impl Events<'_> {
    fn next(&mut self) -> Result<Event, String> {
        loop {
            let (event, at) = self.parser.next_token().map_err(|error| {
                format!("line {}: this is not valid YAML: {}", error.marker().line(), error.info())
            })?;
            self.line = at.line();
            if !matches!(event, Event::StreamStart | Event::DocumentStart | Event::DocumentEnd) {
                return Ok(event);
            }
        }
    }

    fn expect_mapping(&mut self, what: &str) -> Result<(), String> {
        match self.next()? {
            Event::MappingStart(..) => Ok(()),
            _ => Err(self.expected(what)),
        }
    }

    /// Returns the next key of a mapping, or `None` at the end of the mapping.
    fn next_key(&mut self) -> Result<Option<String>, String> {
        match self.next()? {
            Event::Scalar(name, ..) => Ok(Some(name)),
            Event::MappingEnd => Ok(None),
            _ => Err(self.expected("a name")),
        }
    }

    fn next_values(&mut self) -> Result<Vec<String>, String> {
        match self.next()? {
            Event::Scalar(value, ..) => return Ok(vec![value]),
            Event::SequenceStart(..) => {}
            _ => return Err(self.expected("a string or a list; write braces in quotes, as \"{}\"")),
        }
        let mut values = Vec::new();
        loop {
            match self.next()? {
                Event::Scalar(value, ..) => values.push(value),
                Event::SequenceEnd => return Ok(values),
                _ => return Err(self.expected("a string")),
            }
        }
    }

    fn expected(&self, what: &str) -> String {
        format!("line {}: expected {what}", self.line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: &str = "  servers:\n    - h:1:1 a\n    - h:2:1 b\n";

    #[test]
    fn servers_are_named_as_twemproxy_names_them() {
        for (line, name, address) in [
            ("h:5002:3 a", "a", "h:5002"),
            ("h:5002:3", "h:5002", "h:5002"),
            ("h:11211:3", "h", "h:11211"),
            ("::1:5002:3", "::1:5002", "[::1]:5002"),
            ("/run/lb.sock:3 a", "a", "/run/lb.sock"),
        ] {
            assert_eq!(
                parse_server(line),
                Some(Server { name: name.into(), address: address.into(), weight: 3 })
            );
        }
    }

    #[test]
    fn pools_are_combined_only_if_their_placements_agree() {
        let text =
            format!("---\nm:\n{SERVERS}r: # Redis\n  redis: true\n  redis_db: '3'\n{SERVERS}");
        assert_eq!(select_pools(&text, None).unwrap().1, [0, 3]);
        assert_eq!(select_pools(&text, Some("r")).unwrap().1, [3]);
        assert!(select_pools(&text, Some("x")).unwrap_err().ends_with("the pools are: `m`, `r`"));
        let text = format!("m:\n{SERVERS}r:\n  hash: md5\n{SERVERS}");
        assert!(select_pools(&text, None).unwrap_err().contains("differ in"));
        assert!(select_pools(&text, Some("r")).unwrap_err().contains("but other owners"));
    }

    #[test]
    fn yaml_boolean_spellings_are_accepted() {
        for (yes, no) in [("True", "False"), ("TRUE", "no"), ("on", "'false'")] {
            for (redis, db) in [(yes, 3), (no, 0)] {
                let text = format!(
                    "p:\n  redis: {redis}\n  auto_eject_hosts: {no}\n  redis_db: 3\n{SERVERS}"
                );
                assert_eq!(select_pools(&text, None).unwrap().1, [db], "{text}");
            }
        }
    }

    #[test]
    fn unsupported_configurations_are_rejected() {
        for (setting, why) in [
            ("hash: jenkins", "line 2: `hash` must be one of md5,"),
            ("distribution: random", "must be ketama"),
            ("auto_eject_hosts: true", "must be false"),
            ("hash_tag: {}", "in quotes"),
            ("hash_tag: '{'", "two characters"),
            ("hashtag: '{}'", "is not a setting"),
            ("redis_db: 256", "0 to 255"),
            ("redis_db: 1\n  redis_auth: secret", "SELECT before AUTH"),
            ("servers: [h:1:1]", "appears twice"),
            ("servers: [h:1]", "write HOST:PORT:WEIGHT"),
            ("servers: [h:1:0]", "write HOST:PORT:WEIGHT"),
            ("servers: [h:1:1 a, h:2:1 a]", "the name `a` twice"),
            ("listen: &a x\n  timeout: *a", "line 3: expected a string"),
            ("redis_auth: 'secret", "not valid YAML"),
        ] {
            let error = select_pools(&format!("p:\n  {setting}\n{SERVERS}"), None).unwrap_err();
            assert!(error.contains(why) && !error.contains("secret"), "{setting}: {error}");
        }
        assert!(select_pools("", None).unwrap_err().contains("expected a pool"));
    }
}
