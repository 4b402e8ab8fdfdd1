//! Identifies the running test suite and locates the binaries under test.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// This program: `target/PROFILE/build/PACKAGE/HASH/out/SUITE-HASH`.
static TEST_PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| env::current_exe().unwrap());

/// Whether this is the suite `smoke` or `processes`, which must pass with any build on any machine.
pub(crate) fn allows_slow_machines() -> bool {
    let name = TEST_PROGRAM.file_name().unwrap().to_string_lossy();
    name.starts_with("smoke-") || name.starts_with("processes-")
}

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// `target/tmp`, for files that later runs can use again.
pub fn scratch() -> &'static Path {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| profile_folder().with_file_name("tmp"));
    &FOLDER
}

/// The path of the `store` under test.
pub fn store_program() -> &'static str {
    static PATH: LazyLock<Result<String, String>> = LazyLock::new(|| find("store"));
    PATH.as_ref().unwrap_or_else(|why| panic!("{why}"))
}

/// The path of the `client` under test.
pub fn client_program() -> &'static str {
    static PATH: LazyLock<Result<String, String>> = LazyLock::new(|| find("client"));
    PATH.as_ref().unwrap_or_else(|why| panic!("{why}"))
}

/// Where Cargo has put the programs that it built for this test.
fn profile_folder() -> &'static Path {
    TEST_PROGRAM.ancestors().nth(5).unwrap()
}

fn find(program: &str) -> Result<String, String> {
    let folder = match env::var_os("STORE_PROGRAMS") {
        Some(folder) => root().join(folder),
        None if profile_folder().ends_with("debug") && !allows_slow_machines() => {
            return Err("these tests need a release build. Run `cargo build-shipped`, and then \
                        the tests with STORE_PROGRAMS=target/release"
                .to_owned());
        }
        None => profile_folder().to_owned(),
    };
    let path = folder.join(program);
    match path.canonicalize() {
        Ok(found) => Ok(found.display().to_string()),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

/// The files that git tracks and that match a pattern, relative to [`root`]. So a test does not
/// see a developer's own files.
pub fn tracked_files(pattern: &str) -> Vec<PathBuf> {
    let listed = crate::process::run("git", root(), &["ls-files", "-z", pattern]).expect(0).out;
    assert!(!listed.is_empty(), "git tracks no {pattern}");
    listed.split_terminator('\0').map(PathBuf::from).collect()
}
