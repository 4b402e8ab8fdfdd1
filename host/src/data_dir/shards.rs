//! The data directories of a deployment that runs on one machine.
//!
//! The first shard uses the data directory itself. Each further shard has a data directory of its
//! own inside it, such as `shard-2`.

use std::path::Path;

use anyhow::Context;

use super::DataDir;
use crate::output::CommandResult;

impl DataDir {
    /// Returns whether `path` is named like the data directory of a further shard.
    pub fn is_shard_name(path: &Path) -> bool {
        let number = || path.file_name()?.to_str()?.strip_prefix("shard-")?.parse::<u16>().ok();
        number().is_some_and(|number| number >= 2)
    }

    /// Iterates over the data directories of shard 2 and later.
    pub fn further_shards(&self) -> impl Iterator<Item = DataDir> {
        (2..).map(|number| self.shard(number)).take_while(|shard| shard.dir.is_dir())
    }

    /// Returns the data directory of a further shard, creating it if necessary.
    pub fn create_shard(&self, number: u16) -> CommandResult<DataDir> {
        DataDir::create(&self.shard(number).dir)
    }

    /// Returns the data directories of all other shards on this machine.
    pub(crate) fn sibling_shards(&self) -> Vec<DataDir> {
        let first = self.first_shard();
        let further = first.as_ref().unwrap_or(self).further_shards();
        further.filter(|shard| shard.dir != self.dir).chain(first.clone()).collect()
    }

    /// If this is a further shard without a cluster key, links to that of the first shard. A
    /// rotation of that key then covers all shards.
    pub(super) fn link_shared_key(&self) -> CommandResult {
        let link = self.own_key_file();
        if self.first_shard().is_some_and(|it| it.own_key_file().exists()) && !link.exists() {
            std::os::unix::fs::symlink("../cluster.key", &link)
                .with_context(|| format!("cannot create the link {}", link.display()))?;
        }
        Ok(())
    }

    /// Returns the enclosing data directory, if this is a further shard.
    fn first_shard(&self) -> Option<DataDir> {
        let parent = DataDir { dir: self.dir.parent()?.to_owned() };
        (DataDir::is_shard_name(&self.dir) && parent.lock_file().exists()).then_some(parent)
    }

    fn shard(&self, number: u16) -> DataDir {
        DataDir { dir: self.dir.join(format!("shard-{number}")) }
    }
}
