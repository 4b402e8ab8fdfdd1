//! A fixed corpus of valid inputs for each decoder, which the fuzzer mutates.

use std::net::SocketAddr;

use base::telemetry::counts::Counts;
use base::telemetry::histogram::Durations;
use bytes::Bytes;
use cluster::control::{
    Hello, Incarnation, MemberInfo, MemberRecord, Party, Reached, Report, Role, ToLb, ToPeer,
    ToServer,
};
use cluster::forward::{self, Rejection, ServerLatency, WriteIds, encode_requests};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::operation::{Arithmetic, Delete, Delta, OpenSession, Operation, Store, StoreVerb};
use model::request::DeferredCount;
use model::request::poll::{ChangesPoll, EventsPoll, KeysPoll, MessagesPoll, Poll};
use raft::{Body, Entry, Envelope, Member, Membership, Message, NodeId, SnapshotMeta, Suffrage};
use state::command::{Action, Command, Payload, RequestId};

pub(crate) fn membership() -> Membership {
    let mut membership = Membership::from_voters([
        (NodeId(1), b"one".as_slice().into()),
        (NodeId(2), b"".as_slice().into()),
    ]);
    let learner = Member { suffrage: Suffrage::Learner, info: b"{}".as_slice().into() };
    membership.members.insert(NodeId(3), learner);
    membership.next_id = 5;
    membership.dismissed.insert(NodeId(4), b"{}".as_slice().into());
    membership
}

