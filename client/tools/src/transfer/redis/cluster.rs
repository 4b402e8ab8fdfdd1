//! Finds the primaries of a Redis Cluster, and selects the keys that belong to one shard.
//!
//! Both Redis Cluster and a sharded deployment of this store map each key to one of 16,384 *slots*.
//! A *shard* is a cluster of this store that owns some of them. The two differ in the databases from
//! 1 on: a Redis Cluster divides them by the same slots, whereas a shard owns them whole.

use std::sync::Arc;

use base::input::Address;
use client_core::connection::access::Access;
use model::item::{DATABASES, Db};
use model::shards::{SLOTS, SlotRange, Slots, count_slots, slot_in, slot_of};

use super::link::{Link, Reply, SourceError, Url};
use super::replies::MAX_PAGE_BYTES;

/// Selects the keys that one primary of the source has for one shard. The default selects all keys.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct SlotFilter {
    /// The primary's hash slots, which apply to all databases, or `None` for all slots.
    source: Option<Arc<Slots>>,
    /// The shard's hash slots and database slots, or `None` for all slots.
    shard: Option<Arc<Slots>>,
}

impl SlotFilter {
    /// Returns the filter for a primary with these hash slots.
    pub(super) fn of(ranges: &[SlotRange]) -> SlotFilter {
        let slots = Slots::from_iter(ranges.iter().copied());
        let source = (slots.count() < usize::from(SLOTS)).then(|| Arc::new(slots));
        SlotFilter { source, shard: None }
    }

    /// Returns the filter for a shard that owns `slots`.
    pub(super) fn of_shard(slots: &Slots) -> SlotFilter {
        SlotFilter {
            source: None,
            shard: (*slots != Slots::all()).then(|| Arc::new(slots.clone())),
        }
    }

    /// Returns whether `key` of the database `db` is selected. A database that no shard can have is
    /// divided like database 0, so that each of its keys is reported once.
    pub(super) fn selects(&self, db: impl TryInto<Db>, key: &[u8]) -> bool {
        let db = db.try_into().ok().filter(|db| *db < DATABASES).unwrap_or(0);
        self.source.as_ref().is_none_or(|slots| slots.contains(slot_of(key)))
            && self.shard.as_ref().is_none_or(|slots| slots.contains(slot_in(db, key)))
    }

    /// Returns the hash slots of the selected keys of `db`.
    pub(super) fn hash_slots_in(&self, db: u8) -> Slots {
        let all = Slots::of_database(0);
        let owned = match &self.shard {
            Some(slots) if db == 0 => slots.hash_slots(),
            Some(slots) if !slots.overlaps(&Slots::of_database(db.into())) => Slots::default(),
            Some(_) | None => all,
        };
        match &self.source {
            Some(slots) => &owned & slots,
            None => owned,
        }
    }

    /// Returns whether any key of `db` may be selected.
    pub(super) fn selects_database(&self, db: u8) -> bool {
        !self.hash_slots_in(db).is_empty()
    }

    pub(super) fn selects_all(&self) -> bool {
        self.source.is_none() && self.shard.is_none()
    }

    pub(super) fn selects_none(&self) -> bool {
        !(0..=u8::MAX).any(|db| self.selects_database(db))
    }

    /// Returns whether any key of a primary with these hash `slots` may be selected.
    pub(super) fn overlaps(&self, slots: &[SlotRange]) -> bool {
        !self.intersection(&SlotFilter::of(slots)).selects_none()
    }

    /// Returns a filter for the keys that both filters select.
    pub(super) fn intersection(&self, other: &SlotFilter) -> SlotFilter {
        let common = |one: &Option<Arc<Slots>>, other: &Option<Arc<Slots>>| match (one, other) {
            (Some(one), Some(other)) => Some(Arc::new(&**one & &**other)),
            (one, other) => one.as_ref().or(other.as_ref()).cloned(),
        };
        SlotFilter {
            source: common(&self.source, &other.source),
            shard: common(&self.shard, &other.shard),
        }
    }
}

/// A primary of a Redis Cluster that owns slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Primary {
    /// The primary's address, with the login and TLS setting of the URL through which it was
    /// discovered.
    pub(super) url: Url,
    /// The slots that the primary owns.
    pub(super) slots: Vec<SlotRange>,
}

