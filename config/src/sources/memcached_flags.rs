//! Support for memcached's flags in the commands that start nodes.
//!
//! Each flag is translated, ignored with a note, or rejected with advice on what to use instead.
//! `-m`, `-I`, `-c`, `-t`, `-s`, `-a`, `-A` and `-Y` are also short options of `store`.

use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};

use super::line::{Kind, Line, Part};
use crate::error::{Error, Result};

/// How a memcached flag is handled.
#[derive(Clone, Copy)]
enum Handling {
    /// Translated to the named option.
    Alias(&'static str),
    /// Translated to `--evict none`.
    NoEviction,
    /// Translated to `--ip`, `--cip` or `--listen`, plus `--cport` if the address has a port.
    Address,
    /// Dropped, because nodes run in the background by default. Rejected if the node runs in the
    /// foreground.
    Background,
    /// Accepted only with the given value, which is the default. Other values are rejected with the
    /// given reason.
    OnlyDefault(&'static str, &'static str),
    /// Ignored with a note that gives this reason.
    Ignored(&'static str),
    /// Rejected with this advice, because the node would not do what the flag promises.
    Refused(&'static str),
}

use Handling::{Address, Alias, Background, Ignored, NoEviction, OnlyDefault, Refused};

const NO_SLABS: Handling = Ignored("there are no slabs");
const USE_PERMISSIONS: Handling = Refused("restrict the permissions of users in --auth-file");

/// memcached's flags: the short name, the long name, whether the flag takes a value, and its
/// handling.
const FLAGS: [(char, &str, bool, Handling); 26] = [
    ('p', "port", true, Alias("cport")),
    ('c', "conn-limit", true, Alias("max-connections")),
    ('l', "listen", true, Address),
    ('d', "daemon", false, Background),
    ('M', "disable-evictions", false, NoEviction),
    ('U', "udp-port", true, OnlyDefault("0", "clients use TCP or --unix-socket, not UDP")),
    ('B', "protocol", true, OnlyDefault("auto", "every port speaks both protocols")),
    ('f', "slab-growth-factor", true, NO_SLABS),
    ('n', "slab-min-size", true, NO_SLABS),
    ('L', "enable-largepages", false, NO_SLABS),
    ('R', "max-reqs-per-event", true, Ignored("connections take turns anyway")),
    ('b', "listen-backlog", true, Ignored("the backlog is 4096, or the system's limit")),
    ('C', "disable-cas", false, Ignored("every item has a CAS token")),
    ('W', "disable-watch", false, Ignored("there is no command `watch`")),
    ('D', "", true, Ignored("there are no statistics by prefix")),
    ('r', "enable-coredumps", false, Ignored("`ulimit -c` controls core files")),
    (
        'v',
        "verbose",
        false,
        Refused("set STORE_LOG=debug; the log is server.log in a node's directory"),
    ),
    ('u', "user", true, Refused("start the command as that user, with sudo -u or systemd's User=")),
    (
        'P',
        "pidfile",
        true,
        Refused("the file `lock` in a node's directory contains the node's process id"),
    ),
    ('k', "lock-memory", false, Refused("turn swap off, e.g. with systemd's MemorySwapMax=0")),
    ('S', "enable-sasl", false, Refused("--auth-file has the users, also for SASL")),
    ('Z', "enable-ssl", false, Refused("--tls-cert and --tls-key turn TLS on")),
    (
        'e',
        "memory-file",
        true,
        Refused("all items survive a restart anyway, in the directory --dir"),
    ),
    ('F', "disable-flush-all", false, USE_PERMISSIONS),
    ('X', "disable-dumping", false, USE_PERMISSIONS),
    (
        'o',
        "extended",
        true,
        Refused(
            "idle_timeout is --idle-timeout, ssl_chain_cert is --tls-cert, ssl_key is --tls-key, \
             ssl_ca_cert is --tls-client-ca, and the others have no counterpart",
        ),
    ),
];

fn find(flag: &str) -> Option<(bool, Handling)> {
    let is_it = |letter: char, long: &str| {
        flag == format!("-{letter}") || (!long.is_empty() && flag == format!("--{long}"))
    };
    let found = FLAGS.iter().find(|(letter, long, ..)| is_it(*letter, long));
    found.map(|(_, _, takes_value, handling)| (*takes_value, *handling))
}

/// Returns whether `flag`, such as `-p` or `--port`, is in the table of memcached's flags.
pub(super) fn is_known(flag: &str) -> bool {
    find(flag).is_some()
}

pub(super) fn takes_value(flag: &str) -> bool {
    find(flag).is_some_and(|(takes_value, _)| takes_value)
}

/// Rejects a command line such as `store -p 11211`, which has memcached's flags but no command.
pub(super) fn refuse_without_command(words: &[OsString]) -> Result {
    let first = words.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let flag = first.get(..2).unwrap_or_default();
    match is_known(flag) || ["-m", "-I", "-s", "-Y"].contains(&flag) {
        true => Err(Error(format!(
            "a command must come before {flag}: `store up` starts a cluster, and takes memcached's flags"
        ))),
        false => Ok(()),
    }
}

/// Replaces memcached's flags with options of `store`. Returns a note for each flag that has no
/// effect.
pub(super) fn translate(line: &mut Line<'_>) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let is_in_foreground = line.has_option("foreground") || line.command().get_name() == "run";
    for part in std::mem::take(&mut line.parts) {
        let found = match &part.kind {
            Kind::Unknown(flag) => find(flag).map(|found| (flag.clone(), found)),
            Kind::Known(_) | Kind::Operand => None,
        };
        let Some((flag, (takes_value, handling))) = found else {
            line.parts.push(part);
            continue;
        };
        let refuse = |why: &str| Error(format!("memcached's {flag} does not work here: {why}"));
        if takes_value && part.value.is_none() {
            return Err(Error(format!("{flag} needs a value")));
        }
        let value = part.value.unwrap_or_default().to_string_lossy().into_owned();
        let options = match handling {
            Alias(name) => vec![(name, value)],
            // A load balancer stores no items, so it has no `--evict`.
            NoEviction if line.option("evict").is_none() => vec![],
            NoEviction => vec![("evict", "none".to_owned())],
            Address => translate_address(&value, line.option("ip").is_some()).map_err(refuse)?,
            Background if is_in_foreground => {
                return Err(refuse("this node runs in the foreground"));
            }
            Background => vec![],
            OnlyDefault(default, _) if value == default => vec![],
            Ignored(why) => {
                notes.push(format!("{flag} has no effect: {why}"));
                vec![]
            }
            OnlyDefault(_, why) | Refused(why) => return Err(refuse(why)),
        };
        for (name, value) in options {
            if line.option(name).is_none() {
                return Err(refuse("this command does not choose addresses"));
            }
            // Check the port here, because clap's error would name `--cport` instead of `flag`.
            if name == "cport" {
                crate::values::port(&value).map_err(|why| Error(format!("{flag}: {why}")))?;
            }
            line.parts.push(Part::new(name, Some(OsStr::new(&value))));
        }
    }
    Ok(notes)
}

/// Translates the value of memcached's `-l` into options. A specific address is also used as the
/// address where others reach the node.
fn translate_address(
    text: &str,
    has_ip: bool,
) -> std::result::Result<Vec<(&'static str, String)>, &'static str> {
    if text.contains(',') {
        return Err(
            "a node listens on one address, or on all addresses with --listen 0.0.0.0 or ::",
        );
    }
    let (host, port) = match (text.parse::<SocketAddr>(), text.split_once(':')) {
        (Ok(address), _) => (address.ip().to_string(), Some(address.port().to_string())),
        (_, Some((host, port))) if !port.contains(':') => (host.into(), Some(port.to_owned())),
        _ => (text.to_owned(), None),
    };
    let name = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => "listen",
        _ if has_ip => "ip",
        _ => "cip",
    };
    Ok([(name, host)].into_iter().chain(port.map(|port| ("cport", port))).collect())
}