pub(crate) fn commands() -> Vec<Vec<u8>> {
    /// Two transactions that remove `k`.
    const BUNDLE: &[u8] = b"\x3a\x07\0\0\0\0\0\0\0\x28\0\0\x01r\x04\0\0\x01k\x02\x01r\x04\0\0\x01k";
    let verbs = [
        StoreVerb::Set,
        StoreVerb::Add,
        StoreVerb::Replace,
        StoreVerb::APPEND,
        StoreVerb::PREPEND,
        StoreVerb::Cas(7),
    ];
    let key = b"key".as_slice();
    let value = b"12".as_slice();
    let store = |verb| Operation::Store(Store { verb, key, flags: 3, exptime: 5, value });
    let mut operations: Vec<_> = verbs.into_iter().map(store).collect();
    operations.push(Operation::Delete(Delete { key }));
    for delta in [Delta::Incr(9), Delta::Decr(9)] {
        operations.push(Operation::Arithmetic(Arithmetic { key, delta, initial: None }));
    }
    operations.push(Operation::OpenSession(OpenSession { session: 5 }));
    let mut actions: Vec<_> = operations.into_iter().map(Action::Write).collect();
    actions.push(Action::Check { algorithm: 1 });
    actions.push(Action::Verdict { index: 7, digest: 0x0123_4567_89ab_cdef });
    actions.push(Action::Configure { change: br#"{"source":"options","values":{"keep":"3"}}"# });
    actions.push(Action::Evict { up_to: 6, keys: b"\x03key\x01k" });
    let encode = |id: Option<RequestId>, action| {
        let mut out = Vec::new();
        let clock_ms = 1_700_000_000_000;
        let (version, offset_ms) = if id.is_some() { (2, 123) } else { (1, 0) };
        Command { clock_ms, offset_ms, version, id, reads: &[], action }.encode(&mut out);
        out
    };
    let named = Some(RequestId { session: 5, sequence: 8, done_below: 6 });
    let both = actions.into_iter().flat_map(|action| [(None, action), (named, action)]);
    both.map(|(id, action)| encode(id, action)).chain([BUNDLE.to_vec()]).collect()
}

pub(crate) fn entries(first: u64) -> Vec<Entry<Payload>> {
    let mut bodies = vec![Body::Noop, Body::Membership(membership())];
    bodies.extend(commands().into_iter().map(|bytes| Body::Command(Payload(bytes.into()))));
    (first..).zip(bodies).map(|(index, body)| Entry { index, term: 2, body }).collect()
}

pub(crate) fn messages() -> Vec<Message<Payload>> {
    let meta = SnapshotMeta { index: 9, term: 2, membership: membership() };
    vec![
        Message::PreVote { last_index: 4, last_term: 1 },
        Message::PreVoteReply { granted: true },
        Message::Vote { last_index: 4, last_term: 1, transfer: true },
        Message::VoteReply { granted: false, lease_us: 150_000 },
        Message::Append {
            prev_index: 3,
            prev_term: 1,
            commit: 2,
            read_round: 1,
            entries: entries(4),
        },
        Message::Append { prev_index: 3, prev_term: 1, commit: 2, read_round: 1, entries: vec![] },
        Message::AppendReply { match_index: 4, read_round: 1 },
        Message::AppendReject { prev_index: 4, hint_index: 3, hint_term: 1 },
        Message::Heartbeat { commit: 2, read_round: 1, lease: true },
        Message::HeartbeatReply { read_round: 1, last_index: 4 },
        Message::ReadIndex { request: 5 },
        Message::ReadIndexReply { request: 5, index: Some(4) },
        Message::ReadIndexReply { request: 5, index: None },
        Message::TimeoutNow,
        Message::SnapshotChunk { meta, offset: 100, data: vec![1, 2, 3], done: true },
        Message::SnapshotReply { index: 9, next_offset: 103, installed: false },
    ]
}

pub(crate) fn envelopes() -> Vec<Vec<u8>> {
    let encode = |message| {
        let mut out = Vec::new();
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: 3, message };
        replica::control::network::wire::encode(&envelope, &mut out);
        out
    };
    messages().into_iter().map(encode).collect()
}

/// What clients send.
pub(crate) fn streams() -> Vec<Vec<u8>> {
    let texts: [&[u8]; 13] = [
        b"get key\r\n",
        b"gets a b c d\r\n",
        b"set key 3 60 5\r\nhello\r\nget key\r\n",
        b"add key 0 0 0 noreply\r\n\r\n",
        b"cas key 1 -1 2 42\r\nhi\r\n",
        b"append key 0 0 1\r\nx\r\nprepend key 0 0 1\r\ny\r\n",
        b"delete key\r\nincr key 5\r\ndecr key 18446744073709551615 noreply\r\n",
        b"version\r\nstats\r\nstats raft\r\nverbosity 1\r\nquit\r\n",
        b"get-servers\r\nconfig get cluster\r\n",
        b"get-servers",
        b"set key 0 0 99999999999\r\nwhatever\r\n",
        b"session 1f\r\nset k 0 0 1 @1f.1.1\r\nx\r\nincr n 1 @1f.2.1!\r\ndelete k @1f.3.2\r\n",
        b"mg key v\r\nms key 2\r\nhi\r\nbogus\r\n",
    ];
    let mut streams: Vec<_> = texts.iter().map(|text| text.to_vec()).collect();
    streams.push(format!("get {}\r\n", "k".repeat(251)).into_bytes());
    streams.push(vec![b'x'; 3000]);
    streams.push(vec![0x80, 0, 0, 3]);
    streams
}

/// Transactions in memcached's text.
pub(crate) fn txn_streams() -> Vec<Vec<u8>> {
    vec![
        b"txn 11 @1f.4.3\r\n\x02\0\0\0\x02\x03get\x01k\r\nget k\r\n".to_vec(),
        b"txn 21\r\n\x02\0\x04\0\x01k\x01\x06\x01\x04ping\x02\x03del\x01k\r\n".to_vec(),
    ]
}

/// What Redis clients send: each text inline, and as arrays.
pub(crate) fn resp_streams() -> Vec<Vec<u8>> {
    let texts = [
        "GET key;SET key value EX 60 NX;MSET a 1 b 2;DEL a b",
        "HELLO 3 AUTH default pw SETNAME app;AUTH pw;SELECT 15;RESET;QUIT",
        "WATCH a b;MULTI;INCR a;SELECT 1;CLIENT SETNAME x;UNWATCH;EXEC;DISCARD",
        "CLIENT SETINFO lib-name x;CLIENT INFO;CLIENT ID;PING;ECHO hi",
        "COMMAND COUNT;COMMAND INFO get client;COMMAND GETKEYS eval x 2 a b",
        "EVAL return 1 k v;SCRIPT LOAD x;SCAN 0 MATCH * COUNT 5;KEYS *",
        r#"SET "a\x41\n" 'b\'c';LPUSH list x"#,
    ];
    let array = |line: &str| {
        let bulks: Vec<_> =
            line.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
        format!("*{}\r\n{}", bulks.len(), bulks.concat())
    };
    let forms =
        |text: &str| [text.replace(';', "\r\n") + "\n", text.split(';').map(array).collect()];
    let mut streams: Vec<_> = texts.into_iter().flat_map(forms).map(String::into_bytes).collect();
    streams.push(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$41943040\r\nwhatever\r\n".to_vec());
    streams.push(b"*200000\r\n$5\r\nWATCH\r\n$1\r\nk\r\n$1\r\nj\r\n".to_vec());
    streams
}

/// Batches of requests as servers forward them.
pub(crate) fn batches() -> Vec<Vec<u8>> {
    let parse = |stream: Vec<u8>| {
        let mut parser = protocol::memcached::Parser::new(1024);
        let mut input = stream.as_slice().into();
        let mut requests = Vec::new();
        while let protocol::Parsed::Request(request) = parser.next(&mut input) {
            requests.push(request);
        }
        let mut out = Vec::new();
        encode_requests(&requests, &mut out);
        out
    };
    let after = model::item::EventId { revision: 9, number: 1 };
    let args = vec!["brpop".into(), "jobs".into(), "0".into()];
    let (wait, hold) = Default::default();
    let polls = [
        Poll::Events(EventsPoll { prefixes: vec!["a/".into()], ..EventsPoll::default() }),
        Poll::Keys(KeysPoll { ticket: None, wait, hold, tag: 7, db: 1, args }),
        Poll::Messages(MessagesPoll { port: "p".into(), after }),
        Poll::Changes(ChangesPoll { after: Some(after) }),
    ];
    let mut typed = Vec::new();
    encode_requests(&polls.map(Into::into), &mut typed);
    streams().into_iter().chain(txn_streams()).map(parse).chain([typed]).collect()
}

pub(crate) fn forwards() -> Vec<Bytes> {
    let mut frames = vec![Vec::new(); 11];
    let ids = WriteIds { session: 3, first_sequence: 5, done_below: 4, is_retry: false };
    forward::encode_requests_header(7, &ids, &mut frames[0]);
    frames[0].extend_from_slice(&batches()[1]);
    forward::encode_done(7, DeferredCount::default(), &b"STORED\r\n"[..], &mut frames[1]);
    forward::encode_rejection(7, Rejection::NotLeader, &mut frames[2]);
    forward::encode_rejection(7, Rejection::SessionUnknown, &mut frames[3]);
    forward::encode_open_session(7, 3, &mut frames[4]);
    forward::encode_rejection(7, Rejection::Lost, &mut frames[5]);
    forward::encode_requests_header(8, &WriteIds { is_retry: true, ..ids }, &mut frames[6]);
    frames[6].extend_from_slice(&batches()[2]);
    forward::encode_digest(7, 9, &mut frames[7]);
    forward::encode_done(7, DeferredCount { requests: 1, keys: 2 }, &b"VALUE"[..], &mut frames[8]);
    let pace =
        ServerLatency { stalled_us: 7, queued_us: 8, sync_us: 9, majority_us: 11, lossy_us: 13 };
    forward::encode_pace(pace, &mut frames[9]);
    let mut answer = forward::BatchReply { has_causes: true, ..Default::default() };
    let busy = model::response::Response::Refused(model::response::Refusal::Busy);
    protocol::Protocol::Resp.encode(&model::request::Request::Quit, busy, &mut answer.replies);
    answer.encode(7, &mut frames[10]);
    frames.into_iter().map(Bytes::from).collect()
}

fn report(cluster: ClusterId, record: &MemberRecord) -> Report {
    let id = record.id;
    let address = record.info.peer;
    Report {
        unlinked: Vec::new(),
        standbys: vec![(ServerId(4), cluster::control::StandbyLag { ms: 150, bytes: 4096 })],
        slot_move: None,
        newest_format: 8,
        sentinels: Vec::new(),
        info: record.info.clone(),
        member: Some((cluster, id)),
        list_version: 2_000_000_003,
        role: Role::Leader,
        term: 3,
        leader: Some(id),
        last_index: 10,
        commit_index: 9,
        applied_index: 8,
        durable_index: Some(9),
        members: vec![record.clone()],
        keys: 7,
        memory_bytes: 6,
        limit_bytes: 1 << 30,
        evicts: true,
        evicted_idle_s: 3,
        uptime_secs: 5,
        counts: Counts::default(),
        connections: 2,
        open_to_all: true,
        request_us: 800,
        request_times: Durations::default(),
        errors: 0,
        sync_us: 200,
        resident_bytes: 1 << 20,
        disk_bytes: 1 << 30,
        disk: cluster::control::WrittenToDisk { log_syncs: 9, ..Default::default() },
        pid: 1,
        version: "0.1.0".to_owned(),
        may_found: true,
        heard_of: Some(ClusterId(9)),
        unheard: vec![address],
        trouble: Some(cluster::control::Trouble::DiskFull),
        was_slow: true,
        backups: Some(cluster::control::Backups::every(3600)),
        gone_leader: Some((ServerId(2), 2)),
        elected: Some(cluster::control::Cause::Gone(ServerId(2))),
        handed_over: Some((2, cluster::control::HandOver::Stop)),
        dismissed: vec![record.clone()],
        incarnations: vec![Incarnation { count: 1, nonce: 7 }],
        settings: Default::default(),
        closed: None,
        vitals: Default::default(),
        longest: Vec::new(),
        lb_list: None,
        lb_ports: vec![Default::default()],
        driver: cluster::control::DriverCounts { refused_messages: 1, ..Default::default() },
    }
}

/// Every control message, as JSON.
pub(crate) fn controls() -> Vec<Vec<u8>> {
    let address: SocketAddr = "127.0.0.1:6001".parse().expect("an address");
    let folder = FolderId(5);
    let cluster = ClusterId(6);
    let id = ServerId(1);
    let info = || MemberInfo {
        folder,
        name: "srv-1".to_owned(),
        peer: address,
        client: address,
        incarnation: None,
        standby: false,
    };
    let record = MemberRecord { id, voter: true, info: info() };
    let report = report(cluster, &record);
    let parties = [
        Party::LoadBalancer {
            name: "lb-1".to_owned(),
            client: address,
            process: 7,
            sentinel: None,
        },
        Party::Member {
            cluster,
            id,
            folder,
            peer: address,
            incarnations: vec![Incarnation { count: 1, nonce: 7 }],
            disk: Some(Reached { term: 2, log_term: 1, index: 9 }),
        },
        Party::Fresh { folder },
        Party::Operator { name: "backup".to_owned() },
    ];
    let mut all: Vec<Vec<u8>> = parties
        .into_iter()
        .map(|from| serde_json::to_vec(&Hello::new(from)).expect("is JSON"))
        .collect();
    let to_lb = [
        ToLb::Report(Box::new(report)),
        ToLb::Goodbye,
        ToLb::Admitted { folder, result: Ok(id) },
        ToLb::Admitted { folder, result: Err("no".to_owned()) },
    ];
    all.extend(to_lb.iter().map(|message| serde_json::to_vec(message).expect("is JSON")));
    let to_server = [
        ToServer::Campaign { term: 3 },
        ToServer::RegisterWith { lb: ([127, 0, 0, 1], 5003).into() },
        ToServer::Registered { lb: "lb-1".to_owned(), cluster: None, waiting_for: None },
        ToServer::Refused { why: "no".to_owned(), cluster: Some(ClusterId(5)), dismissed: true },
        ToServer::Whereabouts { members: vec![(ServerId(1), ([127, 0, 0, 1], 6001).into())] },
        ToServer::Adopt {
            cluster,
            id,
            voters: vec![record],
            campaign: true,
            formats: vec![(id, 7)],
        },
        ToServer::Admit { info: info(), incarnations: vec![Incarnation { count: 7, nonce: 1 }] },
    ];
    all.extend(to_server.iter().map(|message| serde_json::to_vec(message).expect("is JSON")));
    all.extend(controls_of_servers(address));
    all
}

/// Every control message between servers.
fn controls_of_servers(lb: SocketAddr) -> impl Iterator<Item = Vec<u8>> {
    let messages = [
        ToPeer::Order { lb, order: Box::new(ToServer::Campaign { term: 3 }) },
        ToPeer::Answer { lb, answer: Box::new(ToLb::Goodbye) },
        ToPeer::Backups(cluster::control::Backups::every(3600)),
        ToPeer::BackUp,
        ToPeer::FindBackup(cluster::control::WrittenBackup { taken_ms: 9, bytes: 7 }),
        ToPeer::BackupLocation { is_unshared: true },
        ToPeer::DiskLimit { bytes: 9 },
        ToPeer::TooSlow { term: 3 },
        ToPeer::Options { confirmed: Some(3), differing: [("keep".into(), "3".into())].into() },
        ToPeer::Settings { settings: Box::default() },
        ToPeer::Ping { sent_us: 7, to_majority: true },
        ToPeer::Pong { sent_us: 7, majority_us: Some(300) },
        ToPeer::AskTime { term: 3, sent_us: 7, time_ms: Some(9) },
        ToPeer::Time { term: 3, sent_us: 7, wall_ms: 9, steady_ms: 9, told_ms: 9 },
    ];
    messages.into_iter().map(|message| serde_json::to_vec(&message).expect("is JSON"))
}

pub(crate) fn configs() -> Vec<Vec<u8>> {
    let texts = [
        r#"{"object": {"total": 2, "Servers": [
            {"mypid": 1, "url": "127.0.0.1:6001"},
            {"mypid": 2, "url": "[::1]:6002", "client": "0.0.0.0:11211"}]}}"#,
        r#"{"Ser": {"1": "127.0.0.1:6001", "10": "127.0.0.1:6010"}}"#,
        r#"{"Ser": {}, "object": null, "x": [1e999, -0, "\ud800"]}"#,
    ];
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
