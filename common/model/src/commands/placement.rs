//! Finds the [places](Place) of a command.

use super::arguments::{database, is_keyword};
use super::draft::{ClientKind, Place, SlotPolicy};
use super::families::scan::parse_cursor;
use super::families::users::CHANGE_SETTINGS;
use super::spec::{Access, Spec};
use crate::item::Db;

impl Spec {
    /// Returns whether a load balancer splits the command if its keys are on several shards.
    pub fn is_splittable(&self) -> bool {
        matches!(self.name, "mget" | "mset" | "del" | "unlink" | "exists" | "touch")
    }

    /// Calls `visit` with each place of a call in the database `db`, until that fails.
    ///
    /// # Errors
    /// Returns the first error of `visit`.
    #[inline]
    pub fn try_places<'a, W, E>(
        &self,
        db: Db,
        args: W,
        mut visit: impl FnMut(Place<'a>) -> Result<(), E>,
    ) -> Result<(), E>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        let place = if self.publishes() { Place::Channel } else { Place::Key };
        self.keys_of(args.clone()).try_for_each(|key| visit(place(db, key)))?;
        if !self.keys.is_empty() && !self.reaches_any_key() {
            return Ok(());
        }
        let mut args = args.skip(1);
        let other = |arg: &[u8]| database(arg).ok().map(Db::from);
        match self.name {
            "dbsize" | "keys" | "randomkey" | "flushdb" => visit(Place::Contents(db)),
            "flushall" => visit(Place::Everything),
            "function|load" | "function|delete" | "function|flush" | "function|restore"
            | "script|flush" | "config|set" | CHANGE_SETTINGS => visit(Place::AllShards),
            "scan" => {
                let cursor = args.next().and_then(|arg| parse_cursor(arg).ok());
                visit(Place::Cursor(db, cursor.unwrap_or(0)))
            }
            "swapdb" => args.filter_map(other).map(Place::Database).try_for_each(visit),
            "move" | "copy" => {
                let mut is_target = self.name == "move";
                let follows_keyword =
                    |arg: &&[u8]| std::mem::replace(&mut is_target, is_keyword(arg, "db"));
                let keys = if self.name == "move" { 1 } else { 2 };
                let targets = args.skip(keys).filter(follows_keyword).filter_map(other);
                targets.filter(|target| *target != db).map(Place::Database).try_for_each(visit)
            }
            "publish" | "wait" | "waitaof" | "replicas.count" => visit(Place::Near(db)),
            _ if self.access == Access::Script && !self.keys.is_empty() => visit(Place::Near(db)),
            _ => Ok(()),
        }
    }
}

impl SlotPolicy {
    /// Returns the policy for a command of `client`, or for a condition if there is no `spec`.
    /// `is_lone` is whether the command is its transaction's only one.
    #[inline]
    pub(crate) fn of(spec: Option<&Spec>, client: ClientKind, is_lone: bool) -> SlotPolicy {
        let is_split = is_lone && client == ClientKind::Plain;
        match spec {
            _ if client == ClientKind::Tool => SlotPolicy::AnyOwned,
            Some(spec) if is_split && spec.is_splittable() => SlotPolicy::AnyOwned,
            Some(spec) => spec.slot_policy(),
            None => SlotPolicy::Declared,
        }
    }
}
