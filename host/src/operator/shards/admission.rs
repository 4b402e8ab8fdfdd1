//! Gives a cluster the users, functions and settings of a deployment before it becomes a shard.
//!
//! Each value keeps its kind of source, so that later changes have the same effect on all shards.
//! For example, a value that the deployment has from its servers' options yields to the new shard's
//! own option, and a value from `CONFIG SET` is set with `CONFIG SET` again.
//!
//! The users that the servers' files define, which includes `requirepass`, are not copied. A copy
//! would keep accepting a password after the files have changed. The new cluster must have the same
//! definitions in its own files, and is refused otherwise.

use std::time::{Duration, Instant};

use client::transaction::{Op, Output, Reply, Transaction, TransactionError};
use model::commands::SPAN_SLOTS;
use model::commands::acl::User;
use model::settings::{
    ACL_USER, ALL, AUTH_FILE, BACKUP_TO, Change, DEFAULT_USER, PasswordHash, Source, USER, VOTERS,
    backup_place_of_shard, directives, setting_for,
};
use model::shards::{Layout, ShardId, Stage};

use super::connection::{REQUEST_TIMEOUT, Target, connect, read_layout};
use crate::data_dir::DataDir;
use crate::operator::settings::{self, LeaderSettings, Values};
use crate::operator::{ClusterArgs, DataDirArgs, query};
use crate::output::{CommandResult, Failure, say};

/// The interval between checks of whether a cluster has adopted its servers' options.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Prepares those `targets` that are about to become shards. They receive the values of the first
/// target that is already a shard, or of the first target if there is none. Waits up to `wait` for
/// a cluster that has just started to adopt its servers' options.
///
/// # Errors
/// Fails without changing any cluster if a new cluster's users or passwords would differ from the
/// deployment's. The call can safely be repeated.
pub(super) fn admit(data_dir: &DataDir, targets: &[Target], wait: Duration) -> CommandResult {
    let mut layouts = Vec::new();
    for target in targets {
        let read = async { read_layout(&connect(&target.clients, REQUEST_TIMEOUT)).await };
        match query::block_on(read)? {
            Ok((layout, contents)) => layouts.push((layout, contents.check(false).is_ok())),
            // The setup reads the layout again, and explains why the cluster has refused.
            Err(TransactionError::Failed(_)) => return Ok(()),
            Err(error) => return Err(failure(target, &error)),
        }
    }
    let stage = |index: usize| layouts[index].0.as_ref().map(|layout| layout.stage);
    let is_member = |index: &usize| matches!(stage(*index), Some(Stage::Active | Stage::Suspended));
    let origin = (0..targets.len()).find(is_member).unwrap_or(0);
    let layout = layouts[origin].0.as_ref().filter(|_| is_member(&origin));
    let origin_id = layout.map_or(1, |layout| layout.own);

    // New shards get the lowest numbers that the listed shards do not have. A reserved cluster was
    // prepared by an earlier run. One that has data is left unchanged, because the setup refuses it.
    let members = (0..targets.len()).filter(is_member).filter_map(|it| layouts[it].0.as_ref());
    let taken = Vec::from_iter(members.map(|layout: &Layout| layout.own).chain([origin_id]));
    let free_ids = (1..ShardId::MAX).filter(|id| !taken.contains(id));
    let joining = (0..targets.len()).filter(|index| *index != origin && !is_member(index));
    let mut joining = Vec::from_iter(joining.zip(free_ids));
    joining.retain(|(index, _)| stage(*index) != Some(Stage::Reserved));
    if joining.is_empty() || joining.iter().any(|(index, _)| !layouts[*index].1) {
        return Ok(());
    }

    let origin = Party::read(data_dir, &targets[origin], origin_id, wait)?;
    let mut copies = Vec::new();
    for (index, id) in joining {
        let new = Party::read(data_dir, &targets[index], id, wait)?;
        let copy = Inheritance::plan(&origin, &new);
        copy.check_users(&origin, &new)?;
        copies.push((new, copy));
    }
    let libraries = origin.libraries()?;
    for (new, copy) in copies {
        let lacks_libraries = libraries.is_some() && new.libraries()? != libraries;
        if let Some(payload) = libraries.as_ref().filter(|_| lacks_libraries) {
            new.command([&b"function"[..], b"restore", payload, b"replace"])?;
        }
        if copy.apply(&new)? || lacks_libraries {
            say!("{} has received the users, functions and settings.", new.target.label);
        }
    }
    Ok(())
}

/// Returns whether `target` serves only as a shard, and is none yet. Waits up to `wait` for it to
/// adopt its servers' options, which decide that.
pub(super) fn is_vacant(
    data_dir: &DataDir,
    target: &Target,
    wait: Duration,
) -> CommandResult<bool> {
    Ok(Party::read(data_dir, target, 1, wait)?.leader.settings.is_vacant())
}

