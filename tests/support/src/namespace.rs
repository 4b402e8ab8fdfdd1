//! Creates a private mount or network namespace for some of a test's processes.
//!
//! A helper process keeps the namespace alive. That process exits however the test ends, which
//! destroys the namespace. Root is required only if the system does not allow unprivileged user
//! namespaces.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::process::{Finished, command, finish_in_time};
use super::skipped;

/// A way into a namespace: options of `unshare` and of `nsenter`, before the one for its kind.
const WAYS: &[(&[&str], &[&str])] = &[(&["-r"], &["-U", "--preserve-credentials"]), (&[], &[])];

#[derive(Debug)]
pub struct Namespace {
    holder: Child,
    prefix: Vec<String>,
}

impl Namespace {
    /// A namespace of a kind, `-m` or `-n`, in which `script` has run, with `arg` as `$0`; or why
    /// there can be none.
    pub fn hold(kind: &str, script: &str, arg: &Path) -> Result<Namespace, String> {
        let mut why = String::new();
        for (unshare, nsenter) in WAYS {
            match start(&[unshare, &[kind][..]].concat(), script, arg) {
                Ok(holder) => {
                    let pid = holder.id().to_string();
                    let words = [&["nsenter", "-t", &pid][..], nsenter, &[kind]].concat();
                    let prefix = words.into_iter().map(str::to_owned).collect();
                    return Ok(Namespace { holder, prefix });
                }
                Err(error) => why = error,
            }
        }
        Err(why)
    }

    /// A network without any other process, in which all ports are free, even the default ones. If
    /// it cannot be created, prints why.
    pub fn private_loopback() -> Option<Namespace> {
        let held = Namespace::hold("-n", "ip link set lo up", Path::new("sh"));
        held.inspect_err(|why| {
            let remedy = "Install iproute2, and run this as root or let users make namespaces";
            skipped("what needs a network of its own", why, remedy);
        })
        .ok()
    }

    /// The words before a command that run it in this network.
    pub fn prefix(&self) -> &[String] {
        &self.prefix
    }

    /// Runs a line of a shell in `dir`. It may use the default ports.
    pub fn types(&self, dir: &Path, line: &str) -> Finished {
        let mut words: Vec<_> = self.prefix.iter().map(String::as_str).collect();
        words.extend(["sh", "-c", line]);
        finish_in_time(command(words[0], dir, &words[1..]).env_remove("STORE_LB"))
    }

    /// The process that holds it.
    pub fn pid(&self) -> u32 {
        self.holder.id()
    }
}

fn start(unshare: &[&str], script: &str, arg: &Path) -> Result<Child, String> {
    // `cat` ends when the test does.
    let script = format!("{script} && echo ready && exec cat");
    let mut holder = Command::new("unshare")
        .args(unshare)
        .args(["sh", "-c", &script])
        .arg(arg)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| format!("unshare: {error}"))?;
    let mut line = String::new();
    let stdout = holder.stdout.take().ok_or("no output")?;
    let _ = BufReader::new(stdout).read_line(&mut line);
    if line == "ready\n" {
        return Ok(holder);
    }
    let _ = holder.kill();
    let _ = holder.wait();
    Err(format!("`unshare {}` or what it is to run failed", unshare.join(" ")))
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
