//! The options that identify a command's data directory and cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use client_tools::lbs::LbNames;
use config::values::{DEFAULT_DIR, resolve_data_dir};

use crate::data_dir::DataDir;

/// The `--dir` option, shared by all commands that use a data directory.
#[derive(Args, Clone, Debug)]
pub struct DataDirArgs {
    /// Data directory, which has a subdirectory for each node [default: the variable STORE_DIR, or
    /// store-data]
    #[arg(long, value_parser = PathBufValueParser::new().map(resolve_data_dir))]
    pub dir: Option<PathBuf>,
}

impl DataDirArgs {
    /// Returns the given data directory, or the default one.
    pub fn dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR))
    }

    /// Returns whether a directory was specified, rather than defaulted.
    pub fn is_given(&self) -> bool {
        self.dir.is_some()
    }
}

/// The options that identify the cluster that a command operates on.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("lb", |argument| argument.help(
    "Load balancers to ask, e.g. `a:5002,b` [default: see `store --help`]"
)))]
pub struct ClusterArgs {
    /// The cluster's load balancers.
    #[command(flatten)]
    pub lbs: LbNames,
    /// A data directory that knows the cluster.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
}

impl ClusterArgs {
    /// Identifies the cluster whose nodes are in `data_dir`.
    pub fn in_dir(data_dir: &DataDir) -> ClusterArgs {
        let data_dir = DataDirArgs { dir: Some(data_dir.dir().to_owned()) };
        ClusterArgs { lbs: LbNames::default(), data_dir }
    }

    /// Identifies the cluster whose load balancers serve clients at `lbs`, and that has the same
    /// cluster key as this one.
    #[must_use]
    pub fn at(&self, lbs: &[SocketAddr]) -> ClusterArgs {
        ClusterArgs { lbs: lbs.iter().copied().collect(), data_dir: self.data_dir.clone() }
    }
}
