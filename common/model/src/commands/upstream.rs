//! The names of the commands of Redis and Valkey that this store does not implement.

/// Redis and Valkey commands that this store does not implement. They are accepted in rules because
/// existing ACL files mention them, usually to deny them. An earlier release drops a user whose
/// rules have a name that it does not know, so a new name needs a new format.
pub(super) const UPSTREAM_COMMANDS: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset asking client|import-source clusterscan \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch \
    cluster|count-failure-reports cluster|countkeysinslot cluster|delslots cluster|delslotsrange \
    cluster|failover cluster|flushslots cluster|forget cluster|getkeysinslot \
    cluster|links cluster|meet \
    cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    cluster|slaves cluster|slot-stats debug failover hotkeys latency|doctor \
    latency|graph lolwut migrate module|help module|load module|loadex module|unload pfdebug \
    pfselftest psync replicaof restore-asking script|debug slaveof trimslots";

/// The subcommands of Redis and Valkey that this store neither implements nor accepts in ACL rules.
const NEWEST_SUBCOMMANDS: [&str; 6] = [
    "cluster|cancelslotmigrations",
    "cluster|flushslot",
    "cluster|getslotmigrations",
    "cluster|migrateslots",
    "cluster|migration",
    "cluster|syncslots",
];

/// Returns whether Redis or Valkey has a command or subcommand with this lowercase name, such as
/// `script|debug`, that this store lacks.
pub(super) fn is_missing(name: &str) -> bool {
    UPSTREAM_COMMANDS.split(' ').chain(NEWEST_SUBCOMMANDS).any(|it| it == name)
}
