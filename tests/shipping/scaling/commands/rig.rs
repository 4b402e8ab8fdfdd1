//! Sends the same requests through a proxy and over a direct connection, and compares the results.

use std::collections::{BTreeMap, BTreeSet};

use support::resp::{self, Redis};

use super::examples::{Comparison, FIXTURES};

/// The script that the examples call as `SCRIPT` or `SHA`.
const SCRIPT: &str = "return {redis.call('incr', KEYS[1]), redis.call('incr', KEYS[2])}";

/// Returns a line for each key in the first two databases, and deletes all keys. The lines leave
/// out times, which differ between the two sides.
const TAKE_CONTENTS: &str = "
local lines = {}
for db = 0, 1 do
  redis.call('select', db)
  for _, key in ipairs(redis.call('keys', '*')) do
    local kind = redis.call('type', key).ok
    local value = redis.sha1hex(redis.call('dump', key))
    if kind == 'stream' then
      value = cjson.encode({redis.call('xrange', key, '-', '+'), redis.pcall('xpending', key, 'group')})
    elseif kind == 'hash' then
      value = cjson.encode({redis.call('hgetall', key), redis.call('httl', key, 'fields', 1, 'f')[1] > 0})
    end
    local expires = tostring(redis.call('ttl', key) > 0)
    table.insert(lines, table.concat({key, 'in database', db, kind, value, expires}, ' '))
  end
end
redis.call('flushall')
return table.concat(lines, '\\n')";

/// Opens a connection.
pub(crate) type Connect<'a> = &'a dyn Fn() -> Redis;

/// Which cluster owns each key of an example.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// The owner of the first key.
    pub(super) first: usize,
    /// The owner of all other keys.
    pub(super) others: usize,
}

/// A pipeline, and the data that it runs on.
pub(super) struct Play<'a> {
    /// Each request is a command, or a whole transaction with `;` between its commands.
    pub(super) requests: &'a [String],
    /// The keys that the requests use.
    pub(super) keys: &'a [&'a str],
    pub(super) layout: Layout,
    pub(super) comparison: Comparison,
    /// Whether the pipeline itself creates the keys, and overwrites them at its end.
    pub(super) is_between_writes: bool,
    /// Whether the clients must reconnect to undo the requests, as after `SELECT` or `QUIT`.
    pub(super) changes_connection: bool,
}

/// Three clusters behind a proxy, and a fourth cluster that serves as the reference.
pub(crate) struct Rig<'a> {
    /// Direct connections with all permissions. The reference is the last one.
    admins: [Redis; 4],
    /// Each of these pairs has the proxy first, and the reference second.
    connect: [Connect<'a>; 2],
    clients: [Redis; 2],
    /// These clients only write one key. Their writes show state that leaks between clients.
    bystanders: [Redis; 2],
    /// They listen to all channels at the first cluster and at the reference.
    _subscribers: [Redis; 2],
    /// For each cluster, a hash tag that it owns.
    tags: [String; 3],
    /// The result of `DUMP` for each key that the examples can name.
    payloads: BTreeMap<String, Vec<u8>>,
    script_sha: String,
}

