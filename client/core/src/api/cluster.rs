//! The `Cluster` client and its methods for the basic memcached commands.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::input::{self, Address, RedisUrl};
use model::operation::{Delta, StoreVerb};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::connection::{Answer, Connection, Expect, Value, protocol};
use crate::error::Error;
use crate::routing::known_servers::KnownServers;
use crate::routing::pool::Pool;
use crate::routing::router::Options;
use crate::routing::session::Call;

/// The outcome of a storage command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The value was stored.
    Stored,
    /// The condition of an `add`, `replace`, `append` or `prepend` was not met.
    NotStored,
    /// A `cas` failed because the item has changed since `gets` returned the token.
    Exists,
    /// A `cas` failed because the item does not exist.
    NotFound,
}

/// A client for a cluster.
///
/// Connections are opened on demand and shared between clones. If a connection is lost, the client
/// connects to the new leader.
///
/// Any number of tasks may use the client concurrently. Each connection carries one request at a
/// time, so a request either takes an idle connection or opens a new one, up to
/// [`Options::connections`].
///
/// The first write opens a session, which costs as much as one write. The session lets the cluster
/// recognize retries: if the server handling a write is lost, the client retries the write on the
/// next server until the deadline, and the write takes effect only once.
///
/// The methods named after memcached commands see the same data as memcached clients, namely the
/// strings in database 0. They treat a key that holds a collection as missing.
/// [`command`](Self::command) and [`transact`](Self::transact) can access all types and databases.
///
/// # Shards
///
/// On a sharded deployment, the client uses the load balancers of one shard, which forward each
/// request to the shard that owns its keys. It changes over to them by itself when a cluster becomes
/// a shard. A whole database works as it does without shards. If database 0 is *spread*, the keys of
/// a transaction there must share a hash slot, watches are refused, and a request for several keys,
/// such as [`get`](Self::get), is atomic only for each key.
#[derive(Clone, Debug)]
pub struct Cluster {
    pool: Arc<Pool>,
    /// See [`Cluster::pinned`].
    is_pinned: bool,
}

impl Cluster {
    /// Creates a client that finds the leader through the load balancers `lbs`.
    ///
    /// Once the client has learned of servers, it asks them as well, so it keeps working even if
    /// all load balancers are down.
    pub fn new(lbs: Vec<SocketAddr>, options: Options) -> Self {
        Cluster {
            pool: Arc::new(Pool::new(KnownServers::from_lbs(lbs), options)),
            is_pinned: false,
        }
    }

