//! Encodes the replies to `get-servers` and `config get cluster`.
//!
//! `get-servers` is specific to this store. Its reply has one `ip:port` line per server, best
//! choice first, followed by `end`. `config get cluster` is the command that Amazon ElastiCache
//! clients use for auto discovery.

use std::net::SocketAddr;

use bytes::BufMut;
use model::limits::MAX_DISCOVERY_LINES;

/// Writes the reply to `get-servers`, which lists the first [`MAX_DISCOVERY_LINES`] of `servers`.
/// The caller orders the list, and passes an empty list if there is no leader.
pub(super) fn write_get_servers(servers: &[SocketAddr], out: &mut impl BufMut) {
    for server in servers.iter().take(MAX_DISCOVERY_LINES) {
        out.put_slice(format!("{server}\r\n").as_bytes());
    }
    out.put_slice(b"end\r\n");
}

/// Writes the reply to `config get cluster`. Clients detect a change by a higher `version`, so it
/// must increase with every change.
///
/// Source: Amazon ElastiCache user guide, "Adding Auto Discovery To Your Client Library".
/// ElastiCache puts a host name before each address. This store repeats the address in that
/// position.
pub(super) fn write_config_cluster(version: u64, servers: &[SocketAddr], out: &mut impl BufMut) {
    let nodes: Vec<String> = servers
        .iter()
        .map(|server| format!("{ip}|{ip}|{port}", ip = server.ip(), port = server.port()))
        .collect();
    let body = format!("{version}\n{}\n", nodes.join(" "));
    out.put_slice(format!("CONFIG cluster 0 {}\r\n{body}\r\nEND\r\n", body.len()).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    fn get_servers(servers: &[SocketAddr]) -> String {
        let mut out = Vec::new();
        write_get_servers(servers, &mut out);
        String::from_utf8(out).expect("text")
    }

    fn config_cluster(version: u64, servers: &[SocketAddr]) -> String {
        let mut out = Vec::new();
        write_config_cluster(version, servers, &mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn get_servers_lists_the_first_five_and_ends() {
        assert_eq!(get_servers(&[]), "end\r\n");
        let two = servers(&["127.0.0.1:7002", "[::1]:7001"]);
        assert_eq!(get_servers(&two), "127.0.0.1:7002\r\n[::1]:7001\r\nend\r\n");
        let seven: Vec<SocketAddr> =
            (1..=7).map(|host| SocketAddr::from(([10, 0, 0, host], 7001))).collect();
        let answer = get_servers(&seven);
        assert_eq!(answer.lines().count(), MAX_DISCOVERY_LINES + 1);
        assert!(answer.starts_with("10.0.0.1:7001\r\n"));
        assert!(answer.ends_with("10.0.0.5:7001\r\nend\r\n"));
    }

    #[test]
    fn config_cluster_reports_the_body_length() {
        let one = servers(&["10.82.235.120:11211"]);
        let body = "12\n10.82.235.120|10.82.235.120|11211\n";
        assert_eq!(
            config_cluster(12, &one),
            format!("CONFIG cluster 0 {}\r\n{body}\r\nEND\r\n", body.len())
        );
        let two = servers(&["10.0.0.1:1", "[::1]:2"]);
        assert_eq!(
            config_cluster(3, &two),
            "CONFIG cluster 0 32\r\n3\n10.0.0.1|10.0.0.1|1 ::1|::1|2\n\r\nEND\r\n"
        );
        assert_eq!(config_cluster(1, &[]), "CONFIG cluster 0 3\r\n1\n\n\r\nEND\r\n");
    }
}