impl Primary {
    /// Describes a server that is copied on its own, and is therefore assumed to have keys of any
    /// slot.
    pub(super) fn standalone(url: Url) -> Self {
        Primary { url, slots: vec![SlotRange::ALL] }
    }
}

/// The nodes of a Redis Cluster.
#[derive(Debug)]
pub(super) struct Topology {
    /// The primaries, ordered by slot.
    pub(super) primaries: Vec<Primary>,
    /// The addresses of all nodes, beginning with the first primary.
    pub(super) names: Vec<String>,
}

impl Topology {
    /// Asks the node at `url`. Fails if a primary cannot be reached, a slot has no owner or is being
    /// moved, or the primaries disagree about the slots.
    pub(super) async fn of(url: &Url, access: &Access) -> Result<Topology, SourceError> {
        let topology = Topology::seen_by(url, access).await?;
        // Ask every primary, because only the source and the target of a slot move report it.
        for primary in &topology.primaries {
            if Topology::seen_by(&primary.url, access).await?.primaries != topology.primaries {
                let why =
                    "its nodes disagree about the slots: try again when the cluster is stable";
                return Err(SourceError::Refused(why.to_owned()));
            }
        }
        Ok(topology)
    }

    async fn seen_by(url: &Url, access: &Access) -> Result<Topology, SourceError> {
        let nodes = list_nodes(&mut Link::open(url, access.clone()).await?, url).await?;
        Topology::of_nodes(nodes).map_err(|why| SourceError::Refused(why.to_owned()))
    }

    fn of_nodes(nodes: Vec<Node>) -> Result<Topology, &'static str> {
        if nodes.iter().any(|node| node.is_moving_slots) {
            return Err("it is moving slots between its nodes: finish or cancel that move first");
        }
        if nodes.iter().map(|node| count_slots(&node.slots)).sum::<usize>() != usize::from(SLOTS) {
            return Err("some of its slots have no owner");
        }
        let mut names = Vec::from_iter(nodes.iter().map(|node| node.url.to_string()));
        let owners = nodes.into_iter().filter(|node| !node.slots.is_empty());
        let mut primaries =
            Vec::from_iter(owners.map(|it| Primary { url: it.url, slots: it.slots }));
        primaries.sort_by_key(|primary| primary.slots[0]);
        names.sort_by_key(|name| *name != primaries[0].url.to_string());
        Ok(Topology { primaries, names })
    }
}

/// One line of `CLUSTER NODES`.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) url: Url,
    /// The slots that the node owns. A replica has none.
    pub(super) slots: Vec<SlotRange>,
    /// Whether this is the node that sent the list.
    pub(super) is_myself: bool,
    /// Whether the node is giving away or receiving a slot. A node reports this only of itself.
    pub(super) is_moving_slots: bool,
}

/// Returns the nodes that are known to the node at `url`, to which `link` is connected.
pub(super) async fn list_nodes(link: &mut Link, url: &Url) -> Result<Vec<Node>, SourceError> {
    match link.request(&[b"CLUSTER", b"NODES"], MAX_PAGE_BYTES).await? {
        Reply::Bytes(text) => parse_nodes(&String::from_utf8_lossy(&text), url)
            .map_err(|why| SourceError::Refused(why.to_owned())),
        other => Err(other.unexpected("CLUSTER NODES")),
    }
}

