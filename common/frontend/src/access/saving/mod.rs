//! Implements `CONFIG REWRITE` and `ACL SAVE`, which update the file on every host.
//!
//! 1. The node that received the command determines the change. It sends the change to each server,
//!    connecting as an operator's command would.
//! 2. Each server writes its host's file. It also updates the *directives file*, the validated copy
//!    of the configuration that the host's nodes read, and adds a `SAVED` marker with the id of the
//!    save.
//! 3. The leader copies the new directives into the cluster's settings. The marker tells it that
//!    they come from a save and not from a manual edit.
//!
//! The cluster therefore knows what the files contain, and a later manual edit changes only the
//! edited values.

mod conf_file;
mod host_files;

use std::net::{SocketAddr, UdpSocket};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::os::sync::locked;
use base::os::time::wait_until;
use cluster::control::{FileChange, OrderOutcome, Save};
use model::commands::acl::{Password, User};
use model::limits::REQUEST_DEADLINE;
use model::settings::directives::{self, Syntax};
use model::settings::{DEFAULT_USER, RedisConf, SAVED};

use super::Access;

/// The interval at which a waiting save checks the settings.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A node's access to the servers of its cluster, used to save files on their hosts.
pub trait Servers: Send + Sync {
    /// Returns the name and peer address of each member.
    fn members(&self) -> Vec<(String, SocketAddr)>;

    /// Returns the name of the leader, if it is known.
    fn leader(&self) -> Option<String>;

    /// Returns the number of load balancers that this node knows to be in the cluster.
    fn load_balancer_count(&self) -> usize;

    /// Asks the server at `peer` to perform `save`, and blocks until it replies.
    ///
    /// # Errors
    /// Returns the reason if no reply was received.
    fn request_save(&self, peer: SocketAddr, save: &Save) -> Result<OrderOutcome, String>;
}

impl Access {
    /// Sets the servers through which a save writes the files of other hosts.
    pub fn set_servers(&self, servers: impl Servers + 'static) {
        self.servers.get_or_init(|| Box::new(servers));
    }

    /// Returns this node's view of its cluster. It is `None` only in tests.
    pub(crate) fn servers(&self) -> Option<&dyn Servers> {
        self.servers.get().map(|it| &**it)
    }

    /// Writes the files of this node's host. Blocks on disk IO.
    pub fn save(&self, save: &Save) -> OrderOutcome {
        // The two nodes of a process share their files.
        static WRITING: Mutex<()> = Mutex::new(());
        let _writing = locked(&WRITING);
        let settings = self.settings();
        // Retry if the settings have changed since the save was prepared. A newer version is no
        // conflict if it already records this save, which another host may have written first.
        if settings.version() > save.settings_version && settings.get(SAVED) != Some(save.id) {
            return OrderOutcome::Pending("the settings have changed meanwhile".to_owned());
        }
        let password = self.own_default_passwords().pop();
        let written =
            self.directives.path.as_ref().map(|it| host_files::save(it, save, password.as_deref()));
        self.reload_directives();
        match written {
            Some(Err(why)) => OrderOutcome::Refused(why),
            Some(Ok(())) | None => OrderOutcome::Done(String::new()),
        }
    }

    /// Applies a change to the files of all hosts, blocking until done. `change` computes it from
    /// the current settings and is called again for each attempt.
    pub(crate) fn save_everywhere(
        &self,
        change: impl Fn() -> Result<FileChange, String>,
    ) -> Result<(), String> {
        // Concurrent saves could leave the hosts with different `SAVED` markers.
        static SAVING: Mutex<()> = Mutex::new(());
        let _saving = locked(&SAVING);
        let until = Instant::now() + REQUEST_DEADLINE;

        // Retry while a host replies that the settings have changed since the save was prepared.
        // Ids increase with every save, even if the clock goes backward.
        let id = loop {
            let id = base::os::time::unix_ms().max(self.settings().get(SAVED).unwrap_or(0) + 1);

            let settings_version = self.settings().version();
            let save = Save { id, settings_version, change: change()? };
            match self.save_on_all_hosts(&save) {
                OrderOutcome::Done(_) => break id,
                OrderOutcome::Pending(_) if Instant::now() < until => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                OrderOutcome::Pending(why) | OrderOutcome::Refused(why) => return Err(why),
                other => return Err(format!("an odd answer: {other:?}")),
            }
        };

        // Wait until the cluster's settings record this save. The files are already written, so a
        // timeout is not an error.
        wait_until(REQUEST_DEADLINE, POLL_INTERVAL, || self.settings().get(SAVED) >= Some(id));
        Ok(())
    }

