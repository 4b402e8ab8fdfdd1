//! The steps of a *life*, a random sequence of operator actions applied to both the store and
//! Valkey, and the comparison of the two at each start.

use std::fs;

use nix::errno::Errno;
use support::errors::{Call, Errors, Fault};
use support::stock::VALKEY;

use super::side::{End, Jobs, PASSWORDS, STORE, Side, advice, is_way_back, stock};
use crate::nemesis::dice::Dice;

const STARTS: usize = 7;

const EDITS: &[&str] = &[
    "appendonly yes",
    "appendonly no",
    "save \"\"",
    "save 900 1",
    "aof-use-rdb-preamble no",
    "dbfilename dump-2.rdb",
    "maxmemory-policy volatile-lru",
];

const COMMANDS: &[&str] = &[
    "SAVE",
    "SAVE",
    "BGSAVE",
    "CONFIG SET maxmemory-policy allkeys-lru",
    "CONFIG SET appendonly yes; CONFIG REWRITE",
    "CONFIG REWRITE",
];

const LOGIN_COMMANDS: &[&str] = &["CONFIG SET requirepass second-secret", "ACL DELUSER ann"];

/// Redis's files in a volume.
const FILES: &str = "dump.rdb dump-2.rdb appendonlydir/appendonly.aof.*";

/// Parts of the store's directory that hold none of its data. `losses` tries all other parts.
const DISPENSABLE: &[&str] = &["lb-1", "cluster.key", "srv-1/settings.json*"];

const NEIGHBOUR: &str = "cd volume && cksum other.rdb appendonlydir/other.aof.*";

/// What the store's folder has.
#[derive(Clone, Default)]
struct Own {
    /// None without a folder. After one volume was unpacked over another, any of theirs.
    states: Vec<Jobs>,
    /// Whether the data are those of a clean stop, so that a new file may replace them without a command.
    is_saved: bool,
}

struct Life {
    dice: Dice,
    ours: Side,
    valkey: Side,
    has_logins: bool,
    runs_store: bool,
    jobs: Jobs,
    last_job: u32,
    own: Own,
    /// What the store's folder has in the copy of the volume, once there is one.
    copied: Option<Own>,
    /// The redis.conf and the data in Redis's files at the store's last stop. `None` if that stop
    /// was not clean, or if the store's directory has changed since.
    clean_stop: Option<(String, Jobs)>,
    errors: Errors,
    steps: Vec<String>,
}

pub(super) fn play(seed: u64) {
    let mut life = Life::new(seed);
    let neighbour = life.dice.one_in(3).then(|| life.add_neighbour());
    for start in 0..STARTS {
        life.runs_store = !life.dice.one_in(if start == 0 { 2 } else { 4 });
        life.start();
        (0..=life.dice.below(5)).for_each(|_| life.step_while_running());
        life.end();
        (0..life.dice.below(3)).for_each(|_| life.step_while_stopped());
        if let Some(files) = &neighbour {
            assert_eq!(life.ours.types(NEIGHBOUR).out, *files);
        }
    }
}

impl Life {
    fn new(seed: u64) -> Life {
        let mut dice = Dice::new(seed);
        // The policy must be kept with and without a limit.
        let limit = if seed.is_multiple_of(2) { "100mb" } else { "0" };
        let mut conf =
            format!("appendfsync always\nmaxmemory {limit}\nmaxmemory-policy noeviction\n");
        conf += "repl-diskless-sync-delay 0\n";
        conf.extend(EDITS.iter().rev().filter(|_| dice.one_in(3)).map(|it| format!("{it}\n")));
        let has_logins = dice.one_in(3);
        if has_logins {
            conf += &format!("requirepass {}\nuser ann on >her-secret ~* +@all", PASSWORDS[0]);
        }
        let [ours, valkey] = [&conf; 2].map(|it| Side::new(it));
        let steps = vec![format!("seed {seed}: {conf:?}")];
        Life {
            dice,
            ours,
            valkey,
            has_logins,
            runs_store: false,
            jobs: Jobs::new(),
            last_job: 0,
            own: Own::default(),
            copied: None,
            clean_stop: None,
            errors: Errors::build(),
            steps,
        }
    }

    fn add_neighbour(&mut self) -> String {
        let mut other = Side::new("appendonly yes\nappendfilename other.aof\ndbfilename other.rdb");
        other.start(&stock(VALKEY)).unwrap();
        other.write(1000);
        other.end(End::Stop);
        self.both_type(&format!("cp -a {} .", other.path("volume").display()));
        self.ours.types(NEIGHBOUR).out
    }

    fn both_type(&mut self, line: &str) {
        self.steps.push(format!("$ {line}"));
        self.ours.types(line);
        self.valkey.types(line);
    }

    fn both_play(&mut self, lines: &str) {
        self.steps.push(lines.to_owned());
        self.ours.play(lines);
        self.valkey.play(lines);
    }

    fn follow(&mut self, command: &str) {
        self.steps.push(format!("as advised: {command}"));
        self.ours.follow(command);
    }

