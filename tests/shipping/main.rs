//! Tests a release build against its environment: earlier releases, packages, Kubernetes, the
//! manual, and third-party servers. `.ci/install` installs these dependencies.
//!
//! ```text
//! cargo build-shipped
//! STORE_PROGRAMS=target/release cargo test --workspace --test shipping
//! ```

mod api_server;
mod archive;
mod certificates;
mod documents;
mod glide;
mod helm;
mod hints;
mod kubernetes;
mod memcached_migration;
mod migrate;
mod names;
mod packages;
mod platforms;
mod redis_differential;
mod redis_migration;
mod redis_tools;
mod released_api;
mod released_data;
mod released_scripts;
mod restores;
mod rolling_upgrade;
mod scheduled_backups;
mod service;
mod several_hosts;
mod spans;
