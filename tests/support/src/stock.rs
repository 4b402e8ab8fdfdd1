//! Runs the original memcached and Redis servers, if they are installed.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::cluster::PATIENCE;
use super::memcached::Connection;
use super::ports::free_port;
use super::{Running, eventually, has};

/// Servers with newer commands than `redis-server`, where `tests/clients/install` puts them.
pub const VALKEY: &str = "./target/valkey/bin/valkey-server";
pub const REDIS_8: &str = "./target/redis-8/bin/redis-server";

/// Servers with older formats, likewise.
pub const OLDER_REDIS: [&str; 2] =
    ["./target/redis-6.2/bin/redis-server", "./target/redis-7.0/bin/redis-server"];

/// Killed when dropped.
#[derive(Debug)]
pub struct Stock {
    _child: Running,
    pub address: SocketAddr,
}

impl Stock {
    /// `None`, and a loud word, without one.
    pub fn start() -> Option<Stock> {
        Stock::start_with(&[])
    }

    pub fn start_with(options: &[&str]) -> Option<Stock> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut command = Command::new("memcached");
        // The user counts only for root, as whom it refuses to run.
        command.args(options).args(["-l", "127.0.0.1", "-U", "0", "-u", "nobody", "-p"]);
        Stock::spawn(command.arg(address.port().to_string()), address)
    }

    /// A Redis that writes no files.
    pub fn start_redis(options: &[&str]) -> Option<Stock> {
        Stock::start_like_redis("redis-server", options)
    }

    /// The same with another program, such as Valkey's.
    pub fn start_like_redis(program: &str, options: &[&str]) -> Option<Stock> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut command = Command::new(program);
        // The order of `SORT ALPHA` depends on the locale.
        command.env("LC_ALL", "C");
        command.args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()]);
        Stock::spawn(command.args(options).stdout(Stdio::null()), address)
    }

    fn spawn(command: &mut Command, address: SocketAddr) -> Option<Stock> {
        let name = command.get_program().display().to_string();
        if !has(&[&name], &format!("a test with {name}")) {
            return None;
        }
        let child = Running::start(command.stderr(Stdio::null()));
        let stock = Stock { _child: child, address };
        eventually(&format!("{name} answers"), PATIENCE, || {
            TcpStream::connect(address).map(drop).map_err(|error| error.to_string())
        });
        Some(stock)
    }

    /// One that demands TLS and a login. It writes the files `users`, with `app:secret`, and
    /// `ca.pem` into `dir`. Its certificate has only the name `localhost`.
    pub fn start_guarded(dir: &Path) -> Option<Stock> {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let own = params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem();
        let users = "app:secret\nother:word\n".to_owned();
        // Started by root, it becomes another user.
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
        let [_, own, users] =
            [("ca.pem", ca.pem()), ("own.pem", own), ("users", users)].map(|file| {
                fs::write(dir.join(file.0), file.1).unwrap();
                dir.join(file.0).display().to_string()
            });
        let tls = format!("ssl_chain_cert={own},ssl_key={own}");
        Stock::start_with(&["-Z", "-o", &tls, "-Y", &users])
    }

    /// Stores this many items, `item:0` and so on, with values of `bytes`.
    pub fn fill(&self, items: usize, bytes: usize) {
        let value = "v".repeat(bytes);
        let set = |n| format!("set item:{n} 0 0 {bytes} noreply\r\n{value}\r\n");
        let mut connection = Connection::open(self.address).unwrap();
        for first in (0..items).step_by(1000) {
            let sets: String = (first..items.min(first + 1000)).map(set).collect();
            assert_eq!(connection.ask(sets + "mn\r\n").unwrap(), "MN");
        }
    }
}