    fn conf(&self) -> String {
        fs::read_to_string(self.ours.path("redis.conf")).unwrap()
    }

    fn step_while_running(&mut self) {
        match self.dice.below(10) {
            0..4 => {
                self.last_job += 1;
                self.steps.push(format!("write {}", self.last_job));
                self.jobs.push(self.last_job);
                self.ours.write(self.last_job);
                self.valkey.write(self.last_job);
            }
            4 => {
                self.both_play("SAVE");
                self.note_own(self.is_as_at_last_stop());
                self.copy();
            }
            8.. => {
                self.steps.push("a backup is fetched".to_owned());
                let backup = self.ours.path("backup.rdb");
                if self.dice.one_in(2) { &self.ours } else { &self.valkey }.fetch_backup(&backup);
                fs::copy(backup, self.valkey.path("backup.rdb")).unwrap();
            }
            kind => {
                let lines = self.dice.pick(if kind == 5 && self.has_logins {
                    LOGIN_COMMANDS
                } else {
                    COMMANDS
                });
                self.both_play(lines.unwrap());
            }
        }
    }

    /// Whether the store has had no write since a clean stop.
    fn is_as_at_last_stop(&self) -> bool {
        self.own.is_saved && self.own.states.contains(&self.jobs)
    }

    fn note_own(&mut self, is_saved: bool) {
        if self.runs_store {
            self.own = Own { states: vec![self.jobs.clone()], is_saved };
        }
    }

    fn copy(&mut self) {
        // Files may change or vanish meanwhile, for which tar ends with 1.
        self.both_type("tar -cSf copy.tar volume; test $? -lt 2");
        self.copied = Some(self.own.clone());
    }

    fn end(&mut self) {
        let end = self.dice.pick(&[End::Stop, End::Stop, End::NoSave, End::Kill]).unwrap();
        self.steps.push(format!("{end:?}"));
        self.ours.end(end);
        self.valkey.end(end);
        if self.runs_store {
            let in_files = (end != End::Kill).then(|| self.ours.as_read_by(VALKEY).unwrap());
            self.note_own(
                self.is_as_at_last_stop()
                    || end == End::Stop
                    || in_files.as_ref() == Some(&self.jobs),
            );
            self.clean_stop = in_files.filter(|_| end == End::Stop).map(|it| (self.conf(), it));
        }
    }

    fn step_while_stopped(&mut self) {
        let remove = format!("cd volume && rm -f {FILES}");
        match (self.dice.below(18), self.copied.clone()) {
            (0..4, Some(_)) => self.both_type(&format!(
                "rm -rf copy && mkdir copy && tar -C copy -xf copy.tar --exclude store-data && ({remove}) && \
                 cd copy/volume && for it in {FILES}; do test ! -e $it || cp --parents $it ../../volume; done"
            )),
            (4, Some(own)) => {
                self.both_type("rm -r volume && tar -xf copy.tar");
                self.own = own;
                self.clean_stop = None;
            }
            (5, Some(own)) => {
                self.both_type("tar -xf copy.tar");
                self.own.states.extend(own.states);
                self.own.is_saved |= own.is_saved;
                self.clean_stop = None;
            }
            (0..7, _) => self.copy(),
            (7, _) => self.both_type(&remove),
            (8, _) => {
                self.both_type(&format!("{remove} && rm -rf store-data"));
                self.own = Own::default();
                self.clean_stop = None;
            }
            (9, _) => {
                self.both_type("rm -rf volume/store-data/srv-1");
                self.own = Own::default();
                self.clean_stop = None;
            }
            (10, _) => {
                let part = self.dice.pick(DISPENSABLE).unwrap();
                self.both_type(&format!("rm -rf volume/store-data/{part}"));
            }
            (11..15, _) if self.ours.path("backup.rdb").exists() => {
                self.both_type("cp --remove-destination backup.rdb volume/dump.rdb");
            }
            _ => {
                let edit = self.dice.pick(EDITS).unwrap();
                self.both_type(&format!("echo '{edit}' >> redis.conf"));
            }
        }
    }

    fn start(&mut self) {
        self.valkey.start(&stock(VALKEY)).unwrap();
        let theirs = self.valkey.jobs();
        let in_files = self.ours.as_read_by(VALKEY);
        self.steps.push(format!(
            "Valkey has {theirs:?}, our files {:?}, the store {:?}",
            in_files.as_ref().ok(),
            self.own.states
        ));
        match &in_files {
            Ok(jobs) => assert!(
                *jobs == theirs || jobs.last() > theirs.last() || self.own.states.contains(jobs),
                "stale files"
            ),
            Err(said) => assert!(said.contains("run-store-down"), "{said}"),
        }
        // Only the store can say how to go on without its folder, or with a mixed one.
        self.runs_store |= in_files.is_err() && self.own.states.len() != 1;
        let steps = self.steps.len();
        match self.runs_store {
            true => self.start_store(in_files.as_ref().ok()),
            false => self.swap_back(in_files.is_err()),
        }
        self.jobs = self.ours.jobs();
        if self.jobs != theirs || self.steps.len() > steps + 1 {
            // The sides go on from the same data.
            self.valkey.play(
                &theirs
                    .iter()
                    .fold("DEL jobs log".to_owned(), |all, job| format!("{all} job:{job}")),
            );
            self.jobs.iter().for_each(|job| self.valkey.write(*job));
            self.both_play("SAVE");
        }
        self.compare_settings();
    }

