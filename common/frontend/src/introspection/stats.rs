//! Implements memcached's `stats` command. Servers and load balancers reply with the statistics of
//! memcached 1.6, followed by their own.
//!
//! Each name has the same meaning as in memcached where the concept exists here. The others, such
//! as moved slabs, are 0.

use base::os::sync::locked;
use base::telemetry::counts::{Counted, Counts};
use model::response::{Response, Statistics};
use protocol::memcached::VERSION_REPLY;

use super::counters::Counters;
use super::statistics::named_port_values;
use crate::batch::Responder;

/// The names in `stats`, in memcached's order. Those without a value here are 0.
const GENERAL: &str = "pid uptime time version libevent pointer_size rusage_user rusage_system \
    max_connections curr_connections total_connections rejected_connections connection_structures \
    response_obj_oom response_obj_count response_obj_bytes read_buf_count read_buf_bytes \
    read_buf_bytes_free read_buf_oom reserved_fds cmd_get cmd_set cmd_flush cmd_touch cmd_meta \
    get_hits get_misses get_expired get_flushed delete_misses delete_hits incr_misses incr_hits \
    decr_misses decr_hits cas_misses cas_hits cas_badval touch_hits touch_misses store_too_large \
    store_no_memory auth_cmds auth_errors bytes_read bytes_written limit_maxbytes accepting_conns \
    listen_disabled_num time_in_listen_disabled_us threads conn_yields hash_power_level hash_bytes \
    hash_is_expanding slab_reassign_rescues slab_reassign_chunk_rescues \
    slab_reassign_evictions_nomem slab_reassign_inline_reclaim slab_reassign_busy_items \
    slab_reassign_busy_deletes slab_reassign_busy_nomem slab_reassign_last_busy_status \
    slab_reassign_running slabs_moved lru_crawler_running \
    lru_crawler_starts lru_maintainer_juggles malloc_fails log_worker_dropped log_worker_written \
    log_watcher_skipped log_watcher_sent log_watchers unexpected_napi_ids round_robin_fallback \
    bytes curr_items total_items slab_global_page_pool expired_unfetched evicted_unfetched \
    evicted_active evictions reclaimed crawler_reclaimed crawler_items_checked lrutail_reflocked \
    moves_to_cold moves_to_warm moves_within_lru direct_reclaims lru_bumps_dropped";

/// The per-class names in `stats items`.
const ITEMS: &str = "number number_hot number_warm number_cold age_hot age_warm age mem_requested \
    evicted evicted_nonzero evicted_time outofmemory tailrepairs reclaimed expired_unfetched \
    evicted_unfetched evicted_active crawler_reclaimed crawler_items_checked lrutail_reflocked \
    moves_to_cold moves_to_warm moves_within_lru direct_reclaims hits_to_hot hits_to_warm \
    hits_to_cold hits_to_temp";

/// The per-class names in `stats slabs`.
const SLABS: &str = "chunk_size chunks_per_page total_pages total_chunks used_chunks free_chunks \
    free_chunks_end get_hits cmd_set delete_hits incr_hits decr_hits cas_hits cas_badval touch_hits";

/// The values that a process needs to answer `stats`.
#[derive(Clone, Copy, Debug)]
pub struct Stats<'a> {
    /// The id of the process.
    pub pid: u32,
    /// Seconds since the process started.
    pub uptime_s: u64,
    /// The Unix time in seconds.
    pub time_s: u64,
    /// The counters of the process's client port.
    pub connections: &'a Counters,
    /// The TCP port for clients.
    pub port: u16,
    /// The requests answered since the last `stats reset`.
    pub counts: Counts,
    /// The number of items in the keystore.
    pub items: u64,
    /// The size of the items in bytes.
    pub items_bytes: u64,
    /// The limit on the total size of the items in bytes, or 0 if there is none.
    pub limit_bytes: u64,
    /// Whether items are evicted when `limit_bytes` is reached.
    pub evicts: bool,
    /// The idle time of the most recently evicted item, in seconds.
    pub evicted_idle_s: u64,
}

/// Returns whether `stats <what>` resets the counters. The caller must reset [`Stats::counts`]
/// itself, while [`Stats::answer`] resets the connection counters.
pub fn resets(what: &[u8]) -> bool {
    split_args(what).next() == Some(b"reset")
}

