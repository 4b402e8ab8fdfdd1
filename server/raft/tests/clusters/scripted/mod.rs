//! The cluster for the scripts in `tests/scripts`. Nothing happens by itself: each replica has its
//! own clock, messages wait until they are delivered, and disks can be held.

mod cluster;
mod command;
mod machine;
mod peers;
mod print;
mod raw;
mod scripts;

use cluster::Cluster;
use machine::Cmd;
