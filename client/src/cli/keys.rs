//! Requests for many keys: `list`, `delete --prefix` and `flush`.

use super::commands::{Executor, shown};
use super::exit::{DONE, SAID_NO, Stop};
use super::request::{FlushArgs, ListArgs, bytes};
use crate::api::keys::SHORT_PAGE_KEYS;
use crate::transfer::lines;

impl Executor<'_, '_> {
    /// Prints the keys in byte order, one per line.
    pub(super) async fn list(&mut self, args: &ListArgs) -> Result<u8, Stop> {
        let (prefix, mut next) = (args.prefix.as_ref().map(bytes).unwrap_or_default(), None);
        let mut count = 0;
        loop {
            let page = self.cluster.list_up_to(SHORT_PAGE_KEYS, &prefix, next.as_deref()).await?;
            count += page.keys.len();
            for key in page.keys {
                self.print(shown(&key), || [lines::name(&key)])?;
            }
            match page.next {
                Some(more) => next = Some(more),
                None if count == 0 => {
                    let why = match prefix.is_empty() {
                        true => "there are no keys".to_owned(),
                        false => format!("no key begins with `{}`", prefix.escape_ascii()),
                    };
                    writeln!(self.console.stderr, "{why}")?;
                    return Ok(SAID_NO);
                }
                None => return Ok(DONE),
            }
        }
    }

    /// Deletes all keys that begin with `prefix`.
    pub(super) async fn delete_prefix(&mut self, prefix: &[u8]) -> Result<u8, Stop> {
        self.cluster.delete_prefix(prefix).await?;
        self.print("Deleted", || [("outcome", "deleted".into())])
    }

    /// Deletes everything. Asks for confirmation at a terminal.
    pub(super) async fn flush(&mut self, args: &FlushArgs) -> Result<u8, Stop> {
        if self.console.interactive && !args.yes {
            let stdout = &mut self.console.stdout;
            if write!(stdout, "Delete all keys? Type yes: ").and_then(|()| stdout.flush()).is_err()
            {
                let why = "cannot ask for confirmation, so nothing is deleted: use --yes";
                return Err(Stop::Usage(why.into()));
            }
            let mut answer = String::new();
            self.console.stdin.read_line(&mut answer)?;
            if !answer.trim().eq_ignore_ascii_case("yes") {
                writeln!(self.console.stderr, "nothing is deleted")?;
                return Ok(SAID_NO);
            }
        }
        self.cluster.flush_all(0).await?;
        self.print("Deleted", || [("outcome", "deleted".into())])
    }
}
