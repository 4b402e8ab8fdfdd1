use cluster::control::Incarnation;

use super::*;

/// A change that makes a server invalid, and text that the refusal must contain.
type Case = (fn(&mut MemberInfo), &'static str);

/// Checks that the server is refused with a reason, is not counted, and loses its link.
fn assert_refused(world: &mut World, server: &Server, words: &[&str]) {
    let why = world.refusal(server).expect("it was not refused");
    for word in words {
        assert!(why.contains(word), "{why:?} lacks {word:?}");
    }
    assert!(
        world.balancer.events().iter().any(|event| event.text.contains(&why)),
        "the reason is on both sides"
    );
    world.report(server);
    assert_eq!(world.refusal(server), None, "said once");
    world.pass(1000, &[]);
    assert!(world.closed.contains(&server.link));
}

#[test]
fn refuses_a_server_of_another_cluster() {
    let mut world = World::new(2);
    let mut one = Server::leader(1, 3, &voters(2));
    world.connect(&mut one);
    let mut stray = Server::leader(4, 9, &voters(2));
    stray.report.member = Some((OTHER_CLUSTER, ServerId(4)));
    world.connect(&mut stray);
    assert_eq!(world.rotation(), [1]);
    assert_refused(&mut world, &stray, &[&CLUSTER.to_string(), &OTHER_CLUSTER.to_string()]);
    assert_eq!(world.disk.cluster, Some(CLUSTER));
}

#[test]
fn refuses_an_id_owned_by_another_directory() {
    let mut world = World::new(2);
    let mut one = Server::leader(1, 3, &voters(2));
    world.connect(&mut one);
    // Server 2 is not running.
    let mut impostor = Server::follower(2, 3, &voters(2));
    impostor.report.info = info(8);
    world.connect(&mut impostor);
    assert_refused(&mut world, &impostor, &["id 2", "srv-2", "empty directory"]);
}

#[test]
fn refuses_a_duplicate_live_id_without_a_leader() {
    let mut world = World::new(2);
    let mut two = Server::follower(2, 3, &voters(2));
    world.connect(&mut two);
    let mut impostor = Server::follower(2, 3, &voters(2));
    impostor.report.info = info(8);
    world.connect(&mut impostor);
    assert_eq!(world.refusal(&impostor), None, "two might have died a moment ago");
    world.pass(500, &[&two, &impostor]);
    assert_refused(&mut world, &impostor, &["the id 2", "live server srv-2"]);
    assert_eq!(world.balancer.registry().len(), 1);
}

#[test]
fn refuses_a_copy_of_a_live_directory() {
    let mut world = World::new(2);
    let mut one = Server::leader(1, 3, &voters(2));
    world.connect(&mut one);
    let mut copy = one.clone();
    copy.report.info.peer = "127.0.0.1:6999".parse().unwrap();
    copy.report.info.client = "127.0.0.1:7999".parse().unwrap();
    world.connect(&mut copy);
    world.pass(500, &[&one, &copy]);
    assert_refused(&mut world, &copy, &["copy", "srv-1", "127.0.0.1:6001"]);
    world.report(&one);
    assert_eq!(world.rotation(), [1]);
}

#[test]
fn accepts_a_moved_server_once_its_old_process_is_silent() {
    let mut world = World::new(2);
    let mut one = Server::leader(1, 3, &voters(2));
    world.connect(&mut one);
    one.report.info.peer = "127.0.0.1:6999".parse().unwrap();
    one.report.info.client = "127.0.0.1:7999".parse().unwrap();
    world.connect(&mut one);
    assert_eq!(world.received(&one), []);
    world.pass(1250, &[&one]);
    assert_eq!(world.refusal(&one), None);
    assert_eq!(world.rotation(), [999]);
    assert_eq!(world.balancer.registry().len(), 1);
}

#[test]
fn refuses_names_and_addresses_of_live_servers() {
    let cases: [Case; 3] = [
        (|info| info.name = "srv-1".to_owned(), "name srv-1"),
        (|info| info.peer = "127.0.0.1:6001".parse().unwrap(), "UDP address 127.0.0.1:6001"),
        (|info| info.client = "127.0.0.1:7001".parse().unwrap(), "client address 127.0.0.1:7001"),
    ];
    for (change, words) in cases {
        let mut world = World::new(3);
        let mut one = Server::fresh(1);
        world.connect(&mut one);
        let mut later = Server::fresh(2);
        change(&mut later.report.info);
        world.connect(&mut later);
        world.pass(500, &[&one, &later]);
        assert_refused(&mut world, &later, &[words, "srv-1"]);
        assert_eq!(world.balancer.registry().len(), 1);
    }
}

#[test]
fn accepts_a_wiped_server_once_its_old_process_is_silent() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    world.connect(&mut one);
    let mut wiped = one.clone();
    wiped.report.info.folder = FolderId(77);
    world.connect(&mut wiped);
    world.pass(1250, &[&wiped]);
    assert_eq!(world.waiting_for(&wiped).as_deref(), Some("1 more server"));
    assert_eq!(world.stat("server.srv-1.state").as_deref(), Some("fresh"));
    assert_eq!(world.balancer.registry().len(), 1, "its ghost does not come back");
}

