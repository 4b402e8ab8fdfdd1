//! Builds the simulator with *mutants*, which are deliberate bugs in the production code. The build
//! uses a copy of the source tree in which each bug can be enabled by a switch.
//!
//! The copy and its build output are in `target/mutants/`. Only changed files are written to the
//! copy, so Cargo can build incrementally.

mod dependencies;
mod patch;
mod switches;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

pub use patch::{Changed, Mutant};
use switches::with_switches;

/// Folders that are not copied.
const LEFT_OUT: [&str; 4] = ["target", ".git", "docs", "store-data"];

/// The folder in which mutants are built.
#[derive(Debug)]
pub struct Workshop {
    root: PathBuf,
    folder: PathBuf,
    /// Whether this process has built the simulator.
    is_built: bool,
    /// Held during the work, because two commands would change each other's copy.
    _lock: fs::File,
}

impl Workshop {
    /// Waits until no other command builds mutants of this tree.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn open() -> io::Result<Self> {
        let root = root();
        let folder = root.join("target/mutants");
        fs::create_dir_all(folder.join("tree"))?;
        let lock = fs::File::create(folder.join("lock"))?;
        lock.lock()?;
        Ok(Workshop { root, folder, is_built: false, _lock: lock })
    }

    /// Compiles the product with all bugs, but builds no program.
    ///
    /// # Errors
    /// A patch does not apply, or the result does not compile.
    pub fn check(&self) -> Result<(), String> {
        self.cargo("debug", &["check"])
    }

    /// A command that runs the simulator with this bug of the product.
    ///
    /// # Errors
    /// A patch does not apply, or the result does not compile.
    pub fn simulator(&mut self, bug: &str) -> Result<Command, String> {
        if !self.is_built {
            self.cargo("simulate", &["build", "--profile", "simulate"])?;
            self.is_built = true;
        }
        let mut command = Command::new(self.folder.join("target/simulate/simulator"));
        command.env(switches::VARIABLE, bug);
        Ok(command)
    }

    /// Makes the copy equal to the tree with these changes.
    fn copy(&self, changed: &Changed) -> io::Result<()> {
        let copy = self.folder.join("tree");
        let paths = sources(&self.root)?;
        for gone in sources(&copy)?.iter().filter(|path| !paths.contains(path)) {
            fs::remove_file(copy.join(gone))?;
        }
        for path in &paths {
            let text = match path.to_str().and_then(|path| changed.get(path)) {
                Some(text) => text.clone().into_bytes(),
                None => fs::read(self.root.join(path))?,
            };
            let to = copy.join(path);
            if !fs::read(&to).is_ok_and(|there| there == text) {
                fs::create_dir_all(to.parent().unwrap_or(&copy))?;
                fs::write(&to, text)?;
            }
        }
        Ok(())
    }

    /// Runs Cargo on a copy of the tree with all bugs. It builds in the folder `profile` of the
    /// target folder.
    fn cargo(&self, profile: &str, arguments: &[&str]) -> Result<(), String> {
        let changed = with_switches(&self.root, &Mutant::all(&self.root)?)?;
        self.copy(&changed).map_err(|error| format!("no copy: {error}"))?;
        let target = self.folder.join("target");
        dependencies::take_over(&self.root.join("target").join(profile), &target.join(profile))
            .map_err(|error| format!("the built libraries cannot be taken over: {error}"))?;
        eprintln!("{}ing the product with all bugs; that may take minutes", arguments[0]);
        let done = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args(arguments)
            .args(["--quiet", "--locked", "--package", "simulator"])
            .current_dir(self.folder.join("tree"))
            .env("CARGO_TARGET_DIR", target)
            // The next patch is a small change.
            .env("CARGO_PROFILE_SIMULATE_INCREMENTAL", "true")
            .stdin(Stdio::null())
            .output()
            .map_err(|error| format!("cargo: {error}"))?;
        match done.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
        }
    }
}

/// The tree from which this program was built.
pub fn root() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// The extensions of files that a build reads. Those of the dashboard are part of the program.
const READ: [&str; 9] = ["rs", "toml", "lock", "lua", "txt", "html", "css", "js", "svg"];

/// All files below `root` that a build reads, relative to `root`, in order.
fn sources(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let is_left_out =
                path.file_name().is_some_and(|name| LEFT_OUT.iter().any(|n| name == *n));
            if path.is_dir() && !is_left_out {
                folders.push(path);
            } else if path.extension().is_some_and(|end| READ.iter().any(|read| end == *read)) {
                found.extend(path.strip_prefix(root).map(Path::to_owned));
            }
        }
    }
    found.sort();
    Ok(found)
}
