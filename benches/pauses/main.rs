//! Measures how long clients and operators wait when a node fails or becomes slow.
//!
//! Each table of results takes up to a few minutes. Run the benchmark on an otherwise idle machine:
//!
//! ```text
//! cargo bench --bench pauses -- failovers commands slow-servers slow-networks regions
//! ```

mod commands;
mod failovers;
mod onset;
mod regions;
mod slow_networks;
mod slow_servers;

const TABLES: [(&str, fn()); 5] = [
    ("failovers", failovers::measure),
    ("commands", commands::measure),
    ("slow-servers", slow_servers::measure),
    ("slow-networks", slow_networks::measure),
    ("regions", regions::measure),
];

fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let is_named = |name| arguments.iter().any(|argument| argument == name);
    let chosen: Vec<_> = TABLES.into_iter().filter(|(name, _)| is_named(*name)).collect();
    if chosen.is_empty() {
        eprintln!("Name a table: {}", TABLES.map(|(name, _)| name).join(", "));
    }
    for (_, measure) in chosen {
        measure();
    }
}
