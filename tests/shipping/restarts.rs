//! `store restart` with the nodes of an earlier release.

use support::background::Background;
use support::process::run;
use support::releases::{ROLLING, Release};

#[test]
fn a_node_of_an_earlier_release_is_stopped_and_started() {
    for old in ROLLING.into_iter().filter_map(Release::programs) {
        let home = Background::new();
        let ip = home.lb.ip().to_string();
        run(&old.store, home.cwd(), &["up", "--servers", "1", "--ip", &ip]).expect(0);
        home.client("set kept 1").expect(0);
        home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
        home.client("get kept").expect(0).says("kept 1");
    }
}
