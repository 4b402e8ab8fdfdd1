//! Runs the nodes of one machine.

pub mod data_dir;
pub mod node;
pub mod operator;
pub mod options;
pub mod output;
pub mod process;
pub mod supervisor;
