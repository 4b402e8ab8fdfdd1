//! Compares the behavior of locks under flushes, prefix deletes and evictions with a plain map.

use model::item::Stamp;
use model::operation::packed_keys;
use model::settings::EvictionPolicy;

use super::*;

const START_MS: u64 = 1_800_000_000_000;

const KEYS: [&str; 5] = ["a/1.lock", "a/2.lock", "b.lock", "repo/yarn.lock", "a/plain"];
const PREFIXES: [&str; 5] = ["a", "a/1", "a/2.lock", "b", "r"];
const HOLDER: &str = "web-1 (pid 7) #0123456789abcdef";
const VALUES: [&str; 4] = [HOLDER, HOLDER, "# yarn lockfile v1", ""];

#[derive(Clone, Debug)]
enum Step {
    Store(StoreVerb, &'static str, i64, &'static str),
    Touch(&'static str, i64),
    Delete(&'static str),
    Flush(i64),
    DeletePrefix(&'static str),
    Wait(u64),
    /// Restarts one replica from its checkpoint.
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use proptest::sample::select;
    let key = || select(&KEYS[..]);
    let exptime = || select(&[0, 1, 3, 60, 60, -1][..]);
    let verbs = vec![StoreVerb::Set, StoreVerb::Add, StoreVerb::APPEND, StoreVerb::PREPEND];
    let step = prop_oneof![
        10 => (select(verbs), key(), exptime(), select(&VALUES[..]))
            .prop_map(|(verb, key, exptime, value)| Step::Store(verb, key, exptime, value)),
        2 => (key(), exptime()).prop_map(|(key, exptime)| Step::Touch(key, exptime)),
        1 => key().prop_map(Step::Delete),
        3 => (0..3i64).prop_map(Step::Flush),
        3 => select(&PREFIXES[..]).prop_map(Step::DeletePrefix),
        3 => (0..1500u64).prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 0..60)
}

/// Applies `step` as the next entry.
fn play(keystore: &mut Keystore, stamp: Stamp, step: &Step) {
    let mut packed = Vec::new();
    let operation = match *step {
        Step::Store(verb, key, exptime, value) => {
            let key = key.as_bytes();
            let value = value.as_bytes();
            Some(Operation::Store(Store { verb, key, flags: 0, exptime, value }))
        }
        Step::Touch(key, exptime) => {
            pack_key(key.as_bytes(), &mut packed);
            Some(Operation::Touch(Touch { fetch: Fetch::Outcome, exptime, keys: &packed[..] }))
        }
        Step::Delete(key) => Some(Operation::Delete(Delete { key: key.as_bytes() })),
        Step::Flush(exptime) => Some(Operation::Flush(Flush { exptime })),
        Step::DeletePrefix(prefix) => {
            Some(Operation::DeletePrefix(DeletePrefix { prefix: prefix.as_bytes() }))
        }
        Step::Wait(_) | Step::Restart => None,
    };
    let action = operation.map_or(Action::Clock, Action::Write);
    keystore.apply(keystore.applied() + 1, &Command::new(stamp, None, action));
}

/// The reference model, which maps each key to its value, cas token and deadline.
#[derive(Default)]
struct Plain {
    items: BTreeMap<&'static str, (String, u64, u64)>,
    cas: u64,
    flush_at_ms: Option<u64>,
}

fn is_lock(key: &str, (value, _, deadline_ms): &(String, u64, u64)) -> bool {
    key.ends_with(".lock") && value.ends_with(HOLDER) && *deadline_ms != 0
}

impl Plain {
    fn clear(&mut self, prefix: &str, stamp: Stamp) {
        let stays = |key: &str, item: &_| stamp.version >= 2 && is_lock(key, item);
        self.items.retain(|key, item| !key.starts_with(prefix) || stays(key, item));
    }

    fn pass(&mut self, stamp: Stamp) {
        if self.flush_at_ms.take_if(|at| *at <= stamp.clock_ms).is_some() {
            self.clear("", stamp);
        }
        self.items.retain(|_, item| item.2 == 0 || item.2 > stamp.clock_ms);
    }

    fn play(&mut self, stamp: Stamp, step: &Step) {
        let deadline = |exptime| model::operation::deadline_ms(exptime, stamp);
        self.pass(stamp);
        match *step {
            Step::Store(verb, key, exptime, value) => {
                let new = match (verb, self.items.get(key)) {
                    (StoreVerb::Append(_), old) => old.map(|old| (old.0.clone() + value, old.2)),
                    (StoreVerb::Prepend(_), old) => {
                        old.map(|old| (value.to_owned() + &old.0, old.2))
                    }
                    (StoreVerb::Add, Some(_)) => None,
                    _ => Some((value.to_owned(), deadline(exptime))),
                };
                if let Some((value, deadline_ms)) = new {
                    self.cas += 1;
                    self.items.insert(key, (value, self.cas, deadline_ms));
                }
            }
            Step::Touch(key, exptime) => {
                self.items.entry(key).and_modify(|item| item.2 = deadline(exptime));
            }
            Step::Delete(key) => drop(self.items.remove(key)),
            Step::Flush(0) => {
                self.flush_at_ms = None;
                self.clear("", stamp);
            }
            Step::Flush(exptime) => self.flush_at_ms = Some(deadline(exptime)),
            Step::DeletePrefix(prefix) => self.clear(prefix, stamp),
            Step::Wait(_) | Step::Restart => {}
        }
        self.pass(stamp);
    }
}

/// Returns the keys that a leader with no free memory would evict.
fn victims(keystore: &mut Keystore) -> Vec<String> {
    keystore.set_limits(KeystoreLimits {
        memory_bytes: Some(1),
        policy: EvictionPolicy::Lru,
        ..Default::default()
    });
    let victims = keystore.choose_victims(1 << 20, b"new").map_or(Vec::new(), |it| it.keys);
    keystore.forget_victims();
    let mut keys: Vec<_> =
        packed_keys(&victims).map(|key| key.escape_ascii().to_string()).collect();
    keys.sort();
    keys
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(150) })]

