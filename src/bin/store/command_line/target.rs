//! Determines which data directory and cluster a command operates on.
//!
//! `main` calls these methods around running a command. A *host* is a `store` process that runs a
//! machine's server and load balancer, as `store redis-server` does.

use std::path::{Path, PathBuf};

use base::os::files::parent_dir;
use base::os::local_hosts::{self, LocalHost};
use client_tools::lbs::{self, LbNames};
use config::options::{ANNOUNCE, DIR};
use config::values::{DEFAULT_DIR, has_nodes};
use host::data_dir::DataDir;
use host::data_dir::acting_user::Intent;
use host::output::{CommandResult, Failure, complain};

use super::{
    ClusterArgs, Command, ConfigAction, DataDirArgs, Invocation, ShardsAction, ShardsArgs,
    UserAction,
};

impl Command {
    /// Returns the options that identify the cluster, if the command talks to a running one.
    pub(super) fn cluster_args(&mut self) -> Option<&mut ClusterArgs> {
        match self {
            Command::Status(args) => Some(&mut args.cluster),
            Command::Doctor(args) => Some(&mut args.cluster),
            Command::Backup(args) => Some(&mut args.cluster),
            Command::Removesrv(args) => Some(&mut args.cluster),
            Command::Switchover(args) => Some(&mut args.cluster),
            Command::Transfer(args) => Some(&mut args.cluster),
            Command::Config(args) => Some(&mut args.cluster),
            Command::User(args) => Some(&mut args.cluster),
            Command::Removelb(args) => Some(&mut args.cluster),
            Command::Migrate(args) => Some(&mut args.cluster),
            Command::Shards(args) => Some(&mut args.cluster),
            Command::ResetTime(args) | Command::ClearRivals(args) => Some(args),
            _ => None,
        }
    }

    /// Returns the `--dir` option of a command that does not start nodes.
    pub(super) fn data_dir(&mut self) -> Option<&mut DataDirArgs> {
        match self {
            Command::Stop(args) => Some(&mut args.data_dir),
            Command::Down(args) => Some(&mut args.data_dir),
            Command::PreStop(args) => Some(&mut args.data_dir),
            Command::Restore(args) => Some(&mut args.data_dir),
            Command::Log(args) => Some(&mut args.data_dir),
            Command::Keystore(args) => Some(&mut args.data_dir),
            Command::Verify(args) => Some(&mut args.data_dir),
            other => Some(&mut other.cluster_args()?.data_dir),
        }
    }

    /// Returns whether the command only reads, so that guessing the wrong cluster does no harm.
    fn may_guess_cluster(&self) -> bool {
        match self {
            Command::Status(_) | Command::Doctor(_) => true,
            Command::Backup(args) => args.from.is_none(),
            Command::Config(args) => matches!(args.action, ConfigAction::Get),
            Command::User(args) => matches!(args.action, UserAction::List),
            _ => false,
        }
    }
}

impl Invocation {
    /// Returns the data directory that was given explicitly, if any.
    pub(crate) fn explicit_dir(&mut self) -> Option<PathBuf> {
        match &mut self.command {
            // `store recover` takes a server's directory, whose parent is the data directory.
            Command::Recover(args) => {
                args.dir.parent().map(|it| if it.is_empty() { ".".into() } else { it.to_owned() })
            }
            other => {
                other.data_dir().and_then(|it| it.dir.clone()).or(self.config.options.given(DIR))
            }
        }
    }

    /// Returns the directory in which the command leaves files, and the kind of change that it
    /// makes there. The match has no wildcard, so that each new command must be classified.
    pub(crate) fn written_directory(&mut self) -> Option<(PathBuf, Intent)> {
        // A process started by another `store` process keeps running as the user that its parent
        // chose.
        if self.config.options.get(ANNOUNCE) || host::run::is_daemon() {
            return None;
        }
        let data_dir = self.explicit_dir().unwrap_or_else(|| DEFAULT_DIR.into());
        match &self.command {
            Command::RedisServer(_)
            | Command::Up(_)
            | Command::Addlb(_)
            | Command::Addsrv(_)
            | Command::Start(_)
            | Command::Restart(_) => Some((data_dir, Intent::RunNodes)),
            Command::Run(args) => Some((args.server_directory(), Intent::RunNodes)),
            // Removing a shard that `store up --shards` created writes a marker file to that
            // shard's data directory.
            Command::Shards(ShardsArgs { action: ShardsAction::Remove(_), .. })
                if DataDir::at(&data_dir).is_ok_and(|it| it.further_shards().next().is_some()) =>
            {
                Some((data_dir, Intent::ChangeNodes))
            }
            Command::Stop(_) | Command::Down(_) | Command::Removesrv(_) | Command::Recover(_) => {
                Some((data_dir, Intent::ChangeNodes))
            }
            Command::Restore(_) => Some((data_dir, Intent::Restore)),
            Command::Backup(args) if args.file == Path::new("-") => None,
            Command::Backup(args) => Some((parent_dir(&args.file).to_owned(), Intent::WriteFile)),
            // `doctor` writes a file to measure the disk, but removes it again.
            Command::Doctor(_)
            | Command::Status(_)
            | Command::Config(_)
            | Command::User(_)
            | Command::Removelb(_)
            | Command::Transfer(_)
            | Command::Switchover(_)
            | Command::Shards(_)
            | Command::ResetTime(_)
            | Command::ClearRivals(_)
            | Command::Log(_)
            | Command::Keystore(_)
            | Command::Verify(_)
            | Command::Migrate(_)
            | Command::Completions(_)
            | Command::Man(_)
            | Command::PreStop(_)
            | Command::Healthcheck => None,
        }
    }

