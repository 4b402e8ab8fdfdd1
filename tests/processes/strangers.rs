//! Tests peers that have the cluster key but must not join: those with another version or cluster,
//! an unreachable address, or an ID, name or address that a live node uses. Each must be refused,
//! and both sides must learn the reason.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::control::{Hello, MemberInfo, Party, Report, Role, ToLb, ToServer, Waiting};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::version::Versions;
use support::cluster::{PATIENCE, TestCluster};
use support::ports::free_port;
use support::process::{run, store_program};
use support::{eventually, wait_for_log};
use tokio::sync::mpsc;
use transport::{ClusterKey, ConnectError, Endpoint, Lane, Link, Receive};

const OWN_FOLDER: FolderId = FolderId(0xF0);

/// A peer of this test: it has the key, and says whatever it likes.
struct Stranger {
    runtime: tokio::runtime::Runtime,
    key: ClusterKey,
    address: SocketAddr,
    socket: Option<UdpSocket>,
}

struct Messages(mpsc::UnboundedSender<ToServer>);

impl Receive for Messages {
    fn frame(&self, _lane: Lane, frame: Bytes) {
        let _ = self.0.send(serde_json::from_slice(&frame).unwrap());
    }

    fn closed(&self, _reason: String) {}
}

impl Stranger {
    fn new(cluster: &TestCluster) -> Stranger {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let key = ClusterKey::load(&cluster.home().join("cluster.key")).unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        Stranger { runtime, key, address, socket: Some(socket) }
    }

    fn info(&self) -> MemberInfo {
        let client = SocketAddr::from(([127, 0, 0, 1], free_port()));
        MemberInfo {
            folder: OWN_FOLDER,
            name: "stranger".to_owned(),
            peer: self.address,
            client,
            incarnation: None,
            standby: false,
        }
    }

    /// Why there is no link to `to`.
    fn connect(&mut self, hello: Hello, to: SocketAddr) -> Result<(), String> {
        let socket = self.socket.as_ref().unwrap().try_clone().unwrap();
        self.runtime.block_on(async {
            let endpoint = Endpoint::new(socket, &self.key, hello).unwrap();
            let error = dial(&endpoint, to).await.map(|_| ()).map_err(|error| error.to_string());
            endpoint.close().await;
            error
        })
    }

    /// Registers with a load balancer and reports until it is refused: why.
    fn report(&mut self, party: Party, lb: SocketAddr, report: &Report) -> String {
        let socket = self.socket.take().unwrap();
        let hello = Hello::new(party);
        let text = serde_json::to_vec(&ToLb::Report(Box::new(report.clone()))).unwrap();
        self.runtime.block_on(async {
            let endpoint = Endpoint::new(socket, &self.key, hello).unwrap();
            let link = dial(&endpoint, lb).await.unwrap();
            let (sender, mut messages) = mpsc::unbounded_channel();
            link.start(Arc::new(Messages(sender)));
            let refused = async {
                loop {
                    // Fails once the link is closed, with the reason on its way.
                    let _ = link.send(Lane::Control, &text);
                    let wait = tokio::time::timeout(Duration::from_millis(100), messages.recv());
                    match wait.await {
                        Ok(Some(ToServer::Refused { why, .. })) => return why,
                        Ok(Some(ToServer::Adopt { .. })) => panic!("it was taken in"),
                        Ok(Some(_)) | Err(_) => {}
                        Ok(None) => panic!("the link was closed without a reason"),
                    }
                }
            };
            let why = tokio::time::timeout(PATIENCE, refused).await.expect("a refusal");
            endpoint.close().await;
            why
        })
    }
}

/// Dials until the peer accepts or refuses. One attempt lasts only a second.
async fn dial(endpoint: &Endpoint, to: SocketAddr) -> Result<Link, ConnectError> {
    let began = Instant::now();
    loop {
        match endpoint.connect(to).await {
            Err(ConnectError::Timeout { .. }) if began.elapsed() < PATIENCE => {}
            answer => return answer.map(|(link, _)| link),
        }
    }
}

