//! Compiles the `LD_PRELOAD` libraries in `tests/preload/NAME.c` on demand. They record or fail the
//! file system calls of `store`.
//!
//! `store` makes all such calls through libc, so a preloaded library sees every one. A C compiler
//! is available on any machine that can build `store`.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Compiles `tests/preload/NAME.c`; gives the library for `LD_PRELOAD`.
pub fn library(name: &str) -> PathBuf {
    // Tests of one process share the name that it is built under.
    static BUILT: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
    let mut libraries = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    let source = crate::root().join(format!("tests/preload/{name}.c"));
    let folder = crate::scratch();
    let built = folder.join(format!("{name}-{}.so", std::process::id()));
    let library = folder.join(format!("{name}.so"));
    if libraries.contains(&library) {
        return library;
    }
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
    let output = Command::new(&compiler)
        .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
        .args([&built, &source])
        .args(["-ldl", "-lpthread"])
        .output()
        .unwrap_or_else(|error| panic!("cannot run the C compiler {compiler}: {error}"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // Renamed into place: tests of several processes may build it at a time.
    std::fs::rename(&built, &library).unwrap();
    libraries.push(library.clone());
    library
}
