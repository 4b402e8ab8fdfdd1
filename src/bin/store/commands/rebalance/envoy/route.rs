//! Follows a key from a client's listener through Envoy's Redis proxies to the *ring*, the Envoy
//! cluster whose endpoints are the shards.
//!
//! The shipped configuration chains three proxies in order to refuse transactions. The first adds a
//! prefix to each key, and the second removes it. A chain is accepted only if the key reaches the
//! ring unchanged. Otherwise Envoy would hash a different key than this command does, and choose a
//! different owner.

use std::iter::successors;

use super::yaml::Node;
use super::{endpoints, filters, find_by_name, internal_listener, optional};

/// The maximum length of a chain of proxies. It ends the search if the proxies form a cycle.
const MAX_CHAIN: usize = 8;

const REDIS_PROXY: &str = ".RedisProxy";

const UNSUPPORTED_FORMATTER: &str = "`key_formatter` is supported only if it adds a prefix that the \
                                     next Redis proxy removes: remove it";
const UNSUPPORTED_ROUTES: &str = "`routes` is supported only to remove the prefix of a \
                                  `key_formatter`, or to refuse keys: remove the other entries";

/// Returns the name of the ring to which the Redis proxies send keys, and whether they use hash
/// tags.
pub(super) fn find_ring<'a>(
    resources: Node<'a>,
    wanted: Option<&str>,
) -> Result<(&'a str, bool), String> {
    let listeners = || resources.at("listeners").items();

    // An inner listener receives commands from another Redis proxy, so no chain starts there.
    let proxies = listeners().flat_map(|listener| filters(listener, REDIS_PROXY));
    let inner = Vec::from_iter(proxies.filter_map(|proxy| next_listener(resources, proxy)));
    let is_inner = |listener: &Node<'_>| {
        inner.iter().any(|inner| inner.at("name").text() == listener.at("name").text())
    };

    // Follow each chain to its last proxy, which names the ring. All selected chains must agree on
    // the ring and on hash tags.
    let mut chosen = None;
    for first in listeners().filter(|it| !is_inner(it)).flat_map(|it| filters(it, REDIS_PROXY)) {
        let next =
            |proxy: &Node<'a>| filters(next_listener(resources, *proxy)?, REDIS_PROXY).next();
        let chain = Vec::from_iter(successors(Some(first), next).take(MAX_CHAIN));
        let last = chain[chain.len() - 1];
        let ring = catch_all_cluster(last);
        if wanted.is_some() && wanted != ring {
            continue;
        }
        check_keys_are_unchanged(resources, &chain)?;
        let ring = ring.ok_or("a Redis proxy has no `catch_all_route` with a `cluster`")?;
        let tags = optional(last.at("settings/enable_hashtagging"), Node::boolean, false)
            .ok_or("`enable_hashtagging` must be true or false")?;
        if *chosen.get_or_insert((ring, tags)) != (ring, tags) {
            return Err(
                "the Redis proxies differ in `cluster` or `enable_hashtagging`: make these \
                        the same, or choose a cluster with --pool"
                    .to_owned(),
            );
        }
    }
    chosen.ok_or_else(|| match wanted {
        Some(_) => "no Redis proxy has the cluster of --pool as its `catch_all_route`".to_owned(),
        None => "no listener has a Redis proxy".to_owned(),
    })
}

fn catch_all_cluster(proxy: Node<'_>) -> Option<&str> {
    proxy.at("prefix_routes/catch_all_route/cluster").text()
}

/// Returns the internal listener to which `proxy` forwards all commands, if that listener has
/// another Redis proxy.
fn next_listener<'a>(resources: Node<'a>, proxy: Node<'a>) -> Option<Node<'a>> {
    let cluster = find_by_name(resources, "clusters", catch_all_cluster(proxy)?).ok()?;
    let [entry] = Vec::from_iter(endpoints(cluster))[..] else { return None };
    let listener = find_by_name(resources, "listeners", internal_listener(entry)?).ok()?;
    filters(listener, REDIS_PROXY).next().map(|_| listener)
}

/// Checks that the proxies in `chain` do not alter or divert keys. A proxy may reject a key, but
/// any other key must pass through the entire chain and come out unchanged.
fn check_keys_are_unchanged(resources: Node<'_>, chain: &[Node<'_>]) -> Result<(), String> {
    // The prefix that the previous proxy added to each key, which the current one must remove.
    let mut added_prefix = None;
    for proxy in chain {
        let routes = proxy.at("prefix_routes");
        check_fields(routes, &["catch_all_route", "case_insensitive", "routes"])?;
        let mut taken = routes.at("catch_all_route");
        check_fields(taken, &["cluster", "key_formatter"])?;

        // Find the route that keys take. A prefix route must either remove the added prefix, or
        // lead to a cluster without hosts.
        for route in routes.at("routes").items() {
            let cluster = route.at("cluster").text();
            let removes_added_prefix = added_prefix.is_some()
                && route.at("prefix").text() == added_prefix
                && route.at("remove_prefix").boolean() == Some(true);
            if removes_added_prefix && cluster == catch_all_cluster(*proxy) {
                taken = route;
                added_prefix = None;
            } else if !cluster.is_some_and(|name| has_no_hosts(resources, name)) {
                return Err(UNSUPPORTED_ROUTES.to_owned());
            }
        }
        if added_prefix.is_some() {
            return Err(UNSUPPORTED_FORMATTER.to_owned());
        }
        check_fields(taken, &["cluster", "prefix", "remove_prefix", "key_formatter"])?;

        // Accept only a formatter of the form `PREFIX%KEY%`.
        if taken.at("key_formatter").exists() {
            let prefix = taken.at("key_formatter").text().and_then(|it| it.strip_suffix("%KEY%"));
            added_prefix =
                Some(prefix.filter(|it| !it.contains('%')).ok_or(UNSUPPORTED_FORMATTER)?);
        }
    }
    added_prefix.map_or(Ok(()), |_| Err(UNSUPPORTED_FORMATTER.to_owned()))
}

/// Returns whether the named Envoy cluster has no hosts, so that Envoy rejects every command routed
/// to it.
fn has_no_hosts(resources: Node<'_>, name: &str) -> bool {
    find_by_name(resources, "clusters", name).is_ok_and(|it| it.unknown_field(&["name"]).is_none())
}

fn check_fields(node: Node<'_>, known: &[&str]) -> Result<(), String> {
    node.unknown_field(known).map_or(Ok(()), |field| {
        Err(format!("`{}` is not supported in `prefix_routes`: remove it", field.escape_debug()))
    })
}
