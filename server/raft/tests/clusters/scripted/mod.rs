//! The cluster that runs the scripts in `tests/scripts`.
//!
//! The script controls every event. Each replica has its own clock, messages stay in flight until
//! the script delivers them, and the script can suspend a disk.

mod cluster;
mod command;
mod machine;
mod peers;
mod print;
mod raw;
mod scripts;

use cluster::Cluster;
use machine::Cmd;