#[test]
fn refuses_unusable_names_and_addresses() {
    let cases: [Case; 5] = [
        (|info| info.name = String::new(), "--name"),
        (|info| info.name = "two words".to_owned(), "--name"),
        (|info| info.name = "n".repeat(65), "64"),
        (|info| info.client = "0.0.0.0:7001".parse().unwrap(), "0.0.0.0:7001"),
        (|info| info.peer = "127.0.0.1:0".parse().unwrap(), "127.0.0.1:0"),
    ];
    for (change, words) in cases {
        let mut world = World::new(2);
        let mut server = Server::fresh(1);
        change(&mut server.report.info);
        world.connect(&mut server);
        assert_refused(&mut world, &server, &[words]);
    }
}

#[test]
fn refuses_two_directories_on_one_link() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    world.connect(&mut one);
    let mut two = Server::fresh(2);
    two.link = one.link;
    world.report(&two);
    assert_refused(&mut world, &two, &["a link for each directory"]);
    assert_eq!(world.stat("server.srv-1.state").as_deref(), Some("stopped"));
}

#[test]
fn another_load_balancer_is_turned_away() {
    let mut world = World::new(2);
    let remote = "127.0.0.1:5001".parse().unwrap();
    let from =
        Party::LoadBalancer { name: "lb-2".to_owned(), client: remote, process: 2, sentinel: None };
    let hello = Hello::new(from);
    world.handle(Input::Opened { link: LinkId(5), remote, hello });
    assert_eq!(world.closed, [LinkId(5)]);
}

#[test]
fn refuses_a_directory_with_a_stale_incarnation() {
    let incarnation = |count, nonce| Incarnation { count, nonce };
    let mut members = voters(3);
    members[1].info.incarnation = Some(incarnation(5, 1));
    for (chain, words) in [
        (vec![incarnation(4, 1), incarnation(5, 2)], "a copy of the directory"),
        (vec![incarnation(3, 1), incarnation(4, 1)], "an older state of the directory"),
        (Vec::new(), "an older state of the directory"),
    ] {
        let mut world = World::new(3);
        // This does not depend on whether the other server is alive.
        world.connect(&mut Server::leader(1, 3, &members));
        let mut copy = Server::follower(2, 3, &members);
        copy.report.incarnations = chain;
        world.connect(&mut copy);
        assert_refused(&mut world, &copy, &[words, "server 2 (srv-2)", "move this directory away"]);
    }
    // A restart of the recorded incarnation is accepted, and causes no request to the leader.
    let mut world = World::new(3);
    let mut leader = Server::leader(1, 3, &members);
    world.connect(&mut leader);
    let mut two = Server::follower(2, 3, &members);
    two.report.incarnations = vec![incarnation(4, 1), incarnation(5, 1), incarnation(6, 3)];
    two.report.info.incarnation = Some(incarnation(6, 3));
    world.connect(&mut two);
    assert_eq!(world.refusal(&two), None);
    world.pass(3_000, &[&leader, &two]);
    let admissions = world.received(&leader);
    assert!(!admissions.iter().any(|message| matches!(message, ToServer::Admit { .. })));
}

/// Followers report the committed membership with its incarnations.
#[test]
fn refuses_a_copied_directory_while_the_leader_is_unreachable() {
    let incarnation = |count, nonce| Incarnation { count, nonce };
    let mut members = voters(3);
    members[1].info.incarnation = Some(incarnation(5, 1));
    let mut world = World::new(3);
    let mut three = Server::follower(3, 3, &members);
    three.report.leader = Some(ServerId(1));
    world.connect(&mut three);
    let mut copy = Server::follower(2, 3, &voters(3));
    copy.report.info.peer.set_port(6999);
    copy.report.incarnations = vec![incarnation(4, 1), incarnation(5, 2), incarnation(6, 2)];
    world.connect(&mut copy);
    assert_refused(&mut world, &copy, &["a copy of the directory", "server 2 (srv-2)"]);
    assert!(world.received(&three).iter().all(|told| !matches!(told, ToServer::Admit { .. })));
}
