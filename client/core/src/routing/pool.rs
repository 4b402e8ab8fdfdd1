//! A client's connection pool. A request takes an idle connection or opens a new one, up to a
//! limit.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::discovery::Discovery;
use super::known_servers::KnownServers;
use super::router::{Options, Router};
use crate::error::Error;

#[derive(Debug)]
pub(crate) struct Pool {
    discovery: Arc<Discovery>,
    options: Options,
    /// The idle connections, with the most recently used one last.
    idle: Mutex<Vec<Router>>,
    /// One permit for each connection that may be in use at the same time.
    permits: Semaphore,
    /// Permits for callers that hold a connection while waiting for an event. There are half as
    /// many as in `permits`.
    long_poll_permits: Arc<Semaphore>,
}

/// A connection that is checked out of the pool. Dropping it returns the connection, even in the
/// middle of a request.
#[derive(Debug)]
pub(crate) struct PooledRouter<'a> {
    /// Always `Some` until the connection is returned to the pool.
    router: Option<Router>,
    pool: &'a Pool,
    _permit: SemaphorePermit<'a>,
}

impl Pool {
    pub(crate) fn new(known: KnownServers, options: Options) -> Self {
        let discovery = Discovery::new(known, options.access.clone());
        Pool::with_discovery(Arc::new(discovery), options)
    }

    fn with_discovery(discovery: Arc<Discovery>, options: Options) -> Self {
        let permits = Semaphore::new(options.connections.clamp(1, Semaphore::MAX_PERMITS));
        let long_poll_permits = Arc::new(Semaphore::new(permits.available_permits() / 2));
        Pool { discovery, options, idle: Mutex::default(), permits, long_poll_permits }
    }

    /// Creates a pool that has its own connections but shares this pool's discovery state.
    pub(crate) fn another(&self, options: Options) -> Self {
        Pool::with_discovery(self.discovery.clone(), options)
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Returns a permit to occupy one connection with long polls, or `None` if that would leave too
    /// few for other requests.
    pub(crate) fn try_reserve_long_poll(&self) -> Option<OwnedSemaphorePermit> {
        self.long_poll_permits.clone().try_acquire_owned().ok()
    }

    /// Returns the server of the most recently used idle connection.
    pub(crate) fn connected_to(&self) -> Option<SocketAddr> {
        locked(&self.idle).last().and_then(Router::connected_to)
    }

    /// Waits for a free connection for up to half of the request deadline. If the wait could take
    /// the entire deadline, then under sustained load every request would get its connection just
    /// before timing out.
    pub(crate) async fn acquire(&self) -> Result<PooledRouter<'_>, Error> {
        let began = Instant::now();
        let busy = || Error::Busy { connections: self.options.connections };
        let permit = timeout(self.options.deadline / 2, self.permits.acquire()).await;
        let permit = permit.map_err(|_| busy())?.map_err(|_| busy())?;
        let idle = locked(&self.idle).pop();
        let mut router = idle.unwrap_or_else(|| {
            Router::with_discovery(self.discovery.clone(), self.options.clone())
        });
        router.waited = began.elapsed();
        Ok(PooledRouter { router: Some(router), pool: self, _permit: permit })
    }
}

impl Deref for PooledRouter<'_> {
    type Target = Router;

    fn deref(&self) -> &Router {
        self.router.as_ref().expect("the router is only taken out on drop")
    }
}

impl DerefMut for PooledRouter<'_> {
    fn deref_mut(&mut self) -> &mut Router {
        self.router.as_mut().expect("the router is only taken out on drop")
    }
}

impl Drop for PooledRouter<'_> {
    fn drop(&mut self) {
        locked(&self.pool.idle).extend(self.router.take());
    }
}
