use model::version::NEWEST;

use super::*;

#[test]
fn expected_servers_become_the_first_voters_and_the_first_to_register_campaigns() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    // The names determine the ids, and the registration order determines which server campaigns.
    world.connect(&mut two);
    assert_eq!(world.waiting_for(&two).as_deref(), Some("1 more server"));
    world.pass(250, &[&two]);
    world.connect(&mut one);
    assert!(world.waiting_for(&one).unwrap().contains("a second"));
    assert!(world.waiting_for(&two).unwrap().contains("a second"), "it is told of the change");

    world.pass(700, &[&one, &two]);
    assert_eq!(world.sent, [], "too early");
    world.pass(50, &[&one, &two]);
    let expected = vec![record(2, 2, true), record(1, 1, true)];
    assert_eq!(
        world.sent.iter().map(|(link, _)| *link).collect::<Vec<_>>(),
        [one.link, two.link],
        "nothing else is said, and the one that campaigns is told last"
    );
    assert_eq!(
        world.adoption(&two),
        Some(ToServer::Adopt {
            cluster: CLUSTER,
            id: ServerId(2),
            voters: expected.clone(),
            formats: vec![(ServerId(2), NEWEST), (ServerId(1), NEWEST)],
            campaign: true
        })
    );
    assert_eq!(
        world.adoption(&one),
        Some(ToServer::Adopt {
            cluster: CLUSTER,
            id: ServerId(1),
            voters: expected.clone(),
            formats: vec![(ServerId(2), NEWEST), (ServerId(1), NEWEST)],
            campaign: false
        })
    );
    let formed = SavedState { cluster: Some(CLUSTER), voters: expected, ..SavedState::default() };
    assert_eq!(world.disk, formed);
}

#[test]
fn duplicate_registration_counts_as_one_server() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    world.connect(&mut one);
    let first_link = one.link;
    world.connect(&mut one);
    assert_eq!(world.closed, [first_link], "the newer link replaces the older one");
    world.pass(3000, &[&one]);
    assert_eq!(world.balancer.cluster(), None, "one server twice is not two servers");
    assert_eq!(world.waiting_for(&one).as_deref(), Some("1 more server"));
}

#[test]
fn a_server_that_left_does_not_count() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    world.connect(&mut one);
    world.connect(&mut two);
    world.break_link(&one);
    world.pass(2000, &[&two]);
    assert_eq!(world.balancer.cluster(), None);
    world.connect(&mut one);
    assert!(world.adoption(&one).is_some());
    assert!(world.adoption(&two).is_some());
}

#[test]
fn lost_adoption_is_retried_until_a_report_confirms_it() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(1000, &[&one, &two]);
    let adopt = world.adoption(&one).unwrap();
    one.adopt(&adopt);
    assert!(world.adoption(&two).is_some());
    world.pass(450, &[&one, &two]);
    assert_eq!(world.adoption(&two), None);
    world.pass(50, &[&one, &two]);
    let again = world.adoption(&two).unwrap();
    two.adopt(&again);
    world.pass(2000, &[&one, &two]);
    assert_eq!(world.adoption(&one), None);
    assert_eq!(world.adoption(&two), None);
}

#[test]
fn a_restart_in_the_middle_finishes_the_same_bootstrap() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(1000, &[&one, &two]);
    let mut before = (world.adoption(&one), world.adoption(&two));
    // After the restart, the second server is adopted before the first has reported its format.
    if let Some(ToServer::Adopt { formats, .. }) = &mut before.1 {
        formats.retain(|(id, _)| *id == ServerId(2));
    }

    // Neither adoption arrived. After the restart, server 2 reconnects before server 1, and a third
    // server connects before both.
    let mut world = world.restart(2);
    let mut three = Server::fresh(3);
    world.connect(&mut three);
    world.connect(&mut two);
    world.connect(&mut one);
    assert_eq!((world.adoption(&one), world.adoption(&two)), before);
    world.pass(3000, &[&one, &two, &three]);
    assert_eq!(world.adoption(&three), None);
}

#[test]
fn a_restart_between_two_adoptions_completes_the_second() {
    let mut world = World::new(2);
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(1000, &[&one, &two]);
    let adopt = world.adoption(&one).unwrap();
    one.adopt(&adopt);

    for saved in [world.disk.clone(), SavedState::default()] {
        let mut world = World::with_saved_state(2, saved);
        let mut two = two.clone();
        let mut one = one.clone();
        world.connect(&mut one);
        world.connect(&mut two);
        let expected = ToServer::Adopt {
            cluster: CLUSTER,
            id: ServerId(2),
            voters: voters(2),
            formats: vec![(ServerId(1), NEWEST), (ServerId(2), NEWEST)],
            campaign: false,
        };
        assert_eq!(world.adoption(&two), Some(expected), "with or without its memory");
    }
}

