//! Stream commands. Keys of the form `changes:PREFIX` are reserved for the [change
//! history](super::changes).
//!
//! | file | contents |
//! | --- | --- |
//! | `entries` | adding, trimming and listing entries |
//! | `read` | `XREAD` and `XREADGROUP` |
//! | `groups`, `pending` | consumer groups, their lag, and their unacknowledged entries |
//! | `producers` | recognizing messages that a producer sends again |
//! | `release` | `XNACK` |
//! | `references` | removing entries that groups may still need |
//! | `info` | `XINFO` |
//! | `restore` | internal commands for copying a stream |
//! | `helpers` | shared helpers for keys, IDs and replies |

mod entries;
mod groups;
mod helpers;
mod info;
mod pending;
mod producers;
mod read;
mod references;
mod release;
mod restore;

use crate::commands::category;
use crate::commands::spec::{
    BLOCKING, DENY_OOM, FAST, INTERNAL, KeySpec, ONE_KEY, READS_CHANGES, STANDALONE, Spec,
};

pub(crate) use producers::content_digest;
pub(super) use read::demand;

const STREAMS: &[KeySpec] = &[KeySpec::HalfAfter("streams", 1)];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("xadd", -5, ONE_KEY, entries::xadd).with(DENY_OOM | FAST).acl(category::STREAM),
    Spec::read("xlen", 2, ONE_KEY, entries::xlen).with(FAST).acl(category::STREAM),
    Spec::read("xrange", -4, ONE_KEY, entries::xrange).acl(category::STREAM),
    Spec::read("xrevrange", -4, ONE_KEY, entries::xrevrange).acl(category::STREAM),
    Spec::write("xdel", -3, ONE_KEY, entries::xdel).with(FAST).acl(category::STREAM),
    Spec::write("xdelex", -5, ONE_KEY, references::xdelex).with(FAST).acl(category::STREAM),
    Spec::write("xtrim", -4, ONE_KEY, entries::xtrim).acl(category::STREAM),
    Spec::write("xsetid", -3, ONE_KEY, entries::xsetid).with(DENY_OOM | FAST).acl(category::STREAM),
    Spec::read("xread", -4, STREAMS, read::xread)
        .with(BLOCKING | STANDALONE | READS_CHANGES)
        .acl(category::STREAM),
    Spec::write("xreadgroup", -7, STREAMS, read::xreadgroup).with(BLOCKING).acl(category::STREAM),
    Spec::write("xack", -4, ONE_KEY, pending::xack).with(FAST).acl(category::STREAM),
    Spec::write("xackdel", -6, ONE_KEY, references::xackdel).with(FAST).acl(category::STREAM),
    Spec::write("xnack", -7, ONE_KEY, release::xnack).with(FAST).acl(category::STREAM),
    Spec::write("xcfgset", -2, ONE_KEY, producers::xcfgset).with(FAST).acl(category::STREAM),
    Spec::write("xidmprecord", 5, ONE_KEY, producers::xidmprecord)
        .with(DENY_OOM | FAST)
        .acl(category::STREAM),
    Spec::read("xpending", -3, ONE_KEY, pending::xpending).acl(category::STREAM),
    Spec::write("xclaim", -6, ONE_KEY, pending::xclaim).with(FAST).acl(category::STREAM),
    Spec::write("xautoclaim", -6, ONE_KEY, pending::xautoclaim).with(FAST).acl(category::STREAM),
    Spec::family("xgroup", groups::XGROUP),
    Spec::family("xinfo", info::XINFO),
    Spec::write("stream.consumer", 6, ONE_KEY, restore::consumer).with(INTERNAL | DENY_OOM),
    Spec::write("stream.pending", 7, ONE_KEY, restore::pending).with(INTERNAL | DENY_OOM),
    Spec::write("stream.released", 6, ONE_KEY, restore::released).with(INTERNAL | DENY_OOM),
    Spec::write("stream.receipt", -5, ONE_KEY, restore::receipt).with(INTERNAL | DENY_OOM),
    Spec::write("stream.idempotency", 6, ONE_KEY, restore::idempotency).with(INTERNAL | DENY_OOM),
];
