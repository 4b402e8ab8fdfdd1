//! Provides a small real file system, a tmpfs in a private mount namespace, that tests can fill up.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::namespace::Namespace;
use super::skipped;

#[derive(Debug)]
pub struct SmallDisk {
    namespace: Namespace,
    mount: PathBuf,
}

impl SmallDisk {
    /// Mounts a disk of this size at `mount`. If that fails, prints why.
    pub fn mount(mount: &Path, mebibytes: u32) -> Option<SmallDisk> {
        std::fs::create_dir_all(mount).unwrap();
        let script = format!("mount -t tmpfs -o size={mebibytes}m none \"$0\"");
        match Namespace::hold("-m", &script, mount) {
            Ok(namespace) => Some(SmallDisk { namespace, mount: mount.to_owned() }),
            Err(why) => {
                let remedy = "Run this as root, or let users make namespaces";
                skipped("a full disk", why, remedy);
                None
            }
        }
    }

    /// The words before a command that give it access to the disk.
    pub fn prefix(&self) -> &[String] {
        self.namespace.prefix()
    }

    /// The disk as this process reaches it.
    fn outside(&self) -> PathBuf {
        let mount = self.mount.strip_prefix("/").unwrap();
        Path::new("/proc").join(self.namespace.pid().to_string()).join("root").join(mount)
    }

    /// Takes all the room that is left.
    pub fn fill(&self) {
        let mut bytes = 1 << 20;
        let path = self.outside().join("ballast");
        let mut ballast = std::fs::File::options().create(true).append(true).open(path).unwrap();
        while bytes >= 1 {
            use std::io::Write;
            if ballast.write_all(&vec![1; bytes]).is_err() {
                bytes /= 2;
            }
        }
    }

    /// Keeps the disk full while `body` runs. Otherwise servers make room by shrinking their logs.
    pub fn keep_full<T>(&self, body: impl FnOnce() -> T) -> T {
        let is_over = AtomicBool::new(false);
        self.fill();
        std::thread::scope(|scope| {
            let _stop = crate::Stop(&is_over);
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    self.fill();
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
            body()
        })
    }

    /// Takes all the room but so many bytes.
    pub fn fill_but(&self, bytes: u64) {
        self.fill();
        let ballast = std::fs::File::options().write(true).open(self.outside().join("ballast"));
        let ballast = ballast.unwrap();
        ballast.set_len(ballast.metadata().unwrap().len() - bytes).unwrap();
    }

    /// Gives back what [`SmallDisk::fill`] took.
    pub fn free(&self) {
        std::fs::remove_file(self.outside().join("ballast")).unwrap();
    }
}
