//! Provides the sources of all releases and the programs of the last one, from the Git history.
//!
//! ```text
//! let Some(old) = releases::last_programs() else { return };  // before a cluster takes its place
//! run(&old.store, dir, &["up"]);
//! ```
//!
//! Sources and binaries are cached in `target/tmp/releases/`, so only the first call is slow.
//! Builds reuse the dependencies that were compiled for the tests. If `STORE_RELEASES=DIR` is set,
//! nothing is built, and `DIR/COMMIT/store` and `DIR/COMMIT/client` are used instead.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::process::finish;
use super::skipped;

/// A release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    /// Its commit, which is also its name.
    pub commit: &'static str,
    /// What its programs print for `--version`.
    pub version: &'static str,
    /// The version of its formats.
    pub format: u32,
}

/// All releases, oldest first.
pub const ALL: &[Release] = &[
    Release { commit: "b67f1a9", version: "0.1.0", format: 0 },
    Release { commit: "a4e95f79", version: "0.1.0", format: 1 },
    Release { commit: "1da5ec53", version: "0.1.0", format: 3 },
    Release { commit: "235719dd", version: "0.4.0", format: 4 },
    Release { commit: "72932c11", version: "0.5.0", format: 5 },
    Release { commit: "c563f25f", version: "0.6.0", format: 6 },
    Release { commit: "ff031cad", version: "1.0.0", format: 7 },
    Release { commit: "34dac1f4", version: "1.1.0", format: 8 },
];

/// The last release, which is the only one that this program must work with in one cluster.
pub const LAST: Release = *ALL.last().unwrap();

/// Returns the releases whose format is `format` or a later one, oldest first.
pub fn since_format(format: u32) -> impl Iterator<Item = &'static Release> {
    ALL.iter().filter(move |release| release.format >= format)
}

/// Returns the programs of [`LAST`], of a debug build. The first call takes a minute or more, so a
/// test calls this before it takes a place for a cluster. `None`: as in [`Release::source`].
pub fn last_programs() -> Option<Programs> {
    if let Some(prebuilt) = std::env::var_os("STORE_RELEASES") {
        return Some(Programs::in_folder(&Path::new(&prebuilt).join(LAST.commit)));
    }
    let source = LAST.source()?;
    let (dir, _turn) = LAST.turn();
    let built = dir.join("built");
    if !built.exists() {
        finish(&mut Release::build(&dir, &source)).expect(0);
        File::create(built).unwrap();
    }
    Some(Programs::in_folder(&dir.join("debug")))
}

/// The paths of a release's programs.
#[derive(Clone, Debug)]
pub struct Programs {
    pub store: String,
    pub client: String,
}

impl Programs {
    fn in_folder(dir: &Path) -> Programs {
        let program = |name| {
            let path = dir.join(name);
            assert!(path.is_file(), "{} is not there", path.display());
            path.display().to_string()
        };
        Programs { store: program("store"), client: program("client") }
    }

    /// The words that run this `store` in place of the one under test, as the `prefix` of a node.
    pub fn prefix(&self) -> Vec<String> {
        ["sh", "-c", r#"shift; exec "$0" "$@""#, &self.store].map(str::to_owned).into()
    }
}

impl Release {
    /// The folder with its sources. `None`: git or the history is missing, which has been said.
    pub fn source(self) -> Option<PathBuf> {
        let (dir, _turn) = self.turn();
        let source = dir.join("source");
        if source.exists() {
            return Some(source);
        }
        let archive = dir.join("source.tar");
        let side = dir.join("source.tmp");
        let mut git = Command::new("git");
        git.current_dir(crate::root()).args(["archive", self.commit, "--output"]);
        let why = match git.arg(&archive).output() {
            Ok(output) if output.status.success() => None,
            Ok(output) => Some(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            Err(error) => Some(format!("git: {error}")),
        };
        if let Some(why) = why {
            let remedy = "Install git, and run the tests in a clone with the whole history";
            skipped(&format!("tests with the release {}", self.commit), why, remedy);
            return None;
        }
        fs::create_dir_all(&side).unwrap();
        finish(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&side)).expect(0);
        fs::remove_file(archive).unwrap();
        fs::rename(side, &source).unwrap();
        Some(source)
    }

    /// The command that builds the programs into `dir`.
    fn build(dir: &Path, source: &Path) -> Command {
        // Cargo files the crates of a workspace under the path of their wrapper. Without one, those
        // of the release would replace those under test, which have the same names.
        let wrapper = dir.join("rustc");
        fs::write(&wrapper, "#!/bin/sh\nexec \"$@\"\n").unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        let mut cargo = Command::new(env!("CARGO"));
        cargo.current_dir(source).args(["build", "--locked", "--bin", "store", "--bin", "client"]);
        cargo.arg("--config").arg(crate::root().join(".cargo/config.toml"));
        // The dependencies get the same features as for the tests only if a test or an example
        // is built, too. An empty example of a crate without dependencies costs least.
        let examples = source.join("server/raft/examples");
        fs::create_dir_all(&examples).unwrap();
        fs::write(examples.join("empty.rs"), "//! Does nothing.\nfn main() {}\n").unwrap();
        cargo.args(["--workspace", "--example", "empty"]);
        // Cargo has set these for the test. The build script of `ring` watches them, so the next
        // build of the tests would compile it again, and all that depends on it.
        for (name, _) in std::env::vars_os() {
            let begins_with = |prefix| name.to_string_lossy().starts_with(prefix);
            if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].into_iter().any(begins_with) {
                cargo.env_remove(name);
            }
        }
        let shared = crate::scratch().parent().unwrap();
        cargo.env("CARGO_BUILD_BUILD_DIR", shared).env("CARGO_TARGET_DIR", dir);
        cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("CARGO_INCREMENTAL", "0");
        cargo
    }

    /// The release's folder, and a lock on it. Tests of several programs may want it at once.
    fn turn(self) -> (PathBuf, File) {
        let dir = crate::scratch().join("releases").join(self.commit);
        fs::create_dir_all(&dir).unwrap();
        let lock = File::create(dir.join("lock")).unwrap();
        lock.lock().unwrap();
        (dir, lock)
    }
}
