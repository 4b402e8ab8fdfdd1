use super::*;

fn record(id: u64) -> MemberRecord {
    let address = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
    let (peer, client) = (address(6000 + id), address(7000 + id));
    let (folder, name) = (FolderId(u128::from(id)), format!("srv-{id}"));
    let info = MemberInfo { folder, name, peer, client, incarnation: None };
    MemberRecord { id: ServerId(id), voter: id != 3, info }
}

fn report(id: u64, term: u64, leader: Option<u64>) -> Report {
    Report {
        member: Some((ClusterId(9), ServerId(id))),
        role: Role::Follower,
        term,
        leader: leader.map(ServerId),
        last_index: 10 * id,
        commit_index: id,
        members: (1..=4).map(record).collect(),
        ..Report::fresh(record(id).info, id as u32)
    }
}

#[test]
fn the_newest_term_says_who_leads() {
    // The third has heard of a later election, and of no leader yet.
    let reports = [report(1, 4, Some(1)), report(2, 5, Some(2)), report(3, 6, None)];
    let status = Status::of_servers(&reports);
    assert_eq!((status.cluster, status.leader.as_deref()), (Some(ClusterId(9)), Some("srv-2")));
    let lag = |name: &str| status.servers[name].said.as_ref().unwrap().lag;
    assert_eq!((lag("srv-1"), lag("srv-2")), (Some(10), Some(0)));
    assert_eq!(status.servers["srv-3"].vote, Some(Vote::Learner));
    let unheard = &status.servers["srv-4"];
    assert_eq!((unheard.state, unheard.id), (State::Silent, Some(ServerId(4))));
    assert_eq!(Status::of_servers(&[]).servers.len(), 0);
}

#[test]
fn a_live_server_has_its_own_name() {
    let (gone, mut live) = (report(1, 1, None), report(5, 1, None));
    live.info.name = "srv-1".to_owned();
    let heard = [(&gone, State::Silent), (&live, State::Live)];
    let heard = heard.map(|(report, state)| Heard { report, state, ago: Duration::ZERO });
    let servers = servers(&heard, &live.members, None);
    assert_eq!(servers["srv-1"].folder, live.info.folder);
    assert_eq!(servers["srv-1#1"].folder, gone.info.folder);
    assert_eq!(servers["srv-1"].vote, Some(Vote::Removed));
}

#[test]
fn it_is_read_as_it_is_written() {
    let status = Status::of_servers(&[report(1, 4, Some(1))]);
    let text = serde_json::to_string(&status).unwrap();
    assert!(text.contains(r#""state":"live","role":"follower","id":1,"vote":"voter""#), "{text}");
    assert_eq!(serde_json::from_str::<Status>(&text).unwrap(), status);
}
