//! Checks for the external programs that a test needs, and reports tests that have to be skipped.

use std::fmt::Display;
use std::io::Write;
use std::process::Command;

use Versions::{Only, Since};

/// The versions of a program that the tests are known to work with.
#[derive(Clone, Copy)]
enum Versions {
    /// This one, with any further numbers. Tests depend on its exact requests or replies.
    Only(&'static str),
    Since(&'static str),
}

/// Other projects' programs, with the arguments that print their version. Basic tools such as
/// `tar` are not listed: any version will do.
const PROGRAMS: &[(&str, &str, Versions)] = &[
    ("bash", "--version", Since("5")),
    ("curl", "--version", Since("7.88")),
    ("dpkg-shlibdeps", "--version", Since("1.21")),
    ("etcd", "--version", Since("3.4")),
    ("kube-apiserver", "--version", Since("1.34")),
    ("kubectl", "version --client", Since("1.34")),
    ("memcached", "-V", Only("1.6.18")),
    ("memcstat", "--version", Since("1.1")),
    ("nginx", "-v", Since("1.22")),
    ("openssl", "version", Since("3")),
    ("prometheus", "--version", Since("2.42")),
    ("prometheus-redis-exporter", "--version", Only("1.45")),
    ("promtool", "--version", Since("2.42")),
    ("python3", "--version", Since("3.11")),
    ("redis-cli", "--version", Since("7")),
    ("redis-server", "--version", Only("7.4")),
    (crate::stock::OLDER_REDIS[0], "--version", Only("6.2")),
    (crate::stock::OLDER_REDIS[1], "--version", Only("7.0")),
    ("systemd-analyze", "--version", Since("252")),
    ("./target/clients/python/bin/python", "--version", Since("3.13")),
    ("./target/redis-8/bin/redis-server", "--version", Only("8.8")),
    ("./target/valkey/bin/valkey-server", "--version", Only("9.1")),
    ("weed", "version", Since("4.18")),
];

/// Says that a part of a test is left out, because of `why`, and the remedy. It is seen even if the
/// test passes: a macro's text is not. With `CI=true`, the test fails instead.
pub fn skipped(what: &str, why: impl Display, remedy: &str) {
    let said = format!("\n!! SKIPPED: {what} ({why}).\n!! {remedy}.\n");
    let is_strict = std::env::var("CI").is_ok_and(|ci| ci == "true");
    assert!(!is_strict, "with CI=true, nothing may be left out:{said}");
    let _ = writeln!(std::io::stderr(), "{said}");
}

/// Whether all these programs are installed, in suitable versions. If not, `what` is [`skipped`].
pub fn has(programs: &[&str], what: &str) -> bool {
    let lacks: Vec<_> = programs.iter().filter_map(|name| check(name).err()).collect();
    if !lacks.is_empty() {
        let remedy = "Put that first in the PATH. On Debian 12 with micromamba, `.ci/install` (as \
                      root) and then `source .ci/path.sh` do so";
        skipped(what, lacks.join("; "), remedy);
    }
    lacks.is_empty()
}

fn check(name: &str) -> Result<(), String> {
    let Some(&(_, arguments, versions)) = PROGRAMS.iter().find(|known| known.0 == name) else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_installed = std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
        return if is_installed { Ok(()) } else { Err(format!("needs {name}")) };
    };
    let needs = match versions {
        Only(version) => format!("needs {name} {version}"),
        Since(version) => format!("needs {name} {version} or later"),
    };
    let output = Command::new(name).args(arguments.split(' ')).output();
    let output = output.map_err(|error| format!("{needs}: {error}"))?;
    let printed = [output.stdout, output.stderr].concat();
    match version_in(&String::from_utf8_lossy(&printed)) {
        Some(found) if versions.include(found) => Ok(()),
        found => Err(format!("{needs}, found {}", found.unwrap_or("an unknown version"))),
    }
}

impl Versions {
    fn include(self, version: &str) -> bool {
        match self {
            Only(wanted) => numbers(version).starts_with(&numbers(wanted)),
            Since(oldest) => numbers(version) >= numbers(oldest),
        }
    }
}

/// The first number with a dot in it, or else the first number.
fn version_in(text: &str) -> Option<&str> {
    let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let mut words = words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty());
    words.clone().find(|word| word.contains('.')).or_else(|| words.next())
}

fn numbers(version: &str) -> Vec<u64> {
    version.split('.').map_while(|number| number.parse().ok()).collect()
}

#[test]
fn version_check_parses_output_and_compares_numerically() {
    for (printed, versions, is_suitable) in [
        ("Redis server v=7.4.7 sha=0160748d:0 malloc=jemalloc-5.3.0", Only("7.4"), true),
        ("Redis server v=7.0.15 sha=00000000:0", Only("7.4"), false),
        ("Redis server v=7.40.1", Only("7.4"), false),
        ("version 30GB 4.9  linux amd64", Since("4.18"), false),
        ("nginx version: nginx/1.100.1", Since("1.22"), true),
        ("systemd 257 (257-1)", Since("252"), true),
    ] {
        assert_eq!(versions.include(version_in(printed).unwrap()), is_suitable, "{printed}");
    }
}
