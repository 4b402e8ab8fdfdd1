//! Commands that tools use to inspect or control a node. They are answered by the node that the
//! client is connected to, except for the subcommands of `CLUSTER` that read keys.

use super::slot_keys::{count_keys_in_slot, get_keys_in_slot};
use crate::commands::spec::{ADMIN, ANY_KEY, NO_KEY, Spec, Verb, since};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::family("slowlog", SLOWLOG),
    Spec::family("commandlog", COMMANDLOG),
    Spec::family("latency", LATENCY),
    Spec::connection("monitor", 1, NO_KEY, Verb::Monitor).with(ADMIN),
    Spec::family("cluster", CLUSTER),
    Spec::family("module", MODULE),
    Spec::connection("sync", 1, NO_KEY, Verb::Sync).with(ADMIN),
    Spec::connection("replconf", -1, NO_KEY, Verb::Replconf).with(ADMIN),
    Spec::connection("shutdown", -1, NO_KEY, Verb::Shutdown).with(ADMIN),
];

const SLOWLOG: &[Spec] = &[
    Spec::connection("slowlog|get", -2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("slowlog|help", 2, NO_KEY, Verb::Node),
    Spec::connection("slowlog|len", 2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("slowlog|reset", 2, NO_KEY, Verb::Node).with(ADMIN),
];

const COMMANDLOG: &[Spec] = &[
    Spec::connection("commandlog|get", 4, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("commandlog|help", 2, NO_KEY, Verb::Node),
    Spec::connection("commandlog|len", 3, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("commandlog|reset", 3, NO_KEY, Verb::Node).with(ADMIN),
];

const LATENCY: &[Spec] = &[
    Spec::connection("latency|help", 2, NO_KEY, Verb::Node),
    Spec::connection("latency|histogram", -2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("latency|history", 3, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("latency|latest", 2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("latency|reset", -2, NO_KEY, Verb::Node).with(ADMIN),
];

const MODULE: &[Spec] = &[Spec::connection("module|list", 2, NO_KEY, Verb::Node).with(ADMIN)];

const CLUSTER: &[Spec] = &[
    Spec::read("cluster|countkeysinslot", 3, NO_KEY, count_keys_in_slot).with(ANY_KEY | since(9)),
    Spec::read("cluster|getkeysinslot", 4, NO_KEY, get_keys_in_slot).with(ANY_KEY | since(9)),
    Spec::connection("cluster|help", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|info", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|keyslot", 3, NO_KEY, Verb::Node),
    Spec::connection("cluster|myid", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|myshardid", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|nodes", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|replicas", 3, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("cluster|shards", 2, NO_KEY, Verb::Node),
    Spec::connection("cluster|slots", 2, NO_KEY, Verb::Node),
];
