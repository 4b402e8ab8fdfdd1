use super::*;

fn cluster_of_three(world: &mut World) -> (Server, Server, Server) {
    let members = voters(3);
    let mut one = Server::leader(1, 3, &members);
    let mut two = Server::follower(2, 3, &members);
    let mut three = Server::follower(3, 3, &members);
    world.connect(&mut one);
    world.connect(&mut two);
    world.connect(&mut three);
    (one, two, three)
}

#[test]
fn silent_server_leaves_the_rotation_after_a_second() {
    let mut world = World::new(2);
    let (one, two, three) = cluster_of_three(&mut world);
    world.pass(500, &[&one, &two, &three]);
    world.pass(950, &[&one, &two]);
    assert_eq!(world.rotation(), [1, 2, 3]);
    world.pass(50, &[&one, &two]);
    assert_eq!(world.rotation(), [1, 2]);
    assert_eq!(world.stat("server.srv-3.state").as_deref(), Some("silent"));
    assert_eq!(world.stat("server.srv-3.role").as_deref(), Some("-"));
    world.report(&three);
    assert_eq!(world.rotation(), [1, 2, 3]);
}

#[test]
fn closed_link_or_goodbye_removes_a_server_immediately() {
    let mut world = World::new(2);
    let (one, two, three) = cluster_of_three(&mut world);
    world.break_link(&three);
    assert_eq!(world.rotation(), [1, 2]);
    world.message(&two, ToLb::Goodbye);
    assert_eq!(world.rotation(), [1]);
    assert_eq!(world.stat("server.srv-2.state").as_deref(), Some("stopped"));
    world.report(&two);
    assert_eq!(world.rotation(), [1], "a report from before the goodbye");
    world.break_link(&one);
    assert!(world.rotation().is_empty());
}

#[test]
fn restarted_server_keeps_its_registry_entry() {
    let mut world = World::new(2);
    let (one, two, mut three) = cluster_of_three(&mut world);
    let old = three.clone();
    three.report.pid = 999;
    three.report.role = Role::Follower;
    // The new process registers before the old process's exit is noticed.
    world.connect(&mut three);
    assert_eq!(world.closed, [old.link]);
    let registered =
        ToServer::Registered { lb: "lb-1".to_owned(), cluster: Some(CLUSTER), waiting_for: None };
    assert_eq!(world.received(&three), [registered]);
    world.break_link(&old);
    assert_eq!(world.rotation(), [1, 2, 3], "the older link means nothing any more");
    world.pass(1000, &[&one, &two, &three]);
    assert_eq!(world.stat("server.srv-3.pid").as_deref(), Some("999"));
    assert_eq!(world.balancer.registry().len(), 3);
}

#[test]
fn flapping_server_does_not_grow_the_state() {
    let mut world = World::new(2);
    let (one, two, mut three) = cluster_of_three(&mut world);
    for _ in 0..300 {
        world.break_link(&three);
        assert_eq!(world.rotation(), [1, 2]);
        world.pass(250, &[&one, &two]);
        world.connect(&mut three);
        assert_eq!(world.rotation(), [1, 2, 3]);
    }
    assert_eq!(world.balancer.registry().len(), 3);
    assert_eq!(world.balancer.links.len(), 3);
    assert_eq!(world.balancer.events().iter().count(), crate::cluster::events::MAX_EVENTS);
    assert_eq!(world.balancer.view().version, 100 + 3 + 600, "each change counts");
}

#[test]
fn load_balancer_stall_does_not_mark_servers_silent() {
    let mut world = World::new(2);
    let (one, two, three) = cluster_of_three(&mut world);
    world.pass(500, &[&one, &two, &three]);
    world.now += Duration::from_secs(5);
    world.handle(Input::Tick);
    assert_eq!(world.rotation(), [1, 2, 3]);
    world.report(&one);
    world.report(&two);
    world.pass(300, &[&one, &two]);
    assert_eq!(world.rotation(), [1, 2], "but one that is really gone is noticed");
}

#[test]
fn lost_non_member_is_pruned() {
    let mut world = World::new(2);
    let (one, two, three) = cluster_of_three(&mut world);
    let mut guest = Server::fresh(9);
    world.connect(&mut guest);
    world.break_link(&guest);
    world.break_link(&three);
    world.pass(61_000, &[&one, &two]);
    assert_eq!(world.stat("server.srv-9.state"), None);
    assert_eq!(world.stat("server.srv-3.state").as_deref(), Some("silent"));
}

#[test]
fn links_without_a_report_are_closed() {
    let mut world = World::new(2);
    let mut mute = Server::fresh(1);
    world.open(&mut mute);
    world.pass(4950, &[]);
    assert!(world.closed.is_empty());
    world.pass(50, &[]);
    assert_eq!(world.closed, [mute.link]);
}