    fn swap_back(&mut self, is_refused: bool) {
        if is_refused {
            self.follow("store down --dir volume");
            assert_eq!(self.ours.as_read_by(VALKEY).as_ref(), Ok(&self.own.states[0]));
            self.own.is_saved = true;
        }
        self.steps.push("Valkey starts on our side".to_owned());
        self.ours.start(&stock(VALKEY)).unwrap();
    }

    /// Starts the store, at times on a disk that has no space for its ledger until it serves.
    fn start_program(&mut self) -> Result<String, String> {
        if self.dice.one_in(3) {
            self.steps.push("the ledger cannot be written during the start".to_owned());
            let errno = Errno::ENOSPC as i32;
            self.errors.fail(&Fault {
                calls: &[Call::Write],
                errno,
                times: None,
                path: "redis-files",
            });
            let started = self.ours.start(&format!("{} {STORE}", self.errors.prefix().join(" ")));
            self.errors.heal();
            // A start that has to load a file, or to record a new configuration, needs space.
            if !started.as_ref().is_err_and(|said| said.contains("No space left")) {
                return started;
            }
        }
        self.ours.start(STORE)
    }

    fn start_store(&mut self, in_files: Option<&Jobs>) {
        self.steps.push("the store starts".to_owned());
        let is_restored = self.clean_stop.take().is_some_and(|(conf, at_stop)| {
            conf == self.conf() && in_files.is_some_and(|it| !it.is_empty() && *it != at_stop)
        });
        let said = match self.start_program() {
            Ok(said) => said,
            Err(said) => {
                self.steps.push(said.lines().filter(|it| !it.contains(" | ")).collect());
                assert!(!is_restored, "it refuses a file that is new since a clean stop");
                let command = self.dice.pick(&advice(&said)).expect("a refusal names its cure");
                return self.cure(&command, in_files);
            }
        };
        let found = self.ours.jobs();
        assert!(!is_restored || Some(&found) == in_files, "it ignores a new file for {found:?}");
        let is_own = self.own.states.contains(&found);
        // With `appendonly` and no AOF, only the store loads the snapshot.
        let has_loaded = said.contains("store: loaded") && in_files.is_some_and(Vec::is_empty);
        let has_said = is_own && said.contains("its own data");
        assert!(Some(&found) == in_files || has_said || has_loaded, "it serves {found:?}");
        if !is_own && !self.own.states.is_empty() {
            let may_give_way = self.own.is_saved || self.own.states.contains(&Jobs::new());
            assert!(
                may_give_way && said.contains("set aside"),
                "it has given up its data for {found:?}"
            );
            // A directory that is a mix of two may be unreadable.
            let has_way_back = advice(&said).iter().any(|it| is_way_back(it));
            assert!(has_way_back || self.own.states.len() > 1, "it names no way back");
        }
        if let Some(command) = advice(&said).first().filter(|_| self.dice.one_in(2)) {
            self.ours.end(End::Stop);
            self.cure(command, in_files);
        }
    }

    fn cure(&mut self, command: &str, in_files: Option<&Jobs>) {
        self.follow(command);
        self.ours.start(STORE).unwrap();
        let found = self.ours.jobs();
        if command.starts_with("mv ") || is_way_back(command) {
            assert!(self.own.states.contains(&found), "it serves {found:?}");
        } else if command.contains("/srv-1") {
            // What is left of a server's files is an earlier state of its data.
            let is_earlier = self.own.states.iter().any(|it| it.starts_with(&found));
            assert!(is_earlier, "it serves {found:?}");
        } else if let Some(jobs) = in_files.filter(|it| !it.is_empty()) {
            assert_eq!(found, *jobs);
        }
        self.own = Own {
            states: vec![found],
            is_saved: self.own.is_saved || command.starts_with("store restore"),
        };
    }

    fn compare_settings(&mut self) {
        let [ours, theirs] = [&self.ours, &self.valkey].map(Side::settings);
        if ours == theirs {
            return;
        }
        self.steps.push(format!("we have {ours:?}, and Valkey {theirs:?}"));
        assert!(self.runs_store && ours.1[0] == theirs.1[0], "the settings differ");
        self.ours.server.as_ref().unwrap().says("CONFIG REWRITE");
        if self.has_logins {
            self.both_play(&format!(
                "CONFIG SET requirepass {}; ACL SETUSER ann on >her-secret ~* +@all",
                PASSWORDS[0]
            ));
        }
        self.both_play("CONFIG SET maxmemory-policy noeviction; CONFIG REWRITE");
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the steps of {}\n----", self.steps.join("\n"));
        }
    }
}
