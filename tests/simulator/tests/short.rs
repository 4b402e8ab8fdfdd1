//! The simulations of every `cargo test`. `long` and `cargo simulate` play many more.

use simulator::{Options, on_a_runner};

#[test]
fn the_first_seeds_break_no_rule() {
    for seed in 1..=3 {
        let report = on_a_runner(Options::of_seed(seed));
        assert!(report.requests > 0 && report.violation.is_none(), "seed {seed}: {report:?}");
    }
}
