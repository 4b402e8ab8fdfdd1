//! The configuration of a host and its nodes. Each source is parsed once, into typed values that know
//! their [`Origin`].
//!
//! ```text
//! flags, variables, TOML, redis.conf --sources::parse--> HostConfig --+
//!                                                                     +--resolve--> a node's Config
//! the options that the node remembers ----------------> Record -------+
//! ```
//!
//! | module | contents |
//! | --- | --- |
//! | `sources` | reads a command line, with its variables and files |
//! | `redis` | Redis's directives, and the options that they stand for |
//! | `precedence` | which value counts |
//! | `record` | options as text, for a node's directory and for other processes |
//! | `config` | the typed values |
//! | `config_file` | the TOML file |
//! | `piped` | files that can be read only once |
//! | `commands` | which command takes which options |
//! | `options`, `key` | one row for each option, and the columns of a row |
//! | `values`, `error` | the parsers of values, and their error |

mod commands;
mod config;
mod config_file;
mod error;
mod key;
pub mod options;
mod piped;
mod precedence;
mod record;
mod redis;
pub mod sources;
pub mod values;

pub use commands::Starter;
pub use config::Config;
pub use error::Error;
pub use key::{Definition, Key, NodeKind, Origin, Value};
pub use piped::PIPED_CONFIG;
pub use precedence::{resolve, resume};
pub use record::Record;
pub use redis::RedisConfig;
pub use sources::HostConfig;
