//! Follows a Redis as its replica does, until its programs move to the cluster.
//!
//! ```text
//! Redis --> wire --> receive, translate --> backlog --> apply --> cluster
//! ```
//!
//! The switch needs a Redis that no client writes to. Then both sides are compared, and the held
//! expiries are released. The Redis itself is never changed or paused.

mod apply;
mod backlog;
mod hold;
mod obstacles;
mod receive;
mod shared;

use std::sync::Arc;
use std::time::Duration;

use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use model::commands::acl::Renames;
use model::commands::held_ms;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::check::Forecast;
use super::compare::{Comparer, Comparison};
use super::info::Info;
use super::link::{Link, Reply, SourceError, Url};
use super::reader::Reader;
use super::report::CopyError;
use hold::release;
use obstacles::{check_primary, obstacles};
use shared::{FollowerProgress, Shared};

pub use hold::repair;
pub use shared::Event;

/// The cluster is in step if it gets a write of the Redis within this time.
const IN_STEP: Duration = Duration::from_secs(1);

/// The least time without a write before a switch.
const QUIET: Duration = Duration::from_millis(250);

/// How far the cluster is behind the Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Lag {
    /// It does not have the snapshot yet.
    Snapshot,
    /// By more than a second, and by so many bytes of commands.
    Bytes(u64),
    /// By this time, which is short enough for a switch.
    InStep(Duration),
}

/// Keeps the databases of a cluster equal to those of a Redis.
#[derive(Debug)]
pub struct Follower {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    /// For `INFO`, unless it has broken.
    link: Option<Link>,
    keys: u64,
    /// The values of the Redis's `rename-command` directives.
    renames: Vec<String>,
}

/// A moment at which the cluster had all writes of the Redis.
struct Level {
    info: Info,
    offset: u64,
    /// See [`FollowerProgress::last_write`].
    last_write: u64,
    /// The calls of the commands that a replica cannot tell from expiries.
    deletions: u64,
}

impl Level {
    fn has_writes_since(&self, earlier: &Level) -> bool {
        self.last_write > earlier.offset || self.deletions != earlier.deletions
    }
}