#[test]
fn no_server_is_adopted_before_the_state_is_durable() {
    let mut world = World::new(2);
    world.disk_works = false;
    let mut one = Server::fresh(1);
    let mut two = Server::fresh(2);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(3000, &[&one, &two]);
    assert_eq!(world.adoption(&one), None);
    assert!(world.waiting_for(&two).unwrap().contains("disk"));
    assert!(
        world.balancer.events().iter().any(|event| event.text.contains("no space left")),
        "{:?}",
        world.balancer.events()
    );
    world.disk_works = true;
    world.pass(1000, &[&one, &two]);
    assert!(world.adoption(&one).is_some());
    assert_eq!(world.disk.voters, voters(2));
}

#[test]
fn unsaved_new_cluster_yields_to_an_existing_cluster() {
    let mut world = World::new(2);
    world.disk_works = false;
    let mut one = Server::fresh(11);
    let mut two = Server::fresh(12);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(2000, &[&one, &two]);
    let mut old = Server::leader(1, 5, &voters(3));
    old.report.member = Some((OTHER_CLUSTER, ServerId(1)));
    world.connect(&mut old);
    world.disk_works = true;
    world.pass(2000, &[&one, &two, &old]);
    assert_eq!(world.refusal(&old), None);
    let expected = SavedState { cluster: Some(OTHER_CLUSTER), ..SavedState::default() };
    assert_eq!(world.disk, expected);
    assert_eq!(world.rotation(), [1]);
}

#[test]
fn member_report_during_bootstrap_wait_prevents_a_new_cluster() {
    let mut world = World::new(2);
    let mut one = Server::fresh(11);
    let mut two = Server::fresh(12);
    world.connect(&mut one);
    world.connect(&mut two);
    world.pass(900, &[&one, &two]);
    let mut old = Server::follower(1, 5, &voters(3));
    old.report.member = Some((OTHER_CLUSTER, ServerId(1)));
    world.connect(&mut old);
    world.pass(5000, &[&one, &two, &old]);
    assert_eq!(world.balancer.cluster(), Some(OTHER_CLUSTER));
    assert_eq!(world.disk.cluster, Some(OTHER_CLUSTER), "and it is remembered");
    let waiting_for = world.waiting_for(&one).unwrap();
    assert!(waiting_for.contains("a leader of cluster"), "{waiting_for}");
    assert!(world.sent.iter().all(|(_, message)| !matches!(message, ToServer::Adopt { .. })));
}

#[test]
fn a_remembered_cluster_is_never_replaced() {
    let cluster = Some(OTHER_CLUSTER);
    let saved = SavedState { cluster, voters: voters(2), ..SavedState::default() };
    let mut world = World::with_saved_state(2, saved.clone());
    let mut three = Server::fresh(3);
    let mut four = Server::fresh(4);
    world.connect(&mut three);
    world.connect(&mut four);
    world.pass(60_000, &[&three, &four]);
    assert!(world.sent.iter().all(|(_, message)| !matches!(message, ToServer::Adopt { .. })));
    assert_eq!(world.balancer.cluster(), Some(OTHER_CLUSTER));
    assert_eq!(world.disk, saved);
    let waiting_for = world.waiting_for(&three).unwrap();
    assert!(waiting_for.contains(&OTHER_CLUSTER.to_string()), "{waiting_for}");
}

#[test]
fn removed_initial_voter_is_not_adopted() {
    let saved = SavedState { cluster: Some(CLUSTER), voters: voters(3), ..SavedState::default() };
    let mut world = World::with_saved_state(3, saved);
    let mut one = Server::follower(1, 4, &voters(2));
    let mut three = Server::fresh(3);
    world.connect(&mut one);
    world.connect(&mut three);
    world.pass(1000, &[&one, &three]);
    assert_eq!(world.adoption(&three), None, "the members no longer know it");
}

#[test]
fn one_server_is_enough_when_one_is_expected() {
    let mut world = World::new(1);
    let mut one = Server::fresh(1);
    world.connect(&mut one);
    world.pass(1000, &[&one]);
    let adopt = world.adoption(&one);
    assert!(matches!(adopt, Some(ToServer::Adopt { campaign: true, .. })), "{adopt:?}");
}