/// Parses the reply to `CLUSTER NODES` from the node at `asked`.
fn parse_nodes(text: &str, asked: &Url) -> Result<Vec<Node>, &'static str> {
    const MALFORMED: &str = "its reply to CLUSTER NODES is malformed";
    let mut nodes = Vec::new();
    for line in text.lines() {
        let fields = Vec::from_iter(line.split_whitespace());
        // Eight fixed fields precede the slot ranges. A range in brackets is a slot in migration.
        let Some((head, ranges)) = fields.split_at_checked(8) else { return Err(MALFORMED) };
        let (moving, owned): (Vec<&str>, _) = ranges.iter().partition(|it| it.starts_with('['));
        let slots = owned.into_iter().map(parse_range).collect::<Option<Vec<_>>>();
        let slots = slots.ok_or(MALFORMED)?;

        // The address is `IP:PORT@BUS_PORT[,HOSTNAME]`. The IP is empty if the node has never been
        // in contact with another one. With TLS, prefer the hostname, because the certificate is
        // checked against the host in the URL.
        let (at, rest) = head[1].split_once('@').unwrap_or((head[1], ""));
        let (ip, port) = at.rsplit_once(':').ok_or(MALFORMED)?;
        let name = rest.split(',').nth(1).filter(|name| !name.is_empty() && asked.is_tls());
        let host = name.or((!ip.is_empty()).then_some(ip)).unwrap_or(&asked.address.host);
        let port = Some(port.parse().or(Err(MALFORMED))?);
        let url = asked.at(Address { host: host.to_owned(), port });
        let is_myself = head[2].split(',').any(|flag| flag == "myself");
        nodes.push(Node { url, slots, is_myself, is_moving_slots: !moving.is_empty() });
    }
    Ok(nodes)
}

fn parse_range(text: &str) -> Option<SlotRange> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = SlotRange { first: first.parse().ok()?, last: last.parse().ok()? };
    (range.first..SLOTS).contains(&range.last).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> Result<Vec<String>, &'static str> {
        let asked = "redis://:secret@seed:7000".parse().unwrap();
        let Topology { primaries, names } =
            Topology::of_nodes(parse_nodes(&lines.join("\n"), &asked)?)?;
        assert_eq!((names.len(), &names[0]), (lines.len(), &primaries[0].url.to_string()));
        assert!(primaries.iter().all(|primary| primary.url.has_login()));
        Ok(primaries.iter().map(|it| format!("{} {}", it.url, it.slots.len())).collect())
    }

    #[test]
    fn primaries_are_parsed_from_cluster_nodes() {
        let lines = [
            "b fd00::2:7001@17001,name master - 0 0 2 connected 5 100-16383",
            "c 10.0.0.3:7002@17002 slave b 0 0 2 connected",
            "a :7000@17000 myself,master - 0 0 1 connected 0-4 6-99",
        ];
        assert_eq!(parse(&lines).unwrap(), ["seed:7000 2", "[fd00::2]:7001 2"]);
    }

    #[test]
    fn filter_divides_other_databases_by_slot_at_the_source_but_not_at_shards() {
        // The slot of `bar` is 5061, and that of `foo` is 12182.
        let [lower, upper] = [0, 1].map(|index| SlotRange::even_part(index, 2));
        let shard = SlotFilter::of_shard(&(&Slots::from_iter([lower]) | &Slots::of_database(3)));
        let selected = |filter: &SlotFilter, db: u64| {
            ["bar", "foo"].map(|key| filter.selects(db, key.as_bytes()))
        };
        assert_eq!(selected(&shard, 0), [true, false]);
        assert_eq!(selected(&shard, 3), [true, true]);
        assert_eq!(selected(&shard, 4), [false, false]);
        assert_eq!(selected(&shard, 70_000), [true, false]);

        let both = shard.intersection(&SlotFilter::of(&[upper]));
        assert_eq!(selected(&both, 3), [false, true]);
        assert_eq!([0, 3, 4].map(|db| both.selects_database(db)), [false, true, false]);
        assert!(!both.selects_none());
        assert!(!SlotFilter::of_shard(&Slots::from_iter([lower])).overlaps(&[upper]));
    }

    #[test]
    fn parse_nodes_rejects_unowned_slots_moving_slots_and_malformed_lines() {
        let node = |slots| format!("a 10.0.0.1:7000@17000 myself,master - 0 0 1 connected {slots}");
        assert!(parse(&[&node("0-16382")]).unwrap_err().contains("no owner"));
        assert!(parse(&[&node("0-16383 [7->-b]")]).unwrap_err().contains("moving slots"));
        assert!(parse(&[&node("0-x")]).unwrap_err().contains("malformed"));
        assert!(parse(&[&node("0-65535")]).unwrap_err().contains("malformed"));
        assert!(parse(&["a b"]).unwrap_err().contains("malformed"));
    }
}