fn split_args(what: &[u8]) -> impl Iterator<Item = &[u8]> {
    what.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

impl Stats<'_> {
    /// Answers `stats <what>`. `own` appends the store's own statistics after memcached's.
    pub fn answer(&self, what: &[u8], own: impl FnOnce(&mut Statistics), to: &mut Responder<'_>) {
        let mut words = split_args(what);
        let mut values = Statistics::default();
        let out = &mut values;
        match (words.next().unwrap_or_default(), words.next().unwrap_or_default()) {
            (b"", _) => {
                self.general(out);
                own(out);
            }
            (b"settings", _) => self.settings(out),
            (b"items", _) => self.items(out),
            (b"slabs", _) => self.slabs(out),
            (b"sizes", _) => out.put("sizes_status", "disabled"),
            (b"conns", _) => self.conns(out),
            (b"detail", b"dump") => {}
            (b"reset", _) => {
                self.connections.stats_baseline.reset(named_port_values(self.connections, |it| {
                    it.stats.filter(|_| it.is_total)
                }));
                return to.send(Response::CountersReset);
            }
            (b"detail", b"on" | b"off") => return to.send(Response::Done),
            (b"detail", _) => return to.send(Response::BadArguments),
            _ => return to.send(Response::Unsupported),
        }
        to.send(Response::Statistics(&values));
    }

    fn general(&self, out: &mut Statistics) {
        let connections = self.connections;
        let known = [
            ("pid", self.pid.into()),
            ("uptime", self.uptime_s),
            ("time", self.time_s),
            ("pointer_size", usize::BITS.into()),
            ("connection_structures", connections.current_connections()),
            ("limit_maxbytes", self.limit_bytes),
            ("accepting_conns", 1),
            ("threads", connections.threads().max(1)),
            ("bytes", self.items_bytes),
            ("curr_items", self.items),
        ];
        let totals =
            connections.stats_baseline.since(named_port_values(connections, |it| it.stats));
        for name in GENERAL.split_ascii_whitespace() {
            let known = known.iter().chain(&totals).find(|(known, _)| *known == name);
            match (name, known) {
                ("version", _) => out.put(name, VERSION_REPLY.split_at(8).1),
                ("rusage_user", _) => out.put(name, seconds(connections.user_us.get())),
                ("rusage_system", _) => out.put(name, seconds(connections.system_us.get())),
                (_, Some((_, value))) => out.put(name, value),
                (_, None) => out.put(name, self.counts.named(name)),
            }
        }
    }

    fn settings(&self, out: &mut Statistics) {
        out.put("maxbytes", self.limit_bytes);
        out.put("maxconns", self.connections.max_connections());
        out.put("tcpport", self.port);
        out.put("udpport", 0);
        out.put("item_size_max", self.connections.max_value_bytes());
        out.put("idle_timeout", self.connections.idle_timeout_s());
        out.put("evictions", if self.evicts { "on" } else { "off" });
        out.put("verbosity", u64::from(base::telemetry::log_levels::verbosity()));
        let yes_or_no = |is| if is { "yes" } else { "no" };
        let needs_login = yes_or_no(self.connections.needs_login());
        for (name, value) in [
            ("shutdown_command", yes_or_no(self.connections.allows_shutdown.get() != 0)),
            ("num_threads", &self.connections.threads().max(1).to_string()),
            ("stat_key_prefix", ":"),
            ("detail_enabled", "no"),
            ("cas_enabled", "yes"),
            ("binding_protocol", "auto-negotiate"),
            ("auth_enabled_sasl", needs_login),
            ("auth_enabled_ascii", needs_login),
            ("maxconns_fast", "yes"),
            ("slab_reassign", "no"),
            ("slab_automove", "0"),
            // Expired items are swept, and `lru_crawler metadump` is answered.
            ("lru_crawler", "yes"),
            ("lru_crawler_sleep", "0"),
            ("lru_crawler_tocrawl", "0"),
            ("flush_enabled", "yes"),
            ("lru_maintainer_thread", "no"),
            ("lru_segmented", "no"),
            ("hot_lru_pct", "0"),
            ("warm_lru_pct", "0"),
            ("hot_max_factor", "0.00"),
            ("warm_max_factor", "0.00"),
            ("track_sizes", "no"),
        ] {
            out.put(name, value);
        }
    }

    fn items(&self, out: &mut Statistics) {
        let evicted = self.counts.of(Counted::Evictions);
        let known = [
            ("number", self.items),
            ("mem_requested", self.items_bytes),
            ("evicted", evicted),
            ("evicted_time", if evicted == 0 { 0 } else { self.evicted_idle_s }),
            ("outofmemory", self.counts.of(Counted::StoreNoMemory)),
        ];
        self.class(out, "items:1", ITEMS, &known);
    }

    /// Answers `stats slabs`. Each item is reported as a page with one chunk of the mean item size,
    /// so that the figures are consistent.
    fn slabs(&self, out: &mut Statistics) {
        let known = [
            ("chunk_size", self.items_bytes / self.items.max(1)),
            ("chunks_per_page", 1),
            ("total_pages", self.items),
            ("total_chunks", self.items),
            ("used_chunks", self.items),
        ];
        self.class(out, "1", SLABS, &known);
        out.put("active_slabs", u8::from(self.items > 0));
        out.put("total_malloced", self.items_bytes);
    }

    /// Writes the statistics of the single slab class in which all items are reported. As in
    /// memcached, an empty class is omitted.
    fn class(&self, out: &mut Statistics, prefix: &str, names: &str, known: &[(&str, u64)]) {
        if self.items == 0 {
            return;
        }
        for name in names.split_ascii_whitespace() {
            let known = known.iter().find(|(known, _)| *known == name);
            let value = known.map_or_else(|| self.counts.named(name), |(_, value)| *value);
            out.put(&format!("{prefix}:{name}"), value);
        }
    }

    /// Answers `stats conns` with the addresses of the connected clients.
    fn conns(&self, out: &mut Statistics) {
        let clients = locked(&self.connections.clients);
        let each = clients.iter().flat_map(|(client, count)| std::iter::repeat_n(client, *count));
        for (number, client) in each.enumerate() {
            out.put(&format!("{number}:addr"), client.with_protocol());
        }
    }
}

fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

#[cfg(test)]
mod tests {
    use base::telemetry::counts::COUNTED;
    use bytes::Bytes;
    use model::request::Request;

    use super::*;
    use crate::Batch;

    fn answer(what: &str, items: u64) -> String {
        let counters = Counters::default();
        counters.record_open("10.0.0.7:51234".parse::<std::net::SocketAddr>().unwrap().into());
        answer_with(&counters, what, items)
    }

    fn answer_with(connections: &Counters, what: &str, items: u64) -> String {
        let mut counts = Counts::default();
        counts.add_get(3, 1);
        let items_bytes = items * 100;
        let limit_bytes = 0;
        let pid = 7;
        let uptime_s = 60;
        let time_s = 1_800_000_000;
        let port = 11211;
        let stats = Stats {
            pid,
            uptime_s,
            time_s,
            connections,
            port,
            counts,
            items,
            items_bytes,
            limit_bytes,
            evicts: false,
            evicted_idle_s: 0,
        };
        let request = Request::Stats { what: Bytes::copy_from_slice(what.as_bytes()) };
        let mut batch = Batch::detached(vec![request]);
        stats.answer(what.as_bytes(), |out| out.put("own", "x"), &mut batch.responder(0));
        String::from_utf8(batch.out.text.to_vec()).unwrap()
    }

    #[test]
    fn general_statistics_have_all_names_of_memcached() {
        let text = answer("", 5);
        for line in ["pid 7", "version 1.6.45", "get_hits 1", "get_misses 2", "curr_items 5"] {
            assert!(text.contains(&format!("STAT {line}\r\n")), "{line}: {text}");
        }
        let is_general = |name: &&&str| **name != "evicted_nonzero";
        let mut counted = COUNTED.iter().filter(is_general);
        assert!(counted.all(|name| text.contains(&format!("STAT {name} "))), "{text}");
        assert!(text.ends_with("STAT own x\r\nEND\r\n"), "{text}");
        assert_eq!(text.lines().count(), GENERAL.split_ascii_whitespace().count() + 2);
    }

    #[test]
    fn stats_reset_leaves_underlying_counters_unchanged() {
        let counters = Counters::default();
        let client = "10.0.0.7:51234".parse::<std::net::SocketAddr>().unwrap().into();
        counters.record_open(client);
        counters.bytes_read.add(100);
        counters.record_login(false);
        assert!(resets(b"reset") && resets(b" reset x") && !resets(b"") && !resets(b"resets"));
        assert_eq!(answer_with(&counters, "reset", 0), "RESET\r\n");
        counters.bytes_read.add(7);
        let text = answer_with(&counters, "", 0);
        for line in ["total_connections 0", "curr_connections 1", "bytes_read 7", "auth_errors 0"] {
            assert!(text.contains(&format!("STAT {line}\r\n")), "{line}: {text}");
        }
        assert_eq!((counters.total_connections(), counters.bytes_read()), (1, 107));
    }

    #[test]
    fn other_statistics_answer_as_memcached_does() {
        for (what, answered) in [
            ("items", "END\r\n"),
            ("conns", "STAT 0:addr tcp:10.0.0.7:51234\r\nEND\r\n"),
            ("sizes", "STAT sizes_status disabled\r\nEND\r\n"),
            ("reset", "RESET\r\n"),
            ("reset x", "RESET\r\n"),
            ("detail on", "OK\r\n"),
            ("detail", "CLIENT_ERROR usage: stats detail on|off|dump\r\n"),
            ("foo", "ERROR\r\n"),
            ("noreply", "ERROR\r\n"),
        ] {
            assert_eq!(answer(what, 0), answered, "{what}");
        }
        assert!(answer("items", 2).starts_with("STAT items:1:number 2\r\n"));
        for line in ["1:chunk_size 100", "1:used_chunks 2", "1:get_hits 1", "total_malloced 200"] {
            assert!(answer("slabs", 2).contains(&format!("STAT {line}\r\n")), "{line}");
        }
        assert!(answer("settings", 0).contains("STAT tcpport 11211\r\n"));
    }
}
