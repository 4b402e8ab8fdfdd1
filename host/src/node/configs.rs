//! Translates a node's options into the configurations of the server and load balancer crates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use base::os::sync::locked;
use config::options::*;
use config::values::HttpAddress;
use config::{Config, NodeKind, Record};
use frontend::PortOptions;
use lb::config::LbConfig;
use server::config::{BackupPlan, HttpAccess, ServerConfig};
use tools::backup::repository::Location;

use crate::output::{CommandResult, complain};
use crate::process::{open_files, reexec};

/// The maximum heartbeat interval, to which longer ones are capped. Several heartbeats must fit
/// into the time after which a server counts as unreachable.
pub(super) const MAX_HEARTBEAT: Duration = Duration::from_millis(300);

/// Returns a node's effective options, from those `given` now and those recorded `before`. Each
/// warning is printed once.
pub(super) fn resolve(
    given: &Config,
    before: Option<&Record>,
    kind: NodeKind,
) -> CommandResult<Config> {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let before = &before.cloned().unwrap_or_default();
    if reexec::has_served() {
        return Ok(config::resume(given, before, kind)?);
    }
    let (options, warnings) = config::resolve(given, before, kind)?;
    for warning in warnings.iter().filter(|it| locked(&WARNED).insert((*it).clone())) {
        complain!("store: warning: {warning}");
    }
    Ok(options)
}

/// Builds the configuration of the server `name`, whose files are in `dir`. The caller adds the
/// other nodes.
pub(super) fn server(options: &Config, name: &str, dir: &Path, key_file: PathBuf) -> ServerConfig {
    let backup_to = options.given(BACKUP_TO).filter(|it| *it != Location::Dir(PathBuf::new()));
    let keep_log = options.get(KEEP_LOG);
    ServerConfig {
        heartbeat: options.get(HEARTBEAT).min(MAX_HEARTBEAT),
        election_timeout: options.get(ELECTION_TIMEOUT),
        election_timeout_limit: options.get(ELECTION_TIMEOUT_LIMIT),
        lease_reads: options.get(READS) == "lease",
        dead_after: options.get(DEAD_AFTER),
        standby: options.get(STANDBY),
        max_value_bytes: options.get(MAX_ITEM_SIZE),
        checkpoint_after_bytes: options.get(CHECKPOINT_AFTER),
        keep_log: keep_log && backup_to.is_none(),
        memory_bytes: options.given(MEMORY_LIMIT).filter(|bytes| *bytes > 0),
        eviction: options.get(EVICT),
        evict_databases: options.get(EVICT_DATABASES),
        history_bytes: options.get(HISTORY_SIZE),
        backups: backup_to.map(|to| BackupPlan {
            every: options.get(BACKUP_EVERY),
            to,
            keep: options.get(KEEP),
            keep_log,
        }),
        clients: client_port(options, 1),
        http: http_access(options),
        options: options.settings(),
        ..ServerConfig::new(name, dir, key_file)
    }
}

/// Builds the configuration of the load balancer `name`, whose files are in `dir`.
pub(super) fn load_balancer(
    options: &Config,
    name: &str,
    dir: &Path,
    key_file: PathBuf,
) -> LbConfig {
    let ports = if options.get(SENTINEL_PORT) == HttpAddress::Off { 1 } else { 2 };
    LbConfig {
        expect: options.get(EXPECT),
        policy: options.get(POLICY),
        max_value_bytes: options.get(MAX_ITEM_SIZE),
        clients: client_port(options, ports),
        http: HttpAccess {
            private_if_login_required: options.get(HTTP_PRIVATE) || !options.is_set(HTTP),
            ..http_access(options)
        },
        options: options.settings(),
        ..LbConfig::new(name, dir, key_file)
    }
}

pub(super) fn http_access(options: &Config) -> HttpAccess {
    HttpAccess {
        token_file: options.get(HTTP_TOKEN_FILE),
        hosts: options.get(HTTP_HOST),
        private_if_login_required: options.get(HTTP_PRIVATE),
    }
}

/// Builds the options of a client port. The connection limit is lowered so that `ports` such ports
/// together fit within the process's open file limit.
fn client_port(options: &Config, ports: usize) -> PortOptions {
    let wanted = options.get(MAX_CONNECTIONS).saturating_mul(ports);
    PortOptions {
        max_connections: open_files::reserve_for_clients(wanted) / ports,
        ..options.client_port()
    }
}

#[cfg(test)]
mod tests {
    use config::Origin;

    use super::*;

    #[test]
    fn option_defaults_match_the_server_and_lb_defaults() {
        let none = &Config::default();
        let dir = Path::new("d");
        let key = PathBuf::new;
        let clients = PortOptions::default;
        let server = ServerConfig { clients: clients(), ..server(none, "a", dir, key()) };
        assert_eq!(format!("{server:?}"), format!("{:?}", ServerConfig::new("a", dir, key())));
        let lb = LbConfig { clients: clients(), ..load_balancer(none, "a", dir, key()) };
        assert_eq!(format!("{lb:?}"), format!("{:?}", LbConfig::new("a", dir, key())));
    }

    #[test]
    fn a_long_heartbeat_is_shortened_and_backups_have_their_defaults() {
        let mut options = Config::default();
        options.parse(&HEARTBEAT, "2s", Origin::CommandLine).unwrap();
        options.parse(&BACKUP_TO, "/b", Origin::CommandLine).unwrap();
        let config = server(&options, "a", Path::new("a"), PathBuf::new());
        assert_eq!(config.heartbeat, MAX_HEARTBEAT);
        assert_eq!(config.backups, Some(BackupPlan::to("/b".parse().unwrap())));
    }
}
