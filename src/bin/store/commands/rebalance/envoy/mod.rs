//! Reads the parts of an Envoy configuration that determine which cluster owns a key.
//!
//! The *ring* is the Envoy cluster whose endpoints are the shards.
//!
//! ```text
//! redis_proxy -> further redis_proxy filters -> the ring -> an endpoint
//!             -> an internal listener -> tcp_proxy -> a cluster's hosts
//! ```
//!
//! `packaging/envoy/envoy.yaml` has this form. The file of release 1.0.0 has no further filters. An
//! endpoint of the ring may also be a host itself.

mod maglev;
mod route;
mod yaml;

use maglev::Table;
use route::find_ring;
use yaml::Node;

use super::sharding::{Shard, Sharding, hashed_part};

/// The fields of a ring that are either read here or known not to affect key ownership. Any other
/// field might affect it, and is rejected.
const RING_FIELDS: [&str; 12] = [
    "name",
    "type",
    "lb_policy",
    "load_assignment",
    "alt_stat_name",
    "circuit_breakers",
    "connect_timeout",
    "dns_lookup_family",
    "per_connection_buffer_limit_bytes",
    "transport_socket",
    "typed_extension_protocol_options",
    "upstream_connection_options",
];

/// Returns whether `text` is an Envoy configuration. A twemproxy configuration has no
/// `static_resources`.
pub(super) fn is_configuration(text: &str) -> bool {
    let mut code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    code.any(|line| line.contains("static_resources") || line.contains("staticResources"))
}

/// Returns the sharding of the ring named `wanted`, or of the only ring.
pub(super) fn sharding(text: &str, wanted: Option<&str>) -> Result<Sharding, String> {
    let tree = yaml::load(text)?;
    let resources = Node(Some(&tree)).at("static_resources");
    let (name, has_hash_tags) = find_ring(resources, wanted)?;
    let ring = find_by_name(resources, "clusters", name)?;
    let in_ring = |why: String| format!("cluster `{}`: {why}", name.escape_debug());
    let (table, shards) = read_ring(resources, ring).map_err(in_ring)?;
    let braces = has_hash_tags.then_some(*b"{}");
    let owner = Box::new(move |key: &[u8]| table.owner(hashed_part(key, braces)));
    Ok(Sharding { shards, databases: vec![0], owner })
}

/// Checks that the ring `cluster` uses only supported settings, and returns its Maglev lookup table
/// and its shards.
fn read_ring(resources: Node<'_>, cluster: Node<'_>) -> Result<(Table, Vec<Shard>), String> {
    if let Some(field) = cluster.unknown_field(&RING_FIELDS) {
        return Err(format!(
            "`{}` could change the owners of keys: remove it",
            field.escape_debug()
        ));
    }
    if cluster.at("lb_policy").text() != Some("MAGLEV") {
        return Err(
            "`lb_policy` must be MAGLEV, or FLUSHALL and SCRIPT LOAD reach only one cluster"
                .to_owned(),
        );
    }
    if cluster.at("type").text().is_some_and(|it| it != "STATIC") {
        return Err(
            "`type` must be STATIC, or a failed lookup changes the owners of keys".to_owned()
        );
    }
    let groups = Vec::from_iter(cluster.at("load_assignment/endpoints").items());
    let [group] = groups[..] else { return Err("`endpoints` must have one entry".to_owned()) };
    let mut hash_keys = Vec::new();
    let mut shards = Vec::new();
    for (slot, entry) in (0..).zip(group.at("lb_endpoints").items()) {
        if let Some(field) = entry.unknown_field(&["endpoint", "metadata"]) {
            let field = field.escape_debug();
            return Err(format!("`{field}` of an endpoint is not supported: remove it"));
        }
        let shard = shard(resources, entry)?;
        let hash_key = entry.at("metadata/filter_metadata/envoy.lb/hash_key").text();
        // To send a command such as FLUSHALL to all N shards, Envoy sends it to the owners of the
        // first N slots. That reaches every shard only if each endpoint owns one of those slots.
        let Some(hash_key) = hash_key.filter(|it| maglev::first_slot(it) == slot) else {
            let name = shard.name.escape_debug().to_string();
            return Err(format!(
                "FLUSHALL and SCRIPT LOAD could miss `{name}`: give its endpoint the `hash_key` {}",
                maglev::hash_key_for(&name, slot)
            ));
        };
        hash_keys.push(hash_key);
        shards.push(shard);
    }
    if shards.is_empty() {
        return Err("it has no `lb_endpoints`".to_owned());
    }
    Ok((Table::new(&hash_keys), shards))
}

