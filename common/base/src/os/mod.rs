//! Interfaces to the operating system: files, sockets, name resolution, clocks, terminals and
//! systemd.

#[cfg(target_os = "linux")]
pub mod container;
pub mod dns;
pub mod files;
pub mod folder_lock;
pub mod handover;
pub mod loading;
#[cfg(target_os = "linux")]
pub mod local_hosts;
pub mod reload;
pub mod shutdown;
pub mod sockets;
pub mod sync;
pub mod systemd;
pub mod terminal;
pub mod time;
pub mod usage;
