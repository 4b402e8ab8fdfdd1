//! Parses and applies mutants, which are deliberate bugs in the production code. Each mutant is an
//! ordinary unified diff that `git apply` also accepts.
//!
//! Line numbers are ignored. Instead, the old lines of each hunk must occur exactly once in the
//! file, so a patch survives changes to the surrounding code and is never applied in the wrong
//! place. `tests/tidy.rs` includes this file to check that all patches apply.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The content of changed files, by their paths in the tree.
pub type Changed = BTreeMap<String, String>;

/// A bug as a patch.
#[derive(Clone, Debug)]
pub struct Mutant {
    /// The name of its file, and on the command line.
    pub name: String,
    /// The description above the patch.
    pub what: String,
    hunks: Vec<Hunk>,
}

#[derive(Clone, Debug)]
struct Hunk {
    path: String,
    old: String,
    new: String,
}

impl Mutant {
    /// The mutants of the tree at `root`, by name.
    ///
    /// # Errors
    /// A file cannot be read, or is not a patch.
    pub fn all(root: &Path) -> Result<Vec<Self>, String> {
        let folder = root.join("tests/simulator/mutants");
        let unread = |error| format!("{}: {error}", folder.display());
        let mut mutants = Vec::new();
        for entry in fs::read_dir(&folder).map_err(unread)? {
            let path = entry.map_err(unread)?.path();
            if path.extension().is_none_or(|extension| extension != "patch") {
                continue;
            }
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let text = fs::read_to_string(&path).map_err(unread)?;
            mutants.push(Mutant::parse(&name, &text).map_err(|why| format!("{name}: {why}"))?);
        }
        mutants.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(mutants)
    }

    /// Parses a patch with a description above it, which ends with an empty line.
    ///
    /// # Errors
    /// The reason why it is invalid.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut lines = text.lines();
        let about: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
        let mut path = None;
        let mut hunks = Vec::new();
        while let Some(line) = lines.next() {
            if let Some(named) = line.strip_prefix("+++ b/") {
                path = Some(named);
            } else if let Some(head) = line.strip_prefix("@@ ") {
                let path = path.ok_or("a hunk names no file")?;
                hunks.push(Hunk::read(path, head, &mut lines)?);
            } else if !line.starts_with("--- a/") {
                return Err(format!("no line of a patch: {line}"));
            }
        }
        if about.is_empty() || hunks.is_empty() {
            return Err("a sentence about the bug, an empty line and a patch are expected".into());
        }
        Ok(Mutant { name: name.to_owned(), what: about.join(" "), hunks })
    }

    /// Applies this bug to the tree at `root`. Returns the changed files.
    ///
    /// # Errors
    /// The hunk that does not apply, and why.
    pub fn apply(&self, root: &Path) -> Result<Changed, String> {
        let mut after = Changed::new();
        for Hunk { path, old, new } in &self.hunks {
            let text = match after.get(path) {
                Some(text) => text.clone(),
                None => fs::read_to_string(root.join(path))
                    .map_err(|error| format!("{}: {path}: {error}", self.name))?,
            };
            let text = replace(&text, old, new).map_err(|times| {
                let name = &self.name;
                format!("{name}: these lines occur {times} times, not once, in {path}:\n{old}")
            })?;
            after.insert(path.clone(), text);
        }
        Ok(after)
    }
}

impl Hunk {
    /// Parses a hunk. `head` is `-5,3 +5,4 @@ ...`: the numbers of lines before and after.
    fn read<'a>(
        path: &str,
        head: &str,
        lines: &mut impl Iterator<Item = &'a str>,
    ) -> Result<Self, String> {
        let count = |range: Option<&str>| match range?.split_once(',') {
            Some((_, count)) => count.parse::<usize>().ok(),
            None => Some(1),
        };
        let mut ranges = head.split(' ');
        let counts = count(ranges.next()).zip(count(ranges.next()));
        let (mut before, mut after) = counts.ok_or_else(|| format!("no head of a hunk: {head}"))?;
        let mut old = String::new();
        let mut new = String::new();
        while before + after > 0 {
            let line = lines.next().ok_or("it ends in the middle of a hunk")?;
            // Editors may remove the blank that stands for an empty line.
            let (mark, code) = line.split_at_checked(1).unwrap_or((" ", ""));
            for (is_in, text, left) in
                [(mark != "+", &mut old, &mut before), (mark != "-", &mut new, &mut after)]
            {
                if is_in {
                    *text += code;
                    *text += "\n";
                    *left = left.checked_sub(1).ok_or_else(|| format!("too many lines: {head}"))?;
                }
            }
            if !matches!(mark, " " | "+" | "-") {
                return Err(format!("no line of a hunk: {line}"));
            }
        }
        Ok(Hunk { path: path.to_owned(), old, new })
    }
}

/// Replaces whole lines that occur exactly once. Otherwise returns how often they occur.
fn replace(text: &str, old: &str, new: &str) -> Result<String, usize> {
    let text = format!("\n{text}");
    let old = format!("\n{old}");
    let mut found = Vec::new();
    let mut from = 0;
    while let Some(at) = text[from..].find(&old) {
        found.push(from + at);
        // Two occurrences may share a line break.
        from += at + 1;
    }
    match found[..] {
        [at] => Ok([&text[1..=at], new, &text[at + old.len()..]].concat()),
        _ => Err(found.len()),
    }
}