/// The shard that values are copied from, or a cluster that receives them.
struct Party<'a> {
    target: &'a Target,
    /// The number that the cluster has as a shard, or is going to get.
    id: ShardId,
    cluster: ClusterArgs,
    leader: LeaderSettings,
}

impl<'a> Party<'a> {
    fn read(
        data_dir: &DataDir,
        target: &'a Target,
        id: ShardId,
        wait: Duration,
    ) -> CommandResult<Party<'a>> {
        // The data directory need not exist if a variable names the file with the cluster key.
        let dir = Some(data_dir.dir().to_owned()).filter(|dir| dir.exists());
        let lbs = target.clients.iter().copied().collect();
        let cluster = ClusterArgs { lbs, data_dir: DataDirArgs { dir } };
        let deadline = Instant::now() + wait;
        loop {
            let why = match LeaderSettings::read(&cluster) {
                Ok(leader) if !leader.is_adopting => {
                    return Ok(Party { target, id, cluster, leader });
                }
                Ok(_) => "it has not adopted the options of its servers yet".to_owned(),
                Err(failure) => failure.message,
            };
            if Instant::now() >= deadline {
                return Err(Failure::unreachable(format!(
                    "{} is not ready: {why}; wait or fix the cause, and then repeat this command",
                    target.label
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the `FUNCTION DUMP` of the cluster, or `None` if it has no libraries.
    fn libraries(&self) -> CommandResult<Option<Vec<u8>>> {
        if self.command(["function", "list"])? == Reply::Array(Vec::new()) {
            return Ok(None);
        }
        match self.command(["function", "dump"])? {
            Reply::Bytes(payload) => Ok(Some(payload)),
            _ => Err(failure(self.target, &TransactionError::misfit())),
        }
    }

    /// Runs a command on this cluster alone.
    fn command(&self, args: impl IntoIterator<Item = impl AsRef<[u8]>>) -> CommandResult<Reply> {
        let mut transaction = Transaction::new().then([Op::command(args)]);
        // The load balancers of a shard, even of a removed one, would involve the other shards.
        if self.leader.settings.joined_layout().is_some() {
            transaction = transaction.then([Op::command([SPAN_SLOTS])]);
        }
        let done =
            async { connect(&self.target.clients, REQUEST_TIMEOUT).transact(&transaction).await };
        let done = query::block_on(done)?.map_err(|error| failure(self.target, &error))?;
        match done.results.into_iter().next() {
            Some(Output::Reply(reply)) => Ok(reply),
            _ => Err(failure(self.target, &TransactionError::misfit())),
        }
    }
}

/// The values that a new shard receives, by the source that they have in the deployment.
#[derive(Default)]
struct Inheritance {
    /// The settings and users from `store config` and `store user`.
    by_operator: Values,
    /// The settings from the servers' options, unless the new cluster has values of its own.
    from_options: Values,
    /// The parameters from `CONFIG SET` or redis.conf, with their values.
    parameters: Vec<(&'static str, String)>,
    /// The users from ACL commands.
    acl_users: Vec<(String, User)>,
}

impl Inheritance {
    fn plan(origin: &Party<'_>, new: &Party<'_>) -> Inheritance {
        let [theirs, own] = [origin, new].map(|party| &party.leader.settings);
        let mut copy = Inheritance::default();
        let mut from_conf = Vec::new();
        for row in directives::shared() {
            // `CONFIG SET` can override a value from redis.conf, but not one from another option.
            let in_conf = setting_for(row.name, "").and_then(|(name, _)| {
                let value = &theirs.entry(name).filter(|it| it.source == Source::Options)?.value;
                (theirs.is_from_file(name, value) && own.entry(name).is_none()).then(|| {
                    from_conf.push(name);
                    value.clone()
                })
            });
            let value = theirs.by_client(row).or(in_conf);
            let value = value.filter(|value| own.by_client(row).as_ref() != Some(value));
            copy.parameters.extend(value.map(|value| (row.name, value)));
        }

        // The number of voters depends on the servers of each shard.
        for name in ALL.iter().map(|setting| setting.name).filter(|name| *name != VOTERS) {
            let Some(entry) = theirs.entry(name) else { continue };
            let value = match name {
                BACKUP_TO => {
                    let place = entry.value.strip_suffix(&format!("/shard-{}", origin.id));
                    backup_place_of_shard(place.unwrap_or(&entry.value), new.id)
                }
                _ => entry.value.clone(),
            };
            let is_lacking = own.entry(name).is_none() && !from_conf.contains(&name);
            if theirs.is_set_by_operator(name) {
                copy.by_operator.insert(name.to_owned(), Some(value));
            } else if entry.source == Source::Options && name != AUTH_FILE && is_lacking {
                copy.from_options.insert(name.to_owned(), Some(value));
            }
        }

        for (name, entry) in theirs.user_entries().filter(|(_, it)| it.source != Source::Options) {
            // A user whose ACL rules were derived from the users file has the origin's salt.
            let [from, to] = [origin, new].map(|party| &party.leader.file_passwords);
            let value = from.translate(&entry.value, to);
            let acl_user = value.strip_prefix(ACL_USER).and_then(User::from_stored);
            match acl_user.filter(|_| entry.source.is_client()) {
                Some(user) => copy.acl_users.push((name.to_owned(), user)),
                None => _ = copy.by_operator.insert(format!("{USER}{name}"), Some(value)),
            }
        }
        copy
    }

    /// Fails unless `new` will have the same users and passwords as `origin` after this copy.
    fn check_users(&self, origin: &Party<'_>, new: &Party<'_>) -> CommandResult {
        let [theirs, own] = [origin, new].map(|party| &party.leader);
        let mut after = own.settings.clone();
        after.apply(0, Change { source: settings::operator(), values: self.by_operator.clone() });
        for (name, user) in &self.acl_users {
            let value = format!("{ACL_USER}{}", user.to_stored());
            after.set_by_client(0, format!("{USER}{name}").as_bytes(), value.as_bytes());
        }
        let passwords = (theirs.settings.comparable_passwords(&theirs.file_passwords))
            .zip(after.comparable_passwords(&own.file_passwords));

        // A node's own users file applies even if an operator has given the cluster another one.
        let has_other_file = theirs.settings.is_set_by_operator(AUTH_FILE)
            && !own.file_passwords.digests().is_subset(&theirs.file_passwords.digests());
        let [first, label] = [&origin.target.label, &new.target.label];
        let difference = if theirs.settings.needs_login() && !after.needs_login() {
            format!("{first} requires a login, but {label} does not")
        } else if theirs.settings.fingerprints().get("users") != after.fingerprints().get("users") {
            format!("{label} has other users than {first}")
        } else if passwords.is_some_and(|(theirs, own)| theirs != own)
            || has_other_file
            || has_other_requirepass(theirs, own)
        {
            format!("{label} has another password than {first}")
        } else {
            return Ok(());
        };
        Err(Failure::refused(format!(
            "{difference}, so clients could not log in to all shards: start it with the same \
             --requirepass, --auth-file and ACL file as the other shards, and without further \
             users. Then repeat this command"
        )))
    }

    /// Changes the new cluster, and returns whether there was anything to change.
    fn apply(self, new: &Party<'_>) -> CommandResult<bool> {
        let in_context = |failure: Failure| Failure {
            message: format!("{}: {}", new.target.label, failure.message),
            ..failure
        };
        let mut has_changed = !self.parameters.is_empty() || !self.acl_users.is_empty();
        for (source, values) in
            [(settings::operator(), self.by_operator), (Source::Options, self.from_options)]
        {
            if !values.is_empty() {
                settings::submit(&new.cluster, Change { source, values }).map_err(in_context)?;
                has_changed = true;
            }
        }
        for (name, value) in &self.parameters {
            new.command(["config", "set", name, value])?;
        }
        for (name, user) in self.acl_users {
            let reset = ["acl", "setuser", &name, "reset", "resetchannels"].map(str::to_owned);
            new.command(reset.into_iter().chain(user.rules()))?;
        }
        if has_changed {
            settings::await_propagation(&new.cluster).map_err(in_context)?;
        }
        Ok(has_changed)
    }
}

/// Returns whether the `new` cluster has a password for `default` that is certainly not the
/// deployment's. The copy could override that password, but it suggests that the operator has named
/// the wrong cluster or made a mistake in its configuration.
fn has_other_requirepass(origin: &LeaderSettings, new: &LeaderSettings) -> bool {
    let digests = |leader: &LeaderSettings| {
        let mut all = leader.settings.comparable_passwords(&leader.file_passwords)?;
        let hashes = all.remove(DEFAULT_USER.as_bytes())?;
        hashes.iter().all(|hash| hash.parse::<PasswordHash>().is_err()).then_some(hashes)
    };
    // The deployment's files may still have a password that a client has since replaced.
    let in_files = origin.file_passwords.digests();
    digests(origin).zip(digests(new)).is_some_and(|(theirs, own)| {
        own.iter().all(|digest| !theirs.contains(digest) && !in_files.contains(digest))
    })
}

fn failure(target: &Target, error: &TransactionError) -> Failure {
    let label = &target.label;
    match error {
        TransactionError::Failed(why) => Failure::refused(format!(
            "cannot give the new shard the deployment's users, functions and settings, because \
             {label} replies: {why}; fix the cause, and then repeat this command"
        )),
        other => Failure::unreachable(format!("{label}: {other}; repeat this command to continue")),
    }
}