/// Returns the store cluster that an endpoint of the ring leads to.
fn shard(resources: Node<'_>, entry: Node<'_>) -> Result<Shard, String> {
    let Some(listener) = internal_listener(entry) else {
        return address(entry).map(|it| Shard { name: it.clone(), addresses: vec![it] });
    };
    let mut proxies = filters(find_by_name(resources, "listeners", listener)?, ".TcpProxy");
    let cluster = proxies.next().and_then(|proxy| proxy.at("cluster").text());
    let shown = listener.escape_debug();
    let cluster =
        cluster.ok_or_else(|| format!("listener `{shown}` has no TCP proxy with a `cluster`"))?;
    let entries = endpoints(find_by_name(resources, "clusters", cluster)?);
    let addresses: Vec<_> = entries.map(address).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        return Err(format!("listener `{shown}` leads to no host"));
    }
    Ok(Shard { name: listener.to_owned(), addresses })
}

/// Iterates over the `lb_endpoints` of an Envoy cluster.
fn endpoints(cluster: Node<'_>) -> impl Iterator<Item = Node<'_>> {
    let groups = cluster.at("load_assignment/endpoints").items();
    groups.flat_map(|group| group.at("lb_endpoints").items())
}

/// Returns the name of the internal listener that an endpoint leads to, if any.
fn internal_listener(entry: Node<'_>) -> Option<&str> {
    entry.at("endpoint/address/envoy_internal_address/server_listener_name").text()
}

fn address(entry: Node<'_>) -> Result<String, String> {
    let socket = entry.at("endpoint/address/socket_address");
    match socket.at("address").text().zip(socket.at("port_value").number()) {
        Some((host, port)) if host.contains(':') => Ok(format!("[{host}]:{port}")),
        Some((host, port)) => Ok(format!("{host}:{port}")),
        None => {
            Err("an endpoint has no `socket_address` with `address` and `port_value`".to_owned())
        }
    }
}

/// Iterates over the configurations of a listener's filters whose type ends in `suffix`.
fn filters<'a>(listener: Node<'a>, suffix: &'static str) -> impl Iterator<Item = Node<'a>> {
    let chains = listener.at("filter_chains").items().chain([listener.at("default_filter_chain")]);
    let configs =
        chains.flat_map(|chain| chain.at("filters").items()).map(|it| it.at("typed_config"));
    configs.filter(move |config| config.at("@type").text().is_some_and(|it| it.ends_with(suffix)))
}

/// Finds the entry called `name` in `list`, which is `listeners` or `clusters`.
fn find_by_name<'a>(resources: Node<'a>, list: &str, name: &str) -> Result<Node<'a>, String> {
    let found = resources.at(list).items().find(|it| it.at("name").text() == Some(name));
    found.ok_or_else(|| format!("`{list}` has no entry with the name `{}`", name.escape_debug()))
}