    /// Creates a client from a load balancer's URL, `redis://[[user]:password@]host[:port][/db]`,
    /// or from a comma-separated list of such URLs.
    ///
    /// `rediss://` enables TLS with the system's certificate authorities. Credentials or TLS
    /// settings in [`Options::access`] take precedence over the URL. This function blocks while the
    /// system resolves host names.
    ///
    /// The URL's database number is returned along with the client. A client has no selected
    /// database, so pass the number to each request:
    ///
    /// ```no_run
    /// # use store_client::{Cluster, Options};
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let (store, db) = Cluster::from_url("redis://:secret@10.0.0.1:5002/3", Options::default())?;
    /// store.command_in_database(db, ["RPUSH", "jobs", "resize"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if a URL is malformed, a host does not resolve, or the certificate authorities cannot
    /// be read. The error never contains the password.
    pub fn from_url(url: &str, options: Options) -> io::Result<(Self, u8)> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidInput, why);
        let names: Vec<_> = input::split_list(url).collect();
        let first = RedisUrl::parse(names.first().unwrap_or(&"")).map_err(invalid)?;
        let access = options.access.with_url_settings(&names)?;
        let lbs = names
            .iter()
            .map(|it| Address::parse_client_address(it)?.resolve(RedisUrl::DEFAULT_PORT));
        let lbs = lbs.collect::<Result<Vec<_>, _>>().map_err(invalid)?.concat();
        Ok((Cluster::new(lbs, Options { access, ..options }), first.db.unwrap_or(0)))
    }

    /// Creates a client for a fixed list of servers. The client prefers the first server and never
    /// discovers others.
    pub fn with_servers(servers: Vec<SocketAddr>, options: Options) -> Self {
        Cluster {
            pool: Arc::new(Pool::new(KnownServers::from_servers(servers), options)),
            is_pinned: false,
        }
    }

    /// Creates a client for the load balancer or server that listens on the Unix socket `path`.
    ///
    /// The client never discovers other nodes. Results and errors report the node's address as
    /// 127.0.0.1:0.
    pub fn with_unix_socket(path: impl AsRef<std::path::Path>, options: Options) -> Self {
        let access = options.access.at_unix_socket(path.as_ref().into());
        Cluster::with_servers(
            vec![crate::connection::unix_socket::ADDRESS],
            Options { access, ..options },
        )
    }

    /// Creates a second client with different options and its own connections.
    ///
    /// The two clients share what they learn about the servers, and only one of them runs server
    /// discovery at a time.
    pub fn another(&self, mut options: Options) -> Self {
        if let Some(path) = &self.options().access.unix_socket {
            options.access = options.access.at_unix_socket(path.clone());
        }
        Cluster { pool: Arc::new(self.pool.another(options)), is_pinned: self.is_pinned }
    }

    /// Returns a client whose transactions are *pinned* to the cluster that it is connected to,
    /// which must be a shard. They may combine any keys of that shard, fail with `MOVED` for other
    /// keys, and cover only that shard if they have no keys. Other requests are still forwarded.
    #[doc(hidden)]
    #[must_use]
    pub fn pinned(&self) -> Self {
        Cluster { is_pinned: true, ..self.clone() }
    }

    /// Returns whether this client is [pinned](Self::pinned).
    #[doc(hidden)]
    pub fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// Returns the options that this client was created with.
    pub fn options(&self) -> &Options {
        self.pool.options()
    }

    /// Returns the server that handled the last request, if that connection is still open.
    pub fn connected_to(&self) -> Option<SocketAddr> {
        self.pool.connected_to()
    }

    /// Waits until a server is available, then returns all known servers in the load balancer's
    /// order. The leader comes first unless the load balancer has a different policy.
    pub async fn discover(&self) -> Result<Vec<SocketAddr>, Error> {
        self.pool.acquire().await?.discover().await
    }

    /// Runs one request on a pooled connection, retrying it as needed until its deadline.
    pub(crate) async fn run(&self, call: Call) -> Result<Answer, Error> {
        let answer = self.pool.acquire().await?.run(vec![call]).await.pop();
        answer.expect("the router returns one result per request")
    }

    /// Reserves a connection for a long wait. See [`Pool::try_reserve_long_poll`].
    pub(crate) fn try_reserve_long_poll(&self) -> Option<OwnedSemaphorePermit> {
        self.pool.try_reserve_long_poll()
    }

    /// Opens a dedicated connection outside the pool.
    #[doc(hidden)]
    pub async fn open(&self) -> Result<Connection, Error> {
        self.pool.acquire().await?.open().await
    }

    /// Pipelines several requests and returns one result for each.
    pub(crate) async fn run_all(
        &self,
        calls: Vec<Call>,
    ) -> Result<Vec<Result<Answer, Error>>, Error> {
        Ok(self.pool.acquire().await?.run(calls).await)
    }

    /// Pipelines the requests of a bulk transfer, giving each request its own deadline.
    #[doc(hidden)]
    pub async fn run_each(&self, calls: Vec<Call>) -> Result<Vec<Result<Answer, Error>>, Error> {
        Ok(self.pool.acquire().await?.run_each(calls).await)
    }

    /// Returns the items stored under `keys`, omitting missing keys. All keys are read from a
    /// single snapshot, unless they are on several [shards](Self#shards).
    pub async fn get(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Value>, Error> {
        self.read_keys("get", keys).await
    }

    /// Like [`get`](Cluster::get), but also returns each item's token for use with
    /// [`cas`](Cluster::cas).
    pub async fn gets(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Value>, Error> {
        self.read_keys("gets", keys).await
    }

    /// Stores `value` under `key`.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        match self.store(StoreVerb::Set, key.as_ref(), 0, 0, value.as_ref()).await? {
            Outcome::Stored => Ok(()),
            other => Err(Error::ServerError(format!("{other:?} in answer to set"))),
        }
    }

    /// Stores a value only if the key does not exist. Returns whether the value was stored.
    pub async fn add(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.store_if(StoreVerb::Add, key.as_ref(), value.as_ref()).await
    }

    /// Stores a value only if the key exists. Returns whether the value was stored.
    pub async fn replace(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.store_if(StoreVerb::Replace, key.as_ref(), value.as_ref()).await
    }

    /// Appends to an existing value. Returns `false` if the key does not exist.
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.store_if(StoreVerb::APPEND, key.as_ref(), value.as_ref()).await
    }

    /// Prepends to an existing value. Returns `false` if the key does not exist.
    pub async fn prepend(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.store_if(StoreVerb::PREPEND, key.as_ref(), value.as_ref()).await
    }

    /// Stores a value only if the item has not changed since `gets` returned `token`.
    pub async fn cas(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        token: u64,
    ) -> Result<Outcome, Error> {
        self.store(StoreVerb::Cas(token), key.as_ref(), 0, 0, value.as_ref()).await
    }

    /// Runs any storage command.
    ///
    /// `exptime` follows the memcached protocol: 0 means that the item never expires, a value of up
    /// to 30 days is a number of seconds from now, and a larger value is a Unix timestamp.
    pub async fn store(
        &self,
        verb: StoreVerb,
        key: &[u8],
        flags: u32,
        exptime: i64,
        value: &[u8],
    ) -> Result<Outcome, Error> {
        self.check_size(value)?;
        let request = protocol::encode_store(verb, key, flags, exptime, value)?;
        let answer = self.run(Call::write(request, Expect::Store)).await;
        match answer.map_err(|error| error.of_value(value.len()))? {
            Answer::Stored => Ok(Outcome::Stored),
            Answer::NotStored => Ok(Outcome::NotStored),
            Answer::Exists => Ok(Outcome::Exists),
            Answer::NotFound => Ok(Outcome::NotFound),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Deletes `key`. Returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let request = protocol::encode_delete(key.as_ref())?;
        match self.run(Call::write(request, Expect::Delete)).await? {
            Answer::Deleted => Ok(true),
            Answer::NotFound => Ok(false),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Sets the expiry time of `key`, with `exptime` as in [`Cluster::store`]. Returns whether the
    /// key exists.
    pub async fn touch(&self, key: impl AsRef<[u8]>, exptime: i64) -> Result<bool, Error> {
        let request = protocol::encode_touch(key.as_ref(), exptime)?;
        match self.run(Call::write(request, Expect::Touch)).await? {
            Answer::Touched => Ok(true),
            Answer::NotFound => Ok(false),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Checks that the cluster works by reading `key`, which need not exist.
    ///
    /// Returns the server that replied and the round-trip time, excluding the time to connect. A
    /// majority of the servers must confirm the read, so a reply shows that the cluster is
    /// available.
    pub async fn ping(&self, key: impl AsRef<[u8]>) -> Result<(SocketAddr, Duration), Error> {
        let mut router = self.pool.acquire().await?;
        let mut previous = None;
        loop {
            let began = Instant::now();
            let call = self.read_call("get", &[&key])?;
            router
                .run(vec![call])
                .await
                .pop()
                .expect("the router returns one result per request")?;
            match router.connected_to() {
                Some(server) if previous == Some(server) => return Ok((server, began.elapsed())),
                // The client had to connect first, so measure again.
                connected => previous = connected,
            }
        }
    }

    /// Deletes all items in database 0, except locks, after `delay_s` seconds, or immediately if
    /// `delay_s` is 0.
    pub async fn flush_all(&self, delay_s: u32) -> Result<(), Error> {
        let line = format!("flush_all {delay_s}\r\n").into_bytes();
        match self.run(Call::without_ids(line, Expect::Ok)).await? {
            Answer::Ok => Ok(()),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Adds `delta` to a number, wrapping at 2^64. Returns the new value, or `None` if the key does
    /// not exist.
    pub async fn incr(&self, key: impl AsRef<[u8]>, delta: u64) -> Result<Option<u64>, Error> {
        self.arithmetic(key.as_ref(), Delta::Incr(delta)).await
    }

    /// Subtracts `delta` from a number, saturating at 0. Returns the new value, or `None` if the
    /// key does not exist.
    pub async fn decr(&self, key: impl AsRef<[u8]>, delta: u64) -> Result<Option<u64>, Error> {
        self.arithmetic(key.as_ref(), Delta::Decr(delta)).await
    }

    /// Returns the server's version.
    pub async fn version(&self) -> Result<String, Error> {
        match self.run(Call::read(b"version\r\n".to_vec(), Expect::Version)).await? {
            Answer::Version(text) => Ok(text),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Returns the server's statistics in the order in which it sent them. `what` is the argument
    /// of `stats` and may be empty.
    pub async fn stats(&self, what: &str) -> Result<Vec<(String, String)>, Error> {
        match self.run(Call::read(protocol::encode_stats(what)?, Expect::Stats)).await? {
            Answer::Stats(stats) => Ok(stats),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Rejects a value that exceeds this client's `max_value_bytes`.
    #[doc(hidden)]
    pub fn check_size(&self, value: &[u8]) -> Result<(), Error> {
        let limit = self.pool.options().max_value_bytes;
        match value.len() <= limit {
            true => Ok(()),
            false => Err(Error::TooLarge { bytes: value.len(), limit: Some(limit) }),
        }
    }

    async fn read_keys(&self, verb: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Value>, Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        match self.run(self.read_call(verb, keys)?).await? {
            Answer::Values(values) => Ok(values),
            other => Err(unexpected_reply(&other)),
        }
    }

    fn read_call(&self, verb: &str, keys: &[impl AsRef<[u8]>]) -> Result<Call, Error> {
        let request = protocol::encode_get(verb, keys)?;
        let max_value_bytes = self.pool.options().max_value_bytes;
        Ok(Call::read(request, Expect::Values { at_most: keys.len(), max_value_bytes }))
    }

    async fn store_if(&self, verb: StoreVerb, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        match self.store(verb, key, 0, 0, value).await? {
            Outcome::Stored => Ok(true),
            Outcome::NotStored | Outcome::NotFound => Ok(false),
            Outcome::Exists => Err(unexpected_reply(&Answer::Exists)),
        }
    }

    async fn arithmetic(&self, key: &[u8], delta: Delta) -> Result<Option<u64>, Error> {
        let request = protocol::encode_arithmetic(key, delta)?;
        match self.run(Call::write(request, Expect::Number)).await? {
            Answer::Number(number) => Ok(Some(number)),
            Answer::NotFound => Ok(None),
            other => Err(unexpected_reply(&other)),
        }
    }
}

/// Returns the error for a reply of the wrong kind. The connection already validates replies, so
/// this error should never occur.
pub(crate) fn unexpected_reply(answer: &Answer) -> Error {
    Error::ServerError(format!("the reply does not match the request: {answer:?}"))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use fake_server::{Act, Fake, clock, refusing_address, reply};

    use super::*;

    const OTHER_SHARD: &str = "SERVER_ERROR the data are on another shard, connect to a load \
                               balancer, not executed\r\n";

    fn quick() -> Options {
        Options {
            deadline: Duration::from_millis(400),
            attempt_timeout: Duration::from_millis(150),
            connect_timeout: Duration::from_millis(150),
            max_value_bytes: 1024 * 1024,
            ..Options::default()
        }
    }

    fn patient() -> Options {
        Options { deadline: Duration::from_secs(10), ..Options::default() }
    }

    /// Starts a server that sends the replies in `first` in order, and replies `then` to every
    /// later request.
    fn scripted(first: &'static [&'static str], then: &'static str) -> Fake {
        let mut first = first.iter().copied();
        Fake::start(move |_, _| reply(first.next().unwrap_or(then)))
    }

    fn servers(fakes: &[&Fake]) -> Arc<Mutex<Vec<SocketAddr>>> {
        Arc::new(Mutex::new(fakes.iter().map(|fake| fake.address).collect()))
    }

    #[tokio::test]
    async fn basic_commands_return_expected_results() {
        clock::start();
        let store = Fake::store();
        let lb = Fake::lb(&servers(&[&store]));
        let cluster = Cluster::new(vec![lb.address], patient());
        let binary = [0u8, 13, 10, 255];
        cluster.set("a", binary).await.unwrap();
        assert_eq!(cluster.get(&["a", "b"]).await.unwrap()[0].value, binary);
        assert!(!cluster.add("a", "x").await.unwrap());
        assert!(cluster.replace("a", "5").await.unwrap());
        assert_eq!(cluster.incr("a", 6).await.unwrap(), Some(11));
        assert_eq!(cluster.decr("a", 1).await.unwrap(), Some(10));
        assert_eq!(cluster.incr("absent", 1).await.unwrap(), None);
        assert!(cluster.append("a", "!").await.unwrap());
        assert!(cluster.prepend("a", "?").await.unwrap());
        let hit = cluster.gets(&["a"]).await.unwrap().remove(0);
        assert_eq!(hit.value, b"?10!");
        assert!(matches!(cluster.incr("a", 1).await, Err(Error::ClientError(_))));
        let token = hit.cas.unwrap();
        assert_eq!(cluster.cas("a", "new", token).await.unwrap(), Outcome::Stored);
        assert_eq!(cluster.cas("a", "late", token).await.unwrap(), Outcome::Exists);
        assert_eq!(cluster.cas("absent", "x", token).await.unwrap(), Outcome::NotFound);
        assert!(cluster.delete("a").await.unwrap());
        assert!(!cluster.delete("a").await.unwrap());
        assert_eq!(cluster.version().await.unwrap(), "1.0.0");
        assert_eq!(cluster.stats("").await.unwrap()[0], ("pid".into(), "1".into()));
        assert!(cluster.get(&[""; 0]).await.unwrap().is_empty());
        assert_eq!(cluster.connected_to(), Some(store.address));
    }

    #[tokio::test]
    async fn refused_write_is_retried() {
        clock::start();
        let server = scripted(
            &[
                "SERVER_ERROR no leader, not executed\r\n",
                "SERVER_ERROR busy, not executed\r\n",
                "SERVER_ERROR shutting down, not executed\r\n",
            ],
            "STORED\r\n",
        );
        let cluster = Cluster::with_servers(vec![server.address], patient());
        cluster.set("a", "1").await.unwrap();
        assert_eq!(server.log(), ["set a 0 0 1"; 4]);
    }

    #[tokio::test]
    async fn write_with_unknown_outcome_is_not_retried() {
        clock::start();
        let scripts: [fn() -> Act; 4] = [
            || Act::Close,
            || Act::Silence,
            || reply("garbage\r\n"),
            || reply("SERVER_ERROR timeout, outcome unknown\r\n"),
        ];
        for script in scripts {
            let server = Fake::start(move |_, _| script());
            let cluster = Cluster::with_servers(vec![server.address], quick());
            let result = cluster.incr("a", 1).await;
            assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
            assert_eq!(server.log().len(), 1);
        }
        let server = scripted(&["SERVER_ERROR timeout, outcome unknown\r\n"], "STORED\r\n");
        let cluster = Cluster::with_servers(vec![server.address], patient());
        assert!(matches!(cluster.set("a", "1").await, Err(Error::OutcomeUnknown { .. })));
        cluster.set("a", "1").await.unwrap();
    }

    #[tokio::test]
    async fn read_is_retried_after_any_failure() {
        clock::start();
        let mut step = 0;
        let server = Fake::start(move |_, _| {
            step += 1;
            match step {
                1 => Act::Close,
                2 => reply("garbage\r\n"),
                3 => reply("SERVER_ERROR timeout, outcome unknown\r\n"),
                4 => Act::Silence,
                _ => Act::Pieces(vec![
                    b"VALUE a 0 2\r\n1".to_vec(),
                    b"2\r\nEN".to_vec(),
                    b"D\r\n".to_vec(),
                ]),
            }
        });
        let options = Options { attempt_timeout: Duration::from_millis(100), ..patient() };
        let cluster = Cluster::with_servers(vec![server.address], options);
        assert_eq!(cluster.get(&["a"]).await.unwrap()[0].value, b"12");
        assert_eq!(server.log().len(), 5);
    }

    #[tokio::test]
    async fn read_succeeds_when_reply_is_slower_than_attempt_timeout() {
        clock::start();
        let attempt_timeout = Duration::from_millis(10);
        let server = Fake::start(move |_, _| Act::Late(3 * attempt_timeout, "END\r\n"));
        let options = Options { attempt_timeout, ..patient() };
        let cluster = Cluster::with_servers(vec![server.address], options);
        assert!(cluster.get(&["a"]).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn client_reconnects_to_new_leader() {
        clock::start();
        let old = Fake::store();
        let new = Fake::store();
        let named = servers(&[&old]);
        let lb = Fake::lb(&named);
        let cluster = Cluster::new(vec![refusing_address(), lb.address], patient());
        cluster.set("a", "1").await.unwrap();
        assert_eq!(cluster.connected_to(), Some(old.address));
        old.stop();
        // Leave the connection idle long enough that the client checks it before reusing it. The
        // client then notices the close before sending anything, so it knows that the write was not
        // executed.
        tokio::time::sleep(Duration::from_millis(30)).await;
        *named.lock().unwrap() = vec![old.address, new.address];
        cluster.set("a", "2").await.unwrap();
        assert_eq!(cluster.connected_to(), Some(new.address));
        assert_eq!(new.log(), ["set a 0 0 1"]);
    }

    #[tokio::test]
    async fn write_continues_at_load_balancer_after_its_key_has_left_the_server() {
        clock::start();
        let named = servers(&[]);
        let forwarder = Fake::with_sessions(|line, _| match line.starts_with("session ") {
            true => reply("OK\r\n"),
            false => reply("1\r\n"),
        });
        let (list, address) = (named.clone(), forwarder.address);
        let server = Fake::with_sessions(move |line, _| match line.starts_with("session ") {
            true => reply("OK\r\n"),
            false => {
                *list.lock().unwrap() = vec![address];
                reply(OTHER_SHARD)
            }
        });
        named.lock().unwrap().push(server.address);
        let lb = Fake::lb(&named);
        let cluster = Cluster::new(vec![lb.address], patient());
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));

        // The old shard may have recorded the refusal, so the write must get new ids.
        let [refused, executed] = [&server, &forwarder].map(|it| it.log().pop().unwrap());
        assert!(executed.starts_with("incr n 1 @") && executed != refused, "{executed}");
    }

    #[tokio::test]
    async fn fixed_server_reports_key_of_another_shard_at_once() {
        clock::start();
        let server = scripted(&[], OTHER_SHARD);
        let cluster = Cluster::with_servers(vec![server.address], patient());
        let error = cluster.set("a", "1").await.unwrap_err();
        assert!(error.is_refusal() && error.to_string().contains("load balancer"), "{error}");
        assert_eq!(server.log().len(), 1);
    }

    #[tokio::test]
    async fn write_waits_until_a_leader_exists() {
        clock::start();
        let store = Fake::store();
        let named = servers(&[]);
        let lb = Fake::lb(&named);
        let cluster = Cluster::new(vec![lb.address], patient());
        let later = async {
            while lb.log().len() < 3 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            named.lock().unwrap().push(store.address);
        };
        let (result, ()) = tokio::join!(cluster.set("a", "1"), later);
        result.unwrap();
        assert_eq!(cluster.discover().await.unwrap(), [store.address]);
    }

    #[tokio::test]
    async fn unreachable_cluster_fails_at_deadline_with_advice() {
        clock::start();
        let lb = Fake::lb(&servers(&[]));
        let started = Instant::now();
        let cluster = Cluster::new(vec![lb.address], quick());
        let Err(Error::Unreachable { tried, advice }) = cluster.set("a", "1").await else {
            panic!("expected Unreachable");
        };
        assert!(started.elapsed() < Duration::from_secs(10));
        let said = format!("load balancer {}: knows no leader", lb.address);
        assert_eq!(tried.iter().map(ToString::to_string).collect::<Vec<_>>(), [said]);
        assert!(advice.contains("store status"));

        let silent = Fake::start(|_, _| Act::Silence);
        let cluster = Cluster::new(vec![silent.address], quick());
        assert!(matches!(cluster.get(&["a"]).await, Err(Error::Unreachable { .. })));
        let cluster = Cluster::with_servers(Vec::new(), quick());
        assert!(matches!(cluster.get(&["a"]).await, Err(Error::Unreachable { .. })));
    }

    #[tokio::test]
    async fn refused_connections_fail_before_deadline() {
        clock::start();
        let started = Instant::now();
        let cluster = Cluster::new(vec![refusing_address()], patient());
        assert!(matches!(cluster.get(&["a"]).await, Err(Error::Unreachable { .. })));
        assert!(started.elapsed() < Duration::from_secs(5));
    }

    #[tokio::test]
    async fn server_errors_map_to_distinct_variants() {
        clock::start();
        let server = scripted(
            &[
                "SERVER_ERROR object too large for cache\r\n",
                "SERVER_ERROR out of memory storing object\r\n",
            ],
            "ERROR\r\n",
        );
        let cluster = Cluster::with_servers(vec![server.address], quick());
        let too_large = cluster.set("a", "12").await;
        assert_eq!(too_large, Err(Error::TooLarge { bytes: 2, limit: None }));
        assert!(matches!(cluster.set("a", "1").await, Err(Error::ServerError(_))));
        assert!(matches!(cluster.set("a", "1").await, Err(Error::ClientError(_))));
        let before = server.log().len();
        assert!(matches!(cluster.set("a b", "1").await, Err(Error::InvalidKey { .. })));
        let large = vec![0; 2 * 1024 * 1024];
        let result = cluster.set("a", large).await;
        assert!(matches!(result, Err(Error::TooLarge { limit: Some(_), .. })));
        assert_eq!(server.log().len(), before);
    }
}