    /// Returns the value of `--lb`, or an empty list for commands without that option.
    pub(crate) fn lbs(&mut self) -> LbNames {
        self.command.cluster_args().map_or_default(|it| it.lbs.clone())
    }

    /// Points a read-only command at the only host running on this machine, if neither the options
    /// nor the default data directory identify a cluster.
    ///
    /// # Errors
    /// Fails if several hosts are running on this machine.
    pub(crate) fn default_to_local_host(&mut self) -> CommandResult {
        let has_lb_option =
            self.command.cluster_args().is_some() && !lbs::typed_names(&self.lbs()).is_empty();
        let is_default_dir_unreadable = std::fs::read_dir(DEFAULT_DIR)
            .is_err_and(|it| it.kind() == std::io::ErrorKind::PermissionDenied);
        if has_lb_option
            || is_default_dir_unreadable
            || self.explicit_dir().is_some()
            || has_nodes(Path::new(DEFAULT_DIR))
        {
            return Ok(());
        }
        let may_guess = self.command.may_guess_cluster();
        let is_backup = matches!(self.command, Command::Backup(_));
        let Some(args) = self.command.cluster_args().filter(|_| may_guess) else { return Ok(()) };
        if let Some(LocalHost { client, dir }) =
            local_hosts::choose(lbs::DEFAULT, true).map_err(Failure::usage)?
        {
            if is_backup && dir.is_none() {
                return Err(Failure::refused(format!(
                    "the store at {client} runs with --memory-only: redis-cli --rdb fetches a copy"
                )));
            }
            complain!("store: asking {client}, the store that runs on this machine");
            // The directory may belong to another user and be unreadable.
            args.data_dir.dir = dir.filter(|it| has_nodes(it));
            if !args.data_dir.is_given() {
                args.lbs = client.into();
            }
        }
        Ok(())
    }

    /// Describes the hosts that run on this machine, as a hint for a user who is probably in the
    /// wrong directory. Returns `None` unless the command needs nodes and the user named neither a
    /// data directory nor a load balancer.
    ///
    /// If the default data directory has no nodes, all running hosts are described. Otherwise, a
    /// host is described only if it has taken over the address of a stopped load balancer in that
    /// directory, as happens after a restore.
    pub(crate) fn other_hosts_hint(&mut self) -> Option<String> {
        let needs_nodes = matches!(
            self.command,
            Command::Start(_) | Command::Restart(_) | Command::Stop(_) | Command::Down(_)
        ) || (self.command.cluster_args().is_some()
            && lbs::typed_names(&self.lbs()).is_empty());
        if !needs_nodes || self.explicit_dir().is_some() {
            return None;
        }
        let hosts = match has_nodes(Path::new(DEFAULT_DIR)) {
            true => successors_of_default_dir()?,
            false => local_hosts::running(),
        };
        (!hosts.is_empty()).then(|| local_hosts::format_host_choice(&hosts))
    }

    /// Returns the long options, with their values, that a suggested follow-up command must repeat
    /// to reach the same cluster.
    pub(crate) fn repeated_options(&mut self) -> Vec<(&'static str, String)> {
        let absolute = |dir: &Path| std::path::absolute(dir).ok();
        // If `STORE_DIR` is set, a command without `--dir` would use another directory.
        let has_variable = std::env::var_os("STORE_DIR").is_some_and(|dir| !dir.is_empty());
        let dir = self
            .explicit_dir()
            .filter(|dir| has_variable || absolute(dir) != absolute(Path::new(DEFAULT_DIR)));
        let dir = dir.map(|dir| ("dir", dir.to_string_lossy().into_owned()));
        dir.into_iter().chain(self.lbs().typed().map(|lbs| ("lb", lbs))).collect()
    }
}

/// Finds running hosts that have replaced the default data directory: each serves at the client
/// address of one of that directory's stopped load balancers. Returns `None` if the directory is
/// unreadable or has no stopped load balancer.
fn successors_of_default_dir() -> Option<Vec<LocalHost>> {
    let mut stopped = DataDir::at(Path::new(DEFAULT_DIR)).ok()?.load_balancers().ok()?;
    stopped.retain(|(node, _)| node.running_pid().is_none());
    let mut hosts = (!stopped.is_empty()).then(local_hosts::running)?;
    hosts.retain(|host| stopped.iter().any(|(_, lb)| lb.client == host.client));
    Some(hosts)
}