fn peer_address(cluster: &TestCluster, name: &str) -> SocketAddr {
    cluster.stat(&format!("server.{name}.peer")).parse().unwrap()
}

fn serves(cluster: &TestCluster) {
    let leader = cluster.wait_for_servers(2);
    cluster.wait_for_members(&["srv-1", "srv-2"]);
    assert_eq!(cluster.connect(&leader).set("k", "v").unwrap(), "STORED");
}

#[test]
fn a_newer_protocol_version_is_refused_by_load_balancers_and_servers() {
    let cluster = TestCluster::start(2);
    let lb = cluster.lb_server();
    let server = peer_address(&cluster, "srv-1");
    for (to, name) in [(lb, "lb-1"), (server, "srv-1")] {
        let mut stranger = Stranger::new(&cluster);
        let from = Party::Fresh { folder: OWN_FOLDER };
        let next = Versions::own().newest + 1;
        let newer = Hello { versions: Versions { oldest: next, newest: next }, from };
        let why = stranger.connect(newer, to).unwrap_err();
        assert!(why.contains("protocol version"), "{why}");
        assert!(why.contains("update the older one"), "{why}");
        let remote = stranger.address.to_string();
        wait_for_log(&cluster.home().join(name), &["WARN", "protocol version", &remote]);
    }
    serves(&cluster);
}

#[test]
fn peer_with_an_unreachable_address_is_refused() {
    let cluster = TestCluster::start(2);
    let mut stranger = Stranger::new(&cluster);
    let nowhere = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let info = MemberInfo { peer: nowhere, ..stranger.info() };
    let party = Party::Fresh { folder: OWN_FOLDER };
    let why = stranger.report(party, cluster.lb_server(), &Report::fresh(info, 1));
    for text in [&*nowhere.to_string(), "does not answer", "--sip"] {
        assert!(why.contains(text), "no `{text}` in {why}");
    }
    wait_for_log(&cluster.home().join("lb-1"), &["refused stranger", "does not answer"]);
    serves(&cluster);
}

#[test]
fn ids_and_addresses_of_live_servers_are_refused() {
    let cluster = TestCluster::start(2);
    let id: ClusterId = cluster.stat("lb.cluster").parse().unwrap();
    // Somebody's id, with another folder.
    let mut stranger = Stranger::new(&cluster);
    let member = (id, ServerId(1));
    let mut report = Report::fresh(stranger.info(), 1);
    (report.member, report.role) = (Some(member), Role::Follower);
    let cluster_id = id;
    let peer = stranger.address;
    let folder = OWN_FOLDER;
    let incarnations = Vec::new();
    let party = Party::Member {
        cluster: cluster_id,
        id: ServerId(1),
        folder,
        peer,
        incarnations,
        disk: None,
    };
    let why = stranger.report(party, cluster.lb_server(), &report);
    assert!(why.contains("the id 1") && why.contains("an empty directory"), "{why}");
    wait_for_log(&cluster.home().join("lb-1"), &["refused stranger", "the id 1"]);

    // The addresses of a server that lives, and its name.
    let owner = peer_address(&cluster, "srv-1");
    for (peer, name, text) in
        [(Some(owner), "stranger", "UDP address"), (None, "srv-1", "the name srv-1")]
    {
        let mut stranger = Stranger::new(&cluster);
        let info = stranger.info();
        let info = MemberInfo { peer: peer.unwrap_or(info.peer), name: name.to_owned(), ..info };
        let party = Party::Fresh { folder: OWN_FOLDER };
        let why = stranger.report(party, cluster.lb_server(), &Report::fresh(info, 1));
        assert!(why.contains(text) && why.contains("is taken by the live server"), "{why}");
        wait_for_log(&cluster.home().join("lb-1"), &["refused", text]);
    }
    serves(&cluster);
}