/// Reads a field, or returns `default` if it is absent. Returns `None` if the field has the wrong
/// type.
fn optional<'a, T>(node: Node<'a>, read: fn(Node<'a>) -> Option<T>, default: T) -> Option<T> {
    if node.exists() { read(node) } else { Some(default) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHIPPED: &str = include_str!("../../../../../../packaging/envoy/envoy.yaml");
    const OF_1_0_0: &str = include_str!("../../../../../../tests/released/ff031cad/envoy.yaml");

    fn owners(text: &str) -> Vec<usize> {
        let owner = sharding(text, None).unwrap().owner;
        (0..200).map(|number| owner(format!("{{{}}}{number}", number % 100).as_bytes())).collect()
    }

    #[test]
    fn the_shipped_file_has_three_clusters_of_three_hosts() {
        assert!(is_configuration(SHIPPED));
        let shards = sharding(SHIPPED, Some("ring")).unwrap().shards;
        assert_eq!(Vec::from_iter(shards.iter().map(|it| &it.name)), ["a", "b", "c"]);
        let hosts = [0, 1, 2].map(|it| format!("store-b-{it}.store-b-headless:6379"));
        assert_eq!(shards[1].addresses, hosts);
        let owners = owners(SHIPPED);
        assert_eq!(owners[..100], owners[100..], "the keys of a hash tag have one owner");
    }

    #[test]
    fn the_file_of_release_1_0_0_has_the_same_owners_as_the_shipped_file() {
        assert_eq!(owners(OF_1_0_0), owners(SHIPPED));
        assert_eq!(sharding(OF_1_0_0, Some("ring")).unwrap().shards.len(), 3);
    }

    #[test]
    fn alternative_yaml_spellings_yield_the_same_owners() {
        for (ours, other) in [
            ("enable_hashtagging: true", "enableHashtagging: yes"),
            ("lb_policy: MAGLEV", "lbPolicy: 'MAGLEV'"),
            ("\n", "\r\n"),
        ] {
            assert_eq!(owners(&SHIPPED.replace(ours, other)), owners(SHIPPED), "{other}");
        }
    }

    #[test]
    fn unsupported_configurations_are_rejected() {
        let ring = "lb_policy: MAGLEV";
        for (ours, other, why) in [
            (ring, "lb_policy: RING_HASH", "must be MAGLEV"),
            (ring, "outlier_detection: {}", "`outlier_detection` could change the owners"),
            (ring, "lb_policy: MAGLEV\n      type: STRICT_DNS", "must be STATIC"),
            ("b-16282", "b", "miss `b`: give its endpoint the `hash_key` b-16282"),
            ("hash_key: b", "key: b", "the `hash_key` b-16282"),
            ("metadata:", "load_balancing_weight:", "`load_balancing_weight` of an endpoint"),
            ("listener_name: c", "listener_name: d", "no entry with the name `d`"),
            ("cluster: c,", "", "listener `c` has no TCP proxy"),
            ("cluster: nowhere", "cluster: a", "`routes` is supported only"),
            ("remove_prefix: true", "remove_prefix: false", "`routes` is supported only"),
            ("true, cluster: resp2-route", "true, cluster: a", "`routes` is supported only"),
            ("single:%KEY%", "other:%KEY%", "`routes` is supported only"),
            ("single:%KEY%", "single:%KEY%:suffix", "`key_formatter` is supported only"),
            ("{cluster: ring}", "{cluster: ring, key_formatter: 'a%KEY%'}", "`key_formatter`"),
            ("{cluster: ring}", "{cluster: ring, read_command_policy: {}}", "is not supported"),
            ("settings: *settings", "settings: {}", "differ in `cluster` or `enable_hashtagging`"),
            (".RedisProxy", ".Other", "no listener has a Redis proxy"),
            ("PROXY_PASSWORD", "'secret", "this is not valid YAML"),
        ] {
            let error = sharding(&SHIPPED.replace(ours, other), None).err().expect(other);
            assert!(error.contains(why) && !error.contains("secret"), "{other}: {error}");
        }
        assert!(sharding(SHIPPED, Some("a")).err().unwrap().contains("the cluster of --pool"));
    }

    #[test]
    fn alias_bombs_and_deep_nesting_are_rejected() {
        let doubling = (1..64).map(|it| format!("a{it}: &a{it} [*a{0}, *a{0}]\n", it - 1));
        for text in [format!("a0: &a0 x\n{}", String::from_iter(doubling)), "- ".repeat(100_000)] {
            assert!(sharding(&text, None).err().unwrap().contains("too large, or nested"));
        }
    }
}