    /// Performs `save` on this host and then asks every member to perform it. An unreachable server
    /// is no failure if it shares this node's files.
    fn save_on_all_hosts(&self, save: &Save) -> OrderOutcome {
        let own = self.save(save);
        let (OrderOutcome::Done(_), Some(servers)) = (&own, self.servers.get()) else { return own };
        let mut failures = Vec::new();
        for (name, peer) in servers.members() {
            match servers.request_save(peer, save) {
                Ok(OrderOutcome::Done(_)) => {}
                Ok(pending @ OrderOutcome::Pending(_)) => return pending,
                Err(_) if self.shares_files_with(&name, peer) => {}
                Ok(OrderOutcome::Refused(why)) | Err(why) => {
                    failures.push(format!("{name} at {}: {why}", peer.ip()));
                }
                Ok(other) => failures.push(format!("{name}: an odd answer: {other:?}")),
            }
        }
        match failures.is_empty() {
            true => own,
            false => OrderOutcome::Refused(format!(
                "not written by {}. Mend that, and try again",
                failures.join("; ")
            )),
        }
    }

    /// Returns whether the server `name` runs on this machine and in this node's data directory.
    fn shares_files_with(&self, name: &str, peer: SocketAddr) -> bool {
        self.has_server_dir(name) && UdpSocket::bind((peer.ip(), 0)).is_ok()
    }

    /// Returns whether the data directory of this node's host has a server called `name`. Blocks on
    /// disk IO.
    pub(crate) fn has_server_dir(&self, name: &str) -> bool {
        self.directives.path.as_ref().is_some_and(|it| it.with_file_name(name).is_dir())
    }

    /// Returns whether this node's host was started with Redis's directives.
    pub(crate) fn has_directives(&self) -> bool {
        self.directives.path.is_some()
    }

    /// Builds the change that writes everything set by clients to a redis.conf. `passwords` are the
    /// plaintext passwords that this node knows.
    pub(crate) fn conf_change(&self, passwords: &[Vec<u8>]) -> Result<FileChange, String> {
        let settings = self.settings();
        let rows =
            directives::parameters().filter(|it| it.is_mutable() && it.syntax != Syntax::Password);
        let mut parameters = Vec::from_iter(
            rows.filter_map(|row| Some((row.name.to_owned(), Some(settings.by_client(row)?)))),
        );
        let has_acl_file = self.directives.host_value("aclfile").is_some();
        let mut users = Vec::new();
        for (name, stored) in settings.users_by_clients() {
            let mut user = stored.and_then(User::from_stored);
            // The password of `default` is also written as `requirepass`, which needs its
            // plaintext. Without that, the directive is removed.
            if let Some(default) = user.as_mut().filter(|_| name == DEFAULT_USER) {
                default.unsalt(passwords);
                let password = requirepass(default, passwords);
                let is_saved = || {
                    let text = self.directives.text();
                    let saved = RedisConf(&text)
                        .users()
                        .find(|it| it.0 == name)
                        .and_then(|it| User::from_stored(it.1));
                    saved.is_some_and(|it| it.passwords == default.passwords)
                };
                if has_acl_file && password.is_none() && !is_saved() {
                    return Err(
                        "only the ACL file can hold the password of `default`: run ACL SAVE first"
                            .to_owned(),
                    );
                }
                parameters.push(("requirepass".to_owned(), password));
            }
            users.extend((!has_acl_file).then(|| (name.to_owned(), user.map(|it| it.rules()))));
        }
        Ok(FileChange::Conf { parameters, users })
    }
}

/// Returns the plaintext password of `default` if it is among the `known` ones and would be a valid
/// `requirepass` at startup. Returns an empty string for `nopass`.
fn requirepass(default: &User, known: &[Vec<u8>]) -> Option<String> {
    if default.is_nopass {
        return Some(String::new());
    }
    let plain = known.iter().find(|it| default.passwords.contains(&Password::of(it)))?;
    let plain = String::from_utf8(plain.clone()).ok()?;
    Some(plain)
        .filter(|it| !it.is_empty() && it.trim_ascii() == it && !it.contains(char::is_control))
}
