//! Simulated threads for long transactions. They finish instantly unless a test makes them slow.

use super::Cluster;

impl Cluster {
    pub(in crate::requests::tests) fn slow_threads(&mut self, id: u64) {
        self.server(id).slow_threads = true;
    }

    /// Runs a server's pending tasks, and returns how many there were.
    pub(in crate::requests::tests) fn run_tasks(&mut self, id: u64) -> usize {
        let now = self.now_at(id);
        let server = self.server(id);
        let count = server.actions.tasks.len();
        for task in server.actions.tasks.drain(..) {
            server.driver.handle_task_result(now, *task.run());
        }
        count
    }

    /// Simulates slow transactions: every server renews its budget for transactions only when the
    /// clock advances, instead of after each turn.
    pub(in crate::requests::tests) fn slow_transactions(&mut self) {
        let now = self.now.mono_us;
        self.servers.iter_mut().for_each(|server| server.renewed_at = Some(now));
    }

    /// Lets a server handle inputs between the turns in which it applies a backlog.
    pub(in crate::requests::tests) fn slow_apply(&mut self, id: u64) {
        self.server(id).slow_apply = true;
    }

    pub(super) fn tick_threads(&mut self, id: u64) {
        if !self.server(id).slow_threads {
            self.run_tasks(id);
        }
        let now = self.now_at(id);
        self.driver(id).advance_long_transactions(now);
    }
}