    /// The log starts in format 1 and is upgraded partway. One replica never sweeps, while the
    /// other always sweeps and sometimes restarts.
    #[test]
    fn only_locks_survive_flushes_and_only_from_format_2(steps in steps(), upgrade_at in 0..20usize) {
        let [mut lazy, mut busy] = [(); 2].map(|()| Keystore::new(KeystoreLimits::default()));
        let mut plain = Plain::default();
        let mut clock_ms = START_MS;
        for (number, step) in steps.iter().enumerate() {
            clock_ms += if let Step::Wait(ms) = step { *ms } else { 0 };
            let stamp = Stamp { version: 1 + u32::from(number >= upgrade_at), ..clock_ms.into() };
            plain.play(stamp, step);
            play(&mut lazy, stamp, step);
            play(&mut busy, stamp, step);
            busy.sweep(usize::MAX);
            if matches!(step, Step::Restart) {
                busy = there_and_back(&busy.freeze());
            }
            for (keystore, key) in [&lazy, &busy].into_iter().flat_map(|it| KEYS.map(|key| (it, key))) {
                let found = keystore.get(key.as_bytes());
                let found = found.map(|it| (it.value.escape_ascii().to_string(), it.cas, it.deadline_ms));
                prop_assert_eq!(found.as_ref(), plain.items.get(key), "{} after step {}", key, number);
            }
            prop_assert_eq!(lazy.freeze().with_exact_sums().position().sum, busy.position().sum);
        }
        let others = plain.items.iter().filter(|(key, item)| !is_lock(key, item));
        prop_assert_eq!(victims(&mut lazy), others.map(|(key, _)| *key).collect::<Vec<_>>());
        lazy.settle();
        prop_assert_eq!(lazy.digest(), there_and_back(&busy.freeze()).digest());
        // Expired locks leave nothing behind.
        let end = Stamp { version: 2, ..(clock_ms + 100_000).into() };
        play(&mut lazy, end, &Step::Flush(0));
        lazy.sweep(usize::MAX);
        prop_assert_eq!((lazy.len(), lazy.unswept_items(), lazy.data.indexes.locks.len()), (0, 0, 0));
    }
}

#[test]
fn hide_until_spares_locks_from_a_due_flush() {
    for version in [1, 2] {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        let stamp = Stamp { version, ..START_MS.into() };
        for key in ["b.lock", "a/plain"] {
            play(&mut keystore, stamp, &Step::Store(StoreVerb::Add, key, 60, HOLDER));
        }
        play(&mut keystore, stamp, &Step::Flush(1));
        let ends_with_flush =
            keystore.expires_at_ms(0, b"b.lock") == keystore.expires_at_ms(0, b"a/plain");
        assert_eq!(ends_with_flush, version == 1);
        let mut seen_at = |later_ms| {
            keystore.hide_until(START_MS + later_ms);
            [&b"b.lock"[..], b"a/plain"].map(|key| keystore.get(key).is_some())
        };
        assert_eq!(seen_at(500), [true, true]);
        assert_eq!(seen_at(2000), [version == 2, false]);
        assert_eq!(seen_at(61_000), [false, false]);
    }
}
