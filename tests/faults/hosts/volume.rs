//! A host's volume: a separate file system that can be slowed down, filled, copied, or subjected to
//! a power cut.

use std::fs;
use std::path::{Path, PathBuf};

use crashed_disk::Disk;
use support::errors::{Call, Errors, Fault};
use support::journal::Journal;
use support::process::run;

use crate::nemesis::dice::Dice;

pub(super) struct Volume {
    pub(super) path: PathBuf,
    size_mib: u32,
    errors: Errors,
    /// What was written since [`Self::record`].
    journal: Option<Journal>,
}

/// Runs a command of the test itself, which must succeed.
pub(super) fn shell(dir: &Path, line: &str) -> String {
    run("sh", dir, &["-c", line]).expect(0).out
}

impl Volume {
    /// Mounts it in `root`, and gives it the cluster key from there.
    pub(super) fn mount(root: &Path, label: char, size_mib: u32) -> Volume {
        let name = format!("volume-{label}");
        shell(
            root,
            &format!("mkdir {name} && mount -t tmpfs -o size={size_mib}m,mode=755 none {name}"),
        );
        let volume =
            Volume { path: root.join(name), size_mib, errors: Errors::build(), journal: None };
        volume.replace();
        volume
    }

    /// The words before a command that subject it to the volume's faults.
    pub(super) fn prefix(&self) -> Vec<String> {
        let journal = self.journal.iter().flat_map(|it| it.prefix().split_off(1));
        let (libraries, mut words): (Vec<_>, Vec<_>) = self
            .errors
            .prefix()
            .into_iter()
            .chain(journal)
            .partition(|it| it.starts_with("LD_PRELOAD="));
        words.push(libraries.join(":").replace(":LD_PRELOAD=", ":"));
        words
    }

    fn clear(&self) {
        shell(&self.path, "find . -mindepth 1 -delete");
    }

    /// Leaves nothing but the cluster key.
    pub(super) fn replace(&self) {
        self.clear();
        shell(&self.path, "cp -a ../store-data .");
    }

    pub(super) fn take_snapshot(&self) {
        shell(&self.path, "cp -a --sparse=always . ../snapshot");
    }

    pub(super) fn restore_snapshot(&self) {
        self.clear();
        shell(&self.path, "cp -a ../snapshot/. . && rm -r ../snapshot");
    }

    /// The name of the node whose name begins with `kind`, once it has a directory.
    pub(super) fn node(&self, kind: &str) -> Option<String> {
        let entries = fs::read_dir(self.path.join("store-data")).ok()?.flatten();
        let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.find(|name| name.starts_with(kind) && !name.contains('.'))
    }

    /// Delays these calls, so many times or until [`Self::heal`].
    pub(super) fn delay(&self, calls: &[Call], millis: i32, times: Option<i32>) {
        self.errors.fail(&Fault { calls, errno: -millis, times, path: "/volume-" });
    }

    pub(super) fn has_delayed(&self) -> bool {
        self.errors.hits() > 0
    }

    /// Leaves no free space, as if another program had taken it.
    pub(super) fn fill(&self) {
        let used = "$(df -k --output=used . | tail -1 | tr -d ' ')";
        // The kernel refuses a size that the files have just outgrown.
        shell(&self.path, &format!("until mount -o remount,size={used}k .; do :; done"));
    }

    pub(super) fn free(&self) {
        shell(&self.path, &format!("mount -o remount,size={}m .", self.size_mib));
    }

    pub(super) fn heal(&self) {
        self.errors.heal();
    }

    /// Records what processes do that start from now on.
    pub(super) fn record(&mut self) {
        self.journal = Some(Journal::of_existing(&self.path));
    }

    /// Keeps all that was synced since [`Self::record`], and any part of the rest.
    pub(super) fn cut_power(&mut self, dice: &mut Dice) {
        let mut disk = Disk::default();
        self.journal.take().expect("a journal").read().iter().for_each(|op| disk.apply(op));
        self.clear();
        disk.image(dice.pick(&disk.choices()).unwrap()).write(&self.path);
        shell(&self.path, "chmod -R go= .");
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let path = self.path.to_string_lossy();
        run("umount", Path::new("/"), &["--lazy", &path]);
    }
}