impl<'a> Rig<'a> {
    /// `admin` connects directly to the cluster with the given index. The reference has index 3.
    pub(crate) fn new(admin: &dyn Fn(usize) -> Redis, connect: [Connect<'a>; 2]) -> Rig<'a> {
        let mut admins = [0, 1, 2, 3].map(admin);
        let mut clients = connect.map(|connect| connect());
        for number in 0..40 {
            assert_eq!(clients[0].ask(&format!("SET {{{number}}} x")), "+OK");
        }
        let tags = [0, 1, 2].map(|cluster| admins[cluster].ask("RANDOMKEY"));
        let subscribers = [0, 3].map(|cluster| {
            let mut subscriber = admin(cluster);
            assert_eq!(subscriber.ask("PSUBSCRIBE *"), "[psubscribe, *, :1]");
            subscriber
        });
        let mut rig = Rig {
            payloads: payloads(&mut admins[3]),
            script_sha: admins[3].call(&["SCRIPT", "LOAD", SCRIPT]),
            admins,
            connect,
            clients,
            bystanders: connect.map(|connect| connect()),
            _subscribers: subscribers,
            tags,
        };
        rig.take_contents();
        rig
    }

    /// Returns the proxy's last reply to each request, or `None` if it closed the connection first.
    ///
    /// # Errors
    ///
    /// The proxy's replies or the clusters' data differ from those of the reference, which runs
    /// only the requests that the proxy has not refused.
    pub(super) fn play(&mut self, play: &Play<'_>) -> Result<Vec<Option<String>>, String> {
        let mut requests = play.requests.to_vec();
        if play.is_between_writes {
            let existing = play.keys.iter().filter(|key| self.payloads.contains_key(**key));
            requests.splice(..0, existing.map(|key| restore(key)));
            requests.extend(play.keys.iter().map(|key| format!("set ${key} last")));
        }
        self.prepare(play);
        let requests = Vec::from_iter(requests.iter().map(|request| self.encode(request, play)));
        let replies = exchange(&mut self.clients[0], &requests);
        let is_closed = replies.iter().any(|replies| replies.last() == Some(&None));

        let accepted = requests.into_iter().zip(&replies).filter(|(_, it)| !is_refused(it));
        let (accepted, found): (Vec<_>, Vec<_>) = accepted.unzip();
        let mut difference = None;
        if play.comparison != Comparison::Unchecked {
            let expected = exchange(&mut self.clients[1], &accepted);
            let normalize = |replies: &[Option<String>]| {
                Vec::from_iter(replies.iter().flatten().map(|it| play.comparison.normalize(it)))
            };
            let mut pairs = found.iter().zip(&expected);
            if let Some((found, expected)) = pairs.find(|(a, b)| normalize(a) != normalize(b)) {
                difference = Some(format!("replies {found:?} instead of {expected:?}"));
            }
        }
        let key = format!("{}bystander", self.tags[play.layout.first]);
        for bystander in &mut self.bystanders {
            bystander.send(resp::command(&["SET", &key, "x"])).unwrap();
        }
        assert_eq!(self.bystanders.each_mut().map(Redis::reply), ["+OK", "+OK"]);
        let [found, wanted] = self.take_contents();
        if found != wanted {
            let [extra, missing] = [&found - &wanted, &wanted - &found];
            difference.get_or_insert(format!("stores {extra:?} instead of {missing:?}"));
        }
        if play.changes_connection && !accepted.is_empty() {
            self.clients = self.connect.map(|connect| connect());
        } else if is_closed {
            self.clients[0] = self.connect[0]();
        }
        let last_replies = replies.into_iter().map(|mut replies| replies.pop().unwrap());
        difference.map_or_else(|| Ok(last_replies.collect()), Err)
    }

    /// Loads the script on both sides, and creates the keys unless the pipeline does that.
    fn prepare(&mut self, play: &Play<'_>) {
        let counts = [0, 1, 2, 3].map(|cluster| {
            let mut commands = vec![resp::command(&["SCRIPT", "LOAD", SCRIPT])];
            for key in play.keys.iter().filter(|key| self.payloads.contains_key(**key)) {
                if !play.is_between_writes && (cluster == 3 || cluster == owner(key, play)) {
                    commands.extend(self.encode(&restore(key), play));
                }
            }
            self.admins[cluster].send(commands.concat()).unwrap();
            commands.len()
        });
        for (admin, count) in self.admins.iter_mut().zip(counts) {
            for reply in (0..count).map(|_| admin.reply()) {
                assert!(!reply.starts_with('-'), "{reply}");
            }
        }
    }

    /// Fills in the placeholders of a request, and returns the bytes of each of its commands.
    fn encode(&self, request: &str, play: &Play<'_>) -> Vec<Vec<u8>> {
        let fill_in = |argument: &str| match argument {
            "SCRIPT" => SCRIPT.into(),
            "SHA" => self.script_sha.clone().into_bytes(),
            "PAYLOAD" => self.payloads["l1"].clone(),
            _ if argument.starts_with('@') => self.payloads[&argument[1..]].clone(),
            _ if argument.starts_with('$') => {
                let tag = &self.tags[owner(&argument[1..3], play)];
                format!("{tag}{}", &argument[1..]).into_bytes()
            }
            _ => argument.into(),
        };
        let encode =
            |command: &str| resp::command(&Vec::from_iter(command.split_whitespace().map(fill_in)));
        request.split(';').map(encode).collect()
    }

    /// Empties all clusters. Returns what the three clusters held, and what they should have held
    /// according to the reference.
    fn take_contents(&mut self) -> [BTreeSet<String>; 2] {
        for admin in &mut self.admins {
            admin.send(resp::command(&["EVAL", TAKE_CONTENTS, "0"])).unwrap();
        }
        let [a, b, c, reference] = self.admins.each_mut().map(Redis::reply);
        assert!(!reference.starts_with('-'), "{reference}");
        let mut found = BTreeSet::new();
        let mut wanted = BTreeSet::new();
        for (cluster, contents) in [a, b, c].iter().enumerate() {
            let describe = |line| format!("cluster {cluster}: {line}");
            found.extend(contents.lines().map(describe));
            let owned = reference.lines().filter(|line| line.starts_with(&self.tags[cluster]));
            wanted.extend(owned.map(describe));
        }
        [found, wanted]
    }
}

/// Whether these replies to one request report that it failed. Only the reply to `EXEC` counts for a
/// transaction, because ioredis ignores the others. Envoy fails `MGET` with an array of errors.
fn is_refused(replies: &[Option<String>]) -> bool {
    let is_error =
        |reply: &str| reply.starts_with('-') || replies.len() == 1 && reply.starts_with("[-");
    replies.last().unwrap().as_deref().is_none_or(is_error)
}

fn owner(key: &str, play: &Play<'_>) -> usize {
    if play.keys.first() == Some(&key) { play.layout.first } else { play.layout.others }
}

/// The command that creates a key. Only keys of the type `e` expire.
fn restore(key: &str) -> String {
    let lifetime_ms = if key.starts_with('e') { 9_000_500 } else { 0 };
    format!("restore ${key} {lifetime_ms} @{key}")
}

fn payloads(reference: &mut Redis) -> BTreeMap<String, Vec<u8>> {
    let mut payloads = BTreeMap::new();
    for (kind, commands) in FIXTURES {
        for number in ["1", "2"] {
            let key = format!("{kind}{number}");
            resp::ask_all(reference, &commands.replace("KEY", &key).replace('#', number));
            reference.send(resp::command(&["DUMP", &key])).unwrap();
            let (_, bytes) = reference.reply_with_bytes().unwrap();
            let start = bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            payloads.insert(key, bytes[start..bytes.len() - 2].to_vec());
        }
    }
    payloads
}

/// Sends all requests at once. A reply is `None` if the connection closed before it arrived.
fn exchange(client: &mut Redis, requests: &[Vec<Vec<u8>>]) -> Vec<Vec<Option<String>>> {
    client.send(requests.concat().concat()).unwrap();
    let mut next_reply = || match client.reply_with_bytes() {
        Ok((text, _)) => Some(text),
        Err(error) => {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "a reply is missing");
            None
        }
    };
    requests.iter().map(|commands| commands.iter().map(|_| next_reply()).collect()).collect()
}
