//! The steps of a life, and the comparison at each start.

use support::stock::VALKEY;

use super::side::{End, Jobs, PASSWORDS, STORE, Side, advice, stock};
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

const NEIGHBOUR: &str = "cd volume && cksum other.rdb appendonlydir/other.aof.*";

/// What the store's folder has.
#[derive(Clone, Default)]
struct Own {
    /// None without a folder. After one volume was unpacked over another, any of theirs.
    states: Vec<Jobs>,
    /// Whether a clean stop has saved the data, so that a new file may replace them without a command.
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
        let mut conf =
            "appendfsync always\nmaxmemory 100mb\nmaxmemory-policy noeviction\n".to_owned();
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
        self.ours.types(command);
    }

    fn step_while_running(&mut self) {
        match self.dice.below(8) {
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

    /// Whether the store has had no write since a clean stop saved its data.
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
            self.note_own(
                self.is_as_at_last_stop()
                    || end != End::Kill && self.ours.as_read_by(VALKEY).as_ref() == Ok(&self.jobs),
            );
        }
    }

    fn step_while_stopped(&mut self) {
        let remove = format!("cd volume && rm -f {FILES}");
        match (self.dice.below(12), self.copied.clone()) {
            (0..4, Some(_)) => self.both_type(&format!(
                "rm -rf copy && mkdir copy && tar -C copy -xf copy.tar --exclude store-data && ({remove}) && \
                 cd copy/volume && for it in {FILES}; do test ! -e $it || cp --parents $it ../../volume; done"
            )),
            (4, Some(own)) => {
                self.both_type("rm -r volume && tar -xf copy.tar");
                self.own = own;
            }
            (5, Some(own)) => {
                self.both_type("tar -xf copy.tar");
                self.own.states.extend(own.states);
                self.own.is_saved |= own.is_saved;
            }
            (0..7, _) => self.copy(),
            (7, _) => self.both_type(&remove),
            (8, _) => {
                self.both_type(&format!("{remove} && rm -rf store-data"));
                self.own = Own::default();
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

    fn start_store(&mut self, in_files: Option<&Jobs>) {
        self.steps.push("the store starts".to_owned());
        let said = match self.ours.start(STORE) {
            Ok(said) => said,
            Err(said) => {
                self.steps.push(said.lines().filter(|it| !it.contains(" | ")).collect());
                let command = self.dice.pick(&advice(&said)).expect("a refusal names its cure");
                return self.cure(&command, in_files);
            }
        };
        let found = self.ours.jobs();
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
        }
        if let Some(command) = advice(&said).first().filter(|_| self.dice.one_in(3)) {
            self.ours.end(End::Stop);
            self.cure(command, in_files);
        }
    }

    fn cure(&mut self, command: &str, in_files: Option<&Jobs>) {
        let recovers = command.starts_with("store recover");
        self.follow(&format!(
            "{command}{}",
            if recovers { " --i-understand-data-may-be-lost" } else { "" }
        ));
        self.ours.start(STORE).unwrap();
        let found = self.ours.jobs();
        if command.starts_with("mv ") {
            assert!(self.own.states.contains(&found), "it serves {found:?}");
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