impl Follower {
    /// Checks that the Redis can be followed into this cluster, and changes nothing.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn prepare(
        url: &Url,
        access: Access,
        to: &Cluster,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Event>), CopyError> {
        let mut link = Link::open(url, access.clone()).await?;
        let (shared, receiver) = Shared::new(url, access, &mut link, to).await?;
        if let Some(obstacle) = obstacles(&shared, &mut link, 0).await?.into_iter().next() {
            return Err(obstacle);
        }
        let info = Info::ask(&mut link, &[]).await?;
        let keys = shared.databases().map(|db| keys_in(&info, db)).fold(0, u64::saturating_add);
        let shared = Arc::new(shared);
        Ok((
            Follower { shared, tasks: JoinSet::new(), link: Some(link), keys, renames: Vec::new() },
            receiver,
        ))
    }

    /// Adds to the forecast of a copy all that would keep the Redis from being followed.
    ///
    /// # Errors
    /// One side cannot be reached.
    pub async fn check(
        url: &Url,
        access: Access,
        to: &Cluster,
        forecast: &mut Forecast,
    ) -> Result<(), CopyError> {
        let mut link = Link::open(url, access.clone()).await?;
        let (shared, _) = Shared::new(url, access, &mut link, to).await?;
        // A snapshot has all databases.
        let all_bytes = Info::ask(&mut link, &[]).await?.number("used_memory_dataset");
        let bytes = all_bytes.filter(|_| url.db.is_some()).unwrap_or(forecast.bytes);
        let mut found = Vec::from_iter(
            obstacles(&shared, &mut link, bytes).await?.iter().map(ToString::to_string),
        );
        if link.parameter("lua-replicate-commands").await?.as_deref() == Some("no") {
            found.push(
                "it sends scripts in place of their writes: set lua-replicate-commands".to_owned(),
            );
        }
        found.retain(|problem| !forecast.problems.contains(problem));
        forecast.problems.extend(found);
        Ok(())
    }

    /// The number of keys that the Redis had at first.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Declares that the Redis has the directive `rename-command` with these arguments, and so
    /// replicates `command` as `name`. Call it for each directive in order, before
    /// [`Follower::start`].
    pub fn rename_command(&mut self, command: &str, name: &str) {
        self.renames.push(format!("{command} {name}").to_ascii_lowercase());
    }

    /// Begins to follow, unless it has. Calls `progress` with the number of further items of a
    /// snapshot. Nothing expires in the cluster until a switch or [`Follower::abandon`].
    pub fn start(&mut self, progress: impl Fn(u64) + Clone + Send + 'static) {
        if !self.tasks.is_empty() {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let renames = Renames::parse(self.renames.iter().map(String::as_str));
        self.tasks.spawn(async move {
            let Err(error) = receive::receive(&shared, renames).await;
            shared.fail(error);
        });
        let shared = Arc::clone(&self.shared);
        self.tasks.spawn(async move {
            let Err(error) = apply::apply(&shared, progress).await;
            shared.fail(error);
        });
    }

    /// Measures the lag, which takes up to a second. `None` if the Redis does not answer now.
    ///
    /// # Errors
    /// The following has failed.
    pub async fn lag(&mut self) -> Result<Option<Lag>, CopyError> {
        let Ok(copied) = timeout(IN_STEP, self.until(|state| state.applied.is_some())).await else {
            return Ok(Some(Lag::Snapshot));
        };
        copied?;
        let Ok(info) = self.info(b"replication").await else { return Ok(None) };
        let asked = Instant::now();
        if let Ok(reached) = timeout(IN_STEP, self.reach(&info)).await {
            return reached.map(|_| Some(Lag::InStep(asked.elapsed())));
        }
        let offset = offset_in(&info)?;
        let applied = self.shared.state.borrow().applied;
        Ok(Some(applied.map_or(Lag::Snapshot, |it| Lag::Bytes(offset.saturating_sub(it)))))
    }

    /// Waits for the last writes, and compares both sides: all values, or those for which
    /// `time_limit` is enough. If they are equal, the following ends, and the cluster is ready for
    /// the programs. `None` if clients still write to the Redis. The following goes on then.
    ///
    /// # Errors
    /// The following has failed.
    pub async fn switch(
        &mut self,
        time_limit: Option<Duration>,
    ) -> Result<Option<Comparison>, CopyError> {
        let first = self.level().await?;
        let sizes = self.shared.in_each("dbsize").await?;
        let mut reader = Reader::new(self.shared.connect().await?, self.shared.url.db).await?;
        // The times of Redis 6 count from their arrival.
        let is_relative = !first.info.is_at_least("redis", [7, 0]);
        let late_ms = if is_relative { self.shared.state.borrow().longest_gap_ms } else { 0 };
        let comparer = Comparer {
            cluster: &self.shared.cluster,
            limit: self.shared.limit,
            expiry_here: held_ms,
            slack_ms: first.info.skew_ms() + late_ms,
            time_limit,
        };
        let compared = async {
            // The deletions of what expires meanwhile wait, so the cluster's items stand still.
            let _writing = self.shared.writing.lock().await;
            tokio::join!(comparer.run(&mut reader), sleep(QUIET)).0
        };
        let written = self.until(|state| state.last_write > first.offset);
        let mut comparison = tokio::select! {
            compared = compared => compared?,
            written = written => return written.map(|_| None),
        };
        let second = self.level().await?;
        if second.has_writes_since(&first) {
            return Ok(None);
        }
        for (db, items) in sizes {
            // Keys may have expired in between.
            let keys = keys_in(&second.info, db);
            if !(keys..=keys_in(&first.info, db)).contains(&items) {
                comparison.note(format!("database {db} has {items} keys in place of {keys}"));
            }
        }
        if comparison.differences == 0 {
            release(&self.shared.cluster, self.shared.databases(), reader.has_expiring_fields())
                .await?;
            if self.level().await?.has_writes_since(&first) {
                let why = "a client has written to the Redis after the comparison";
                return Err(CopyError::Unfit(why.to_owned()));
            }
            self.stop().await;
            self.shared.end(true).await?;
        }
        Ok(Some(comparison))
    }

    /// Ends the following without a switch. The copied items stay, and expire again.
    ///
    /// # Errors
    /// The cluster cannot be reached.
    pub async fn abandon(mut self) -> Result<(), CopyError> {
        self.stop().await;
        let Shared { hold, cluster, .. } = &*self.shared;
        // A repair may have taken the mark away, and a snapshot may have come after that.
        hold.take().await?;
        hold.during(release(cluster, self.shared.databases(), true)).await?;
        self.shared.end(false).await
    }

    /// Lets a transaction end first, so that it cannot come after the writes of the programs.
    async fn stop(&mut self) {
        let _writing = self.shared.writing.lock().await;
        self.tasks.shutdown().await;
    }

    async fn level(&mut self) -> Result<Level, CopyError> {
        let info = loop {
            self.until(|state| state.applied.is_some()).await?;
            match self.info(b"all").await {
                // If that lasts, the replica's own link fails, too.
                Err(SourceError::Connection(_)) => sleep(QUIET).await,
                info => break info?,
            }
        };
        let last_write = self.reach(&info).await?;
        // The counts are for all databases, so they say nothing about a single one.
        let names = "del unlink hdel getdel hgetdel delex delifeq".split(' ');
        let calls = names.map(|name| info.count(&format!("cmdstat_{name}"), "calls"));
        let deletions = calls.filter(|_| self.shared.url.db.is_none()).fold(0, u64::wrapping_add);
        Ok(Level { offset: offset_in(&info)?, info, last_write, deletions })
    }

    /// Waits until the cluster has all that the Redis had when it told this.
    async fn reach(&self, info: &Info) -> Result<u64, CopyError> {
        check_primary(info)?;
        let offset = offset_in(info)?;
        let history = info.field("master_replid");
        self.until(|state| state.applied >= Some(offset) && state.history.as_deref() == history)
            .await
    }

    /// Waits for a state, and returns the offset of its last write.
    async fn until(
        &self,
        is_reached: impl Fn(&FollowerProgress) -> bool,
    ) -> Result<u64, CopyError> {
        let mut states = self.shared.state.subscribe();
        let state = states.wait_for(|state| state.failure.is_some() || is_reached(state)).await;
        let state = state.expect("the follower has the sender");
        state.failure.clone().map_or(Ok(state.last_write), Err)
    }

    async fn info(&mut self, section: &[u8]) -> Result<Info, SourceError> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => self.shared.connect().await?,
        };
        let info = Info::ask(&mut link, &[section]).await?;
        self.link = Some(link);
        Ok(info)
    }
}

fn keys_in(info: &Info, db: u8) -> u64 {
    info.count(&format!("db{db}"), "keys")
}

fn offset_in(info: &Info) -> Result<u64, SourceError> {
    let offset = info.field("master_replid").and(info.number("master_repl_offset"));
    offset.ok_or_else(|| Reply::Nil.unexpected("INFO"))
}