#[test]
fn a_server_of_another_cluster_is_refused() {
    let mut cluster = TestCluster::start(2);
    // Another cluster of one server, with the same key.
    let client = free_port();
    let server = free_port();
    let home = cluster.home().display().to_string();
    let dir = cluster.cwd().join("other");
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(cluster.home().join("cluster.key"), dir.join("cluster.key")).unwrap();
    let dir = dir.display().to_string();
    let store = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        run(store_program(), std::path::Path::new(&home), &words)
    };
    let other = Other(&dir);
    store(&format!("addlb --dir {dir} --cport {client} --sport {server} --expect 1")).expect(0);
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    store(&format!("addsrv --dir {dir} --name other-1 {ports}")).expect(0).says("is a voter");

    let lb = cluster.lb_server();
    // For a server that has its vote, the command waits only a second for the load balancer.
    let joined = eventually("the load balancer answers", PATIENCE, || {
        store(&format!("stop other-1 --dir {dir}")).expect(0);
        let joined = store(&format!("addsrv --dir {dir} --name other-1 --join {lb}"));
        if joined.out.contains("(no answer by UDP)") { Err(joined.out) } else { Ok(joined) }
    });
    joined
        .expect(1)
        .complains("belongs to cluster")
        .complains("register it with a load balancer of its own cluster");
    wait_for_log(&cluster.home().join("lb-1"), &["refused other-1", "belongs to cluster"]);
    wait_for_log(&std::path::Path::new(&dir).join("other-1"), &["refused this server"]);

    // A server without data that knows load balancers of both is told by one of them.
    let lbs = format!("--join {lb},127.0.0.1:{server}");
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    store(&format!("addsrv --dir {dir} --name other-2 {lbs} {ports}"));
    eventually("it ends, or is in one of them", PATIENCE, || {
        let log = std::fs::read_to_string(format!("{dir}/other-2/server.log")).unwrap();
        let told = log.contains("name load balancers of one cluster only");
        let told = told || log.contains("register it with a load balancer of its own cluster");
        told.ok_or(log)
    });

    // A member does not end because of one that cannot know it.
    cluster.stop("srv-1");
    cluster.start_server_with("srv-1", &lbs);
    wait_for_log(&cluster.home().join("srv-1"), &["ignoring a load balancer of another cluster"]);
    eventually("it serves", PATIENCE, || {
        match cluster.connect("srv-1").set("k", "v").map_err(|error| error.to_string())?.as_str() {
            "STORED" => Ok(()),
            other => Err(other.to_owned()),
        }
    });
    drop(other);
    // Nothing of it came here, or it was a server without data.
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).set("k", "v").unwrap(), "STORED");
    assert_eq!(cluster.server("srv-1").ended(), None);
}

/// Stops what runs on the folder of another cluster, however the test ends.
struct Other<'a>(&'a str);

impl Drop for Other<'_> {
    fn drop(&mut self) {
        run(store_program(), std::path::Path::new(self.0), &["down", "--dir", self.0]);
    }
}

#[test]
fn new_servers_wait_and_log_why_while_an_old_member_is_alive() {
    let mut cluster = TestCluster::start(2);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).set("before", "1").unwrap(), "STORED");
    let survivor = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    // The load balancer forgets everything, and nobody leads.
    cluster.kill_lb();
    cluster.kill9(&leader);
    for name in ["lb-memory", "lb-memory.copy"] {
        std::fs::remove_file(cluster.home().join("lb-1").join(name)).unwrap();
    }
    cluster.start_lb();
    let mut waiting = Vec::new();
    for name in ["srv-8", "srv-9"] {
        cluster.start_server(name);
        waiting.push(cluster.server(name).wait_for("the reason", |line| {
            let waiting = line["progress"]["waiting_for"].clone();
            let waiting: Waiting = serde_json::from_value(waiting).ok()?;
            waiting.what.starts_with("a leader of cluster").then_some(waiting.what)
        }));
    }
    let id = cluster.stat("lb.cluster");
    assert!(waiting.iter().all(|what| what.ends_with(&id)), "{waiting:?} in {id}");
    cluster.start_server(&leader);
    let mut all = [leader.as_str(), &survivor, "srv-8", "srv-9"];
    all.sort_unstable();
    cluster.wait_for_members(&all);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).get("before").unwrap().as_deref(), Some("1"));
}
