//! `store restart` with the nodes of an earlier release.

use support::background::Background;
use support::process::run;
use support::releases::Release;

pub(super) fn restart_all(from: Release) {
    let Some(old) = from.programs() else { return };
    let home = Background::new();
    let ip = home.lb.ip().to_string();
    run(&old.store, home.cwd(), &["up", "--servers", "1", "--ip", &ip]).expect(0);
    home.client("set kept 1").expect(0);
    home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
    home.client("get kept").expect(0).says("kept 1");
}
