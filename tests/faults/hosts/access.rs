//! Tracks how clients reach the hosts: the addresses, TLS settings and logins that the operator
//! most recently configured.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use support::certificates::over_tls;
use support::resp::Redis;

pub(super) const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// The default of redis-py and go-redis.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Access {
    /// The authority, and the name that clients want in a certificate.
    tls: Option<(PathBuf, &'static str)>,
    password: Mutex<Option<String>>,
    /// The hosts that clients may use.
    admitted: Mutex<BTreeMap<usize, Ipv4Addr>>,
    /// The `AUTH` commands that must work no more.
    pub(super) revoked: Mutex<Vec<String>>,
}

/// Sends a command whose words have no spaces. An error reply is an error, too.
pub(super) fn ask(connection: &mut Redis, line: &str) -> Result<String, String> {
    match connection.try_call(&Vec::from_iter(line.split(' '))) {
        Ok(reply) if reply.starts_with('-') => Err(reply),
        reply => reply.map_err(|error| error.to_string()),
    }
}

/// The elements of a reply, however deeply they are nested.
pub(super) fn elements(reply: &str) -> impl Iterator<Item = &str> {
    reply.split(['[', ']', ',', ' ']).filter(|element| !element.is_empty())
}

impl Access {
    pub(super) fn new(tls: Option<(PathBuf, &'static str)>, password: Option<&str>) -> Access {
        let password = Mutex::new(password.map(str::to_owned));
        Access { tls, password, admitted: Mutex::default(), revoked: Mutex::default() }
    }

    pub(super) fn password(&self) -> Option<String> {
        self.password.lock().unwrap().clone()
    }

    pub(super) fn set_password(&self, password: String) {
        *self.password.lock().unwrap() = Some(password);
    }

    pub(super) fn admit(&self, host: usize, ip: Ipv4Addr) {
        self.admitted.lock().unwrap().insert(host, ip);
    }

    pub(super) fn keep_away(&self, host: usize) {
        self.admitted.lock().unwrap().remove(&host);
    }

    pub(super) fn admitted(&self) -> BTreeMap<usize, Ipv4Addr> {
        self.admitted.lock().unwrap().clone()
    }

    /// A connection that has sent nothing.
    pub(super) fn open(&self, ip: Ipv4Addr, port: u16) -> Result<Redis, String> {
        let socket = TcpStream::connect_timeout(&(ip, port).into(), TIMEOUT);
        let socket = socket.map_err(|error| error.to_string())?;
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        Ok(match &self.tls {
            Some((authority, name)) => over_tls(socket, authority, name),
            None => Redis::over(socket),
        })
    }

    pub(super) fn log_in(&self, ip: Ipv4Addr, port: u16) -> Result<Redis, String> {
        let mut connection = self.open(ip, port)?;
        if let Some(password) = self.password() {
            ask(&mut connection, &format!("AUTH {password}"))?;
        }
        Ok(connection)
    }

    /// Like [`ask`], but follows redirections to other shards.
    pub(super) fn ask_owner(&self, connection: &mut Redis, line: &str) -> Result<String, String> {
        let mut reply = ask(connection, line);
        // GLIDE and go-redis give up after this many.
        for _ in 0..3 {
            let moved = reply.as_ref().err().and_then(|error| error.strip_prefix("-MOVED "));
            let Some((_, owner)) = moved.and_then(|it| it.split_once(' ')) else { break };
            let owner: SocketAddrV4 = owner.parse().unwrap();
            let connection = self.log_in(*owner.ip(), owner.port());
            let mut connection =
                connection.map_err(|why| format!("-TRYAGAIN no connection: {why}"))?;
            reply = ask(&mut connection, line);
        }
        reply
    }

    /// The master, by the sentinel at `ip`.
    pub(super) fn master(&self, ip: Ipv4Addr) -> Result<Ipv4Addr, String> {
        let mut sentinel = self.log_in(ip, SENTINEL_PORT)?;
        first_address(&ask(&mut sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?)
    }

    /// The master, as `ip` names it to clients for Redis Cluster.
    pub(super) fn owner_of_slots(&self, ip: Ipv4Addr) -> Result<Ipv4Addr, String> {
        first_address(&ask(&mut self.log_in(ip, PORT)?, "CLUSTER SLOTS")?)
    }

    /// A revoked login with which `ip` still serves data.
    pub(super) fn intruder(&self, ip: Ipv4Addr) -> Option<String> {
        let reads = |login: &str| {
            let mut connection = self.open(ip, PORT)?;
            ask(&mut connection, login)?;
            ask(&mut connection, "LLEN list")
        };
        let revoked = self.revoked.lock().unwrap().clone();
        revoked.into_iter().find(|login| reads(login).is_ok())
    }
}

fn first_address(reply: &str) -> Result<Ipv4Addr, String> {
    elements(reply).find_map(|element| element.parse().ok()).ok_or_else(|| reply.to_owned())
}
