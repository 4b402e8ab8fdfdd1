//! Helpers that control the clocks of a test cluster.

use state::keystore::sessions::{LONGEST_PAUSE_MS, SESSION_TTL_MS};

use super::*;

impl Cluster {
    /// Notifies a server's followers if it made progress in the last step, as the control loop
    /// does.
    pub(super) fn tell_progress(&mut self, id: u64) {
        let now = self.now;
        let step = Duration::from_millis(STEP_MS);
        if self.driver(id).local.progress.at.is_some_and(|at| at + step >= now.mono()) {
            for peer in self.driver(id).local.progress_recipients().collect::<Vec<_>>() {
                if !self.cut.contains(&(id, peer.0)) {
                    self.driver(peer.0).handle_progress(now, NodeId(id));
                }
            }
        }
    }

    pub(in crate::requests::tests) fn now(&self) -> Now {
        self.now
    }

    pub(in crate::requests::tests) fn set_wall_clock(&mut self, wall_ms: u64) {
        self.now.wall_ms = wall_ms;
    }

    /// Sets all wall clocks to `wall_ms`, and makes the leader query them.
    pub(in crate::requests::tests) fn jump_clocks(&mut self, wall_ms: u64) {
        self.set_wall_clock(wall_ms);
        let count = self.servers.len() as u64;
        for server in &mut self.servers {
            (1..=count).for_each(|peer| server.driver.local.clock.peer_connected(NodeId(peer)));
        }
        self.run();
    }

    /// Writes through the leader while advancing the clocks, until all unused sessions have
    /// expired.
    pub(in crate::requests::tests) fn outlive_sessions(&mut self, leader: u64) {
        for _ in 0..=SESSION_TTL_MS / LONGEST_PAUSE_MS {
            self.jump_clocks(self.now.wall_ms + SESSION_TTL_MS);
            self.play(leader, "set hour 0 0 1\r\n1\r\n").expect("STORED\r\n");
        }
    }

    /// Returns the time as seen by server `id`.
    pub(in crate::requests::tests) fn now_at(&self, id: u64) -> Now {
        let ahead_ms = self.servers[id as usize - 1].wall_ahead_ms;
        Now { wall_ms: self.now.wall_ms.saturating_add_signed(ahead_ms), ..self.now }
    }

    /// Sets how far the wall clock of server `id` is ahead of the true time.
    pub(in crate::requests::tests) fn set_ahead(&mut self, id: u64, ahead_ms: i64) {
        self.server(id).wall_ahead_ms = ahead_ms;
    }
}
