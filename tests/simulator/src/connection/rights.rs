//! Checks the permissions of unauthenticated clients at a port that receives the cluster settings
//! late.
//!
//! The port starts without any settings. One of its clients then changes the access rules of the
//! user `default`, and each change reaches the port after a delay. Meanwhile, other clients
//! connect, read and write.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::BufMut;
use frontend::connection::Step;
use frontend::handler::{Delivery, Handler};
use frontend::{ClientAddress, PortConfig};
use model::commands::acl::User;
use model::request::Request;
use model::response::Response;
use model::settings::{ACL_USER, ClusterSettings};
use protocol::Protocol;

use super::Origin;
use crate::oracle::Violation;
use crate::rng::Rng;

const STREAM: u64 = 0xac1;

/// Rules, and whether they allow `GET k` and `SET k v`.
const RIGHTS: [(&str, [bool; 2]); 7] = [
    ("~* &* +@all", [true, true]),
    ("~* +@all -@write", [true, false]),
    ("%R~k* +@all", [true, false]),
    ("%W~k +@all", [false, true]),
    ("~other +@all", [false, false]),
    ("~other +set (~k +get)", [true, false]),
    ("~k -set +@string", [true, true]),
];

struct Client {
    handler: Handler,
    protocol: Protocol,
    /// `default` has needed no password at some time since it connected.
    may_be_served: bool,
    /// Whether its request under way writes, and whether that was forbidden at any time since.
    sent: Option<(bool, bool)>,
}

pub(super) fn play(seed: u64) -> Result<(), Violation> {
    let rng = &mut Rng::new(seed, STREAM);
    let config = PortConfig::default();
    config.access.set_settings(&Arc::default(), false);
    let mut settings = ClusterSettings::default();
    let (mut is_open, mut allowed) = change(&mut settings, rng);
    let mut is_known = false;
    let mut clients = Vec::<Client>::new();
    for _ in 0..60 {
        match rng.below(6) {
            0 if is_known => {
                (is_open, allowed) = change(&mut settings, rng);
                config.access.await_settings(settings.version());
                is_known = false;
            }
            1 => {
                config.access.set_settings(&Arc::new(settings.clone()), true);
                is_known = true;
            }
            2 => {
                let protocol = *rng.pick(&[Protocol::Resp, Protocol::Memcached]);
                let handler = Handler::new(
                    protocol,
                    ClientAddress::Unix { uid: None, pid: None },
                    config.clone(),
                );
                clients.push(Client { handler, protocol, may_be_served: false, sent: None });
            }
            _ => {}
        }
        for mut client in std::mem::take(&mut clients) {
            client.may_be_served |= is_open;
            if client.sent.is_none() && rng.chance(300) {
                client.send(rng.chance(500));
            }
            if let Some((writes, was_forbidden)) = &mut client.sent {
                *was_forbidden |= !allowed[usize::from(*writes)];
            }
            if client.run(allowed)? {
                clients.push(client);
            }
        }
    }
    Ok(())
}

/// Returns whether `default` needs no password now, and what it may do.
fn change(settings: &mut ClusterSettings, rng: &mut Rng) -> (bool, [bool; 2]) {
    let login = *rng.pick(&["on nopass", "on nopass", "on >secret", "off nopass"]);
    let (rules, allowed) = *rng.pick(&RIGHTS);
    let words = login.split(' ').chain(rules.split(' ')).map(str::as_bytes);
    let user = User::new(false).with_rules(words, false).expect("the rules are valid");
    let value = format!("{ACL_USER}{}", user.to_stored());
    settings.set_by_client(settings.version() + 1, b"user.default", value.as_bytes());
    (login == "on nopass", allowed)
}

impl Client {
    fn send(&mut self, writes: bool) {
        let lines = match self.protocol {
            Protocol::Resp => ["GET k\r\n", "SET k v\r\n"],
            Protocol::Memcached => ["get k\r\n", "set k 0 0 1\r\nv\r\n"],
        };
        let line = lines[usize::from(writes)];
        self.handler.connection_mut().input_buffer().put(line.as_bytes());
        self.handler.handle_input(Duration::ZERO, line.len());
        self.sent = Some((writes, false));
    }

    /// Returns whether the connection stays.
    fn run(&mut self, allowed: [bool; 2]) -> Result<bool, Violation> {
        match self.handler.poll(Duration::ZERO) {
            Step::Call(_) => {}
            Step::Close(_) => return Ok(false),
            _ => return Ok(true),
        }
        let (sender, finished) = channel();
        let mut batch = self.handler.take_batch(Duration::ZERO, Arc::new(Origin(sender)));
        let (writes, was_forbidden) = self.sent.take().expect("it has sent a request");
        let broken = match &batch.requests[0] {
            Request::Replied(reply) if reply.starts_with(b"-NOPERM") && !was_forbidden => {
                Some("a command is denied only by rules in force")
            }
            Request::Replied(_) | Request::Answered { .. } => None,
            _ if !self.may_be_served => {
                Some("no client avoids a login by coming before the settings")
            }
            _ if !allowed[usize::from(writes)] => {
                Some("a request runs only with the rights that its user has then")
            }
            _ => None,
        };
        if let Some(rule) = broken {
            return Err(Violation::new(rule, format!("{:?}", batch.requests)));
        }
        batch.requests[0] = Request::Replied("\r\n".into());
        batch.responder(0).send(Response::Done);
        batch.finish();
        let mut finished = finished.recv().expect("the batch is back");
        finished.out = Default::default();
        self.handler.handle_finished(Duration::ZERO, finished, Delivery::Written);
        Ok(true)
    }
}
