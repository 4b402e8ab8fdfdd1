//! Where a transaction runs in a deployment of [shards](crate::shards), and the check that a shard
//! makes before it runs one.

use bytes::BytesMut;

use super::body::{Args, Builder, ReplyShape, Tracked, put_single};
use super::{Reply, ReplyEncoding, Transaction, TransactionError};
use crate::commands::draft::{Aborted, ClientKind, Draft, SlotPolicy};
use crate::commands::{Place, SPAN_SLOTS, Spec, database};
use crate::item::Db;
use crate::settings::ClusterSettings;
use crate::shards::Stage;

impl Transaction {
    /// Returns the transaction's command if it has the shape `Single`. The store's own programs
    /// send single commands in the other shapes too, so a transaction with a packed reply also
    /// counts if it has only one command and no conditions.
    #[inline]
    pub fn lone_command(&self) -> Option<Args<'_>> {
        let parts = self.parts();
        let mut commands = parts.commands();
        let first = commands.next()?;
        let is_lone = parts.shape == ReplyShape::Single
            || (self.form == ReplyEncoding::Packed
                && parts.conditions().next().is_none()
                && { parts.otherwise }.next().is_none()
                && commands.next().is_none());
        is_lone.then_some(first)
    }

    /// Returns the transaction's reply, given that of its [lone command](Self::lone_command).
    pub fn reply_for_lone_command(&self, reply: Reply) -> Reply {
        match self.parts().shape {
            ReplyShape::Single => reply,
            ReplyShape::Exec => Reply::Array(vec![reply]),
            ReplyShape::Branch if reply.is_error() => reply,
            ReplyShape::Branch => Reply::Array(vec![Reply::Integer(1), Reply::Array(vec![reply])]),
        }
    }

    /// Returns the place that decides which shard runs the transaction. `has_shard_channels` is
    /// whether shard channels belong to slots.
    #[inline]
    pub fn home(&self, has_shard_channels: bool) -> Option<Place<'_>> {
        let mut near = None;
        let found = self.try_places(|_, place| {
            match place {
                Place::Channel(..) if has_shard_channels => return Err(place),
                Place::Channel(db, _) | Place::Near(db) => near.get_or_insert(Place::Near(db)),
                _ => return Err(place),
            };
            Ok(())
        });
        found.err().or(near)
    }

    /// Returns how the sender sees the shards of a deployment that [forwards].
    ///
    /// [forwards]: crate::shards::Layout::forwards
    #[inline]
    pub fn client_kind(&self, serves_cluster_clients: bool) -> ClientKind {
        let parts = self.parts();
        if self.form == ReplyEncoding::Packed {
            let spans = |mut args: Args<'_>| args.next() == Some(SPAN_SLOTS.as_bytes());
            let is_tool = parts.shape == ReplyShape::Branch && parts.commands().any(spans);
            return if is_tool { ClientKind::Tool } else { ClientKind::Plain };
        }
        let selected = parts.db.into();
        let is_plain_command = parts.shape == ReplyShape::Single && !self.needs.any_key;
        let uses_database_0 = || {
            (selected == 0 && is_plain_command)
                || self.home(true).map_or(selected, |it| it.db(selected)) == 0
        };
        match serves_cluster_clients && uses_database_0() {
            true => ClientKind::Cluster,
            false => ClientKind::Plain,
        }
    }

    /// Calls `visit` with each place of the conditions, and of the commands of both branches, until
    /// that fails. The places of a command come with its spec.
    ///
    /// # Errors
    /// Returns the first error of `visit`.
    #[inline]
    pub fn try_places<'a, E>(
        &'a self,
        mut visit: impl FnMut(Option<&'static Spec>, Place<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        let parts = self.parts();
        parts.conditions().try_for_each(|it| visit(None, Place::Key(it.db.into(), it.key)))?;
        for branch in [parts.then, parts.otherwise] {
            let mut db = Db::from(parts.db);
            for mut args in branch {
                let Some(spec) = Spec::of(args).filter(|it| it.accepts_arg_count(args.len()))
                else {
                    continue;
                };
                spec.try_places(db, args, |place| visit(Some(spec), place))?;
                if spec.name == "select" {
                    db = args.nth(1).and_then(|arg| database(arg).ok()).map_or(db, Db::from);
                }
            }
        }
        Ok(())
    }

    /// Returns a single command of the same client in the same database, with a packed reply.
    ///
    /// # Errors
    /// Fails if the command is too large.
    pub fn with_command(&self, args: &[&[u8]]) -> Result<Transaction, TransactionError> {
        let mut body = BytesMut::new();
        put_single(self.parts().db, args.iter().copied(), &mut body);
        let mut new = Transaction::new(body.freeze(), ReplyEncoding::Packed, self.max_value_bytes)?;
        (new.scope, new.peeks) = (self.scope.clone(), self.peeks);
        if self.tracked() != Tracked::Nothing {
            new.track(self.tracked());
        }
        Ok(new)
    }

    /// Returns a copy in which the commands of the `then` branch are replaced with whatever
    /// `replace` returns for them. A replacement must have the same requirements as the original.
    /// Returns `None` if no command is replaced, or if the result is too large.
    pub fn with_replaced(
        &self,
        mut replace: impl FnMut(Args<'_>) -> Option<Vec<Vec<u8>>>,
    ) -> Option<Transaction> {
        let parts = self.parts();
        let replacements = Vec::from_iter(parts.then.map(&mut replace));
        replacements.iter().any(Option::is_some).then_some(())?;
        let mut builder = Builder::default();
        parts.conditions().for_each(|condition| builder.when(condition));
        parts.otherwise.for_each(|args| builder.otherwise(&Vec::from_iter(args)));
        for (args, replacement) in parts.then.zip(replacements) {
            match replacement {
                Some(args) => builder.then(&args),
                None => builder.then(&Vec::from_iter(args)),
            }
        }
        let body = builder.body(parts.shape, parts.db);
        let mut new = Transaction::new(body, self.form, self.max_value_bytes).ok()?;
        if self.tracked() != Tracked::Nothing {
            new.track(self.tracked());
        }
        let needs = super::Requirements { long_work: new.needs.long_work, ..self.needs };
        Some(Transaction { body: new.body, needs, ..self.clone() })
    }

    /// Checks that this shard may run all commands and conditions, in both branches.
    #[inline(never)]
    pub(super) fn check_routing(
        &self,
        settings: &ClusterSettings,
        draft: &mut Draft<'_>,
    ) -> Result<(), Aborted> {
        let Some(layout) = draft.shard_layout() else { return Ok(()) };
        let client = match self.client_kind(settings.serves_cluster_clients()) {
            ClientKind::Plain if !layout.forwards() => ClientKind::Cluster,
            client => client,
        };
        let is_lone = self.lone_command().is_some();
        draft.set_client(client, is_lone);

        if layout.stage != Stage::Active {
            self.check_stage(layout.stage, client, draft)?;
        }
        // Only a lone `INFO` gets the other shards' databases added. `client dump` finds the
        // databases with this command, and must not miss any.
        let lists_databases = |args: Args<'_>| args.eq([&b"info"[..], b"keyspace"]);
        if self.form == ReplyEncoding::Packed && self.parts().commands().any(lists_databases) {
            draft.claim(Place::Everything, SlotPolicy::Declared)?;
        }
        self.try_places(|spec, place| draft.claim(place, SlotPolicy::of(spec, client, is_lone)))?;
        draft.require_owned_slot()
    }

    /// Checks the commands against the stage of a shard that is not active.
    #[cold]
    fn check_stage(
        &self,
        stage: Stage,
        client: ClientKind,
        draft: &mut Draft<'_>,
    ) -> Result<(), Aborted> {
        for args in self.parts().commands() {
            let Some(spec) = Spec::of(args).filter(|it| it.accepts_arg_count(args.len())) else {
                continue;
            };
            if spec.needs_serving_shard() {
                draft.require_serving()?;
            }
            // The other shards no longer fetch the messages of a removed shard, so a message
            // published here would not reach their subscribers. Treat the channel as a key, which
            // sends the client elsewhere.
            if spec.publishes() && stage == Stage::Removed && client != ClientKind::Tool {
                let channel = { args }.nth(1).unwrap_or_default();
                draft.claim(Place::Key(0, channel), SlotPolicy::Declared)?;
            }
        }
        Ok(())
    }
}
