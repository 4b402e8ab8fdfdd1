use super::*;

fn operator(order: u64) -> Source {
    Source::Operator { who: "alice@host-1".to_owned(), order }
}

fn set(settings: &mut ClusterSettings, source: Source, name: &str, value: &str) {
    settings.apply(settings.version + 1, Change::of(source, name, Some(value.to_owned())));
}

fn options(pairs: &[(&str, &str)]) -> Options {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn user(name: &str, password: &str) -> String {
    let password = PasswordHash::new(password.as_bytes(), name.as_bytes());
    StoredUser { name: name.into(), prefix: b"a:\xff".to_vec(), writes: true, password }.to_string()
}

#[test]
fn defaults_keep_the_stored_form_that_other_releases_compare() {
    let stored = Vec::from_iter(ALL.iter().map(|it| default_of(it.name))).join(",");
    let released = ",false,0,none,all,1048576,33554432,60000,,,,mymaster,false,false,index,30000,,\
                    3600000,24,false,redis,";
    assert_eq!(stored, released);
}

#[test]
fn operator_overrides_adopted_options_which_override_node_options() {
    let mut settings = ClusterSettings::default();
    let own = options(&[(KEEP, "3")]);
    let at = |settings: &ClusterSettings| settings.at::<u32>(&own, KEEP);
    assert_eq!((at(&settings), settings.adoptable(&own)), (Some(3), own.clone()));
    set(&mut settings, Source::Options, KEEP, "5");
    assert_eq!((at(&settings), settings.adoptable(&own)), (Some(5), own.clone()));
    set(&mut settings, operator(1), KEEP, "7");
    set(&mut settings, Source::Options, KEEP, "3");
    assert_eq!((at(&settings), settings.adoptable(&own)), (Some(7), Options::new()));
    let conflict = Conflict { setting: KEEP.into(), node: "3".into(), cluster: "7".into() };
    assert_eq!(settings.conflicts(&own), [conflict]);
    settings.apply(9, Change::of(operator(2), KEEP, None));
    assert_eq!((at(&settings), settings.version()), (Some(3), 9));
}

#[test]
fn retried_order_does_not_undo_later_order() {
    let mut settings = ClusterSettings::default();
    for (order, value) in [(1, "3"), (2, "5"), (1, "3")] {
        set(&mut settings, operator(order), KEEP, value);
    }
    assert_eq!((settings.get(KEEP), settings.version()), (Some(5), 2));
    for order in 3..1000 {
        set(&mut settings, operator(order), KEEP, "1");
    }
    assert_eq!(settings.orders.len(), REMEMBERED_ORDERS);
}

#[test]
fn conflicts_ignore_defaults_and_permitted_stricter_options() {
    let mut settings = ClusterSettings::default();
    assert_eq!(settings.conflicts(&options(&[(EVICT, "none"), (AUTH_FILE, "")])), []);
    let own = options(&[(REQUIRE_TLS, "true")]);
    assert_eq!(settings.conflicts(&own).len(), 1);
    set(&mut settings, operator(1), REQUIRE_TLS, "false");
    assert_eq!(settings.conflicts(&own), []);
}

#[test]
fn added_users_override_file_and_removing_last_user_keeps_login() {
    let mut settings = ClusterSettings::default();
    assert!(!settings.needs_login());
    set(&mut settings, Source::Options, AUTH_FILE, &[user("a", "1"), user("b", "2")].join("\n"));
    set(&mut settings, operator(1), "user.a", &user("a", "3"));
    set(&mut settings, operator(2), "user.b", "");
    let [only] = &settings.users().collect::<Vec<_>>()[..] else { panic!("{settings:?}") };
    assert!(only.password.is_of(b"3") && !only.password.is_of(b"1"));
    assert_eq!(only.prefix, b"a:\xff");
    set(&mut settings, operator(3), "user.a", "");
    set(&mut settings, operator(4), AUTH_FILE, "");
    assert!(settings.needs_login() && settings.users().next().is_none());
}

#[test]
fn placeholder_of_an_earlier_release_hides_no_user_and_is_removed() {
    let mut settings = ClusterSettings::default();
    set(&mut settings, Source::Options, REDIS_CONF, "user app 0\ton\tnopass");
    set(&mut settings, Source::Options, "user.app", "in redis.conf");
    assert_eq!(settings.user_names(), [b"app".to_vec()].into());
    assert!(!settings.needs_login());
    settings.apply(9, settings.adoption(options(&[(KEEP, "3")])));
    assert_eq!((settings.user_entries().count(), settings.user_names().len()), (0, 1));
}

#[test]
fn user_that_is_deleted_during_a_save_stays_deleted() {
    let mut settings = ClusterSettings::default();
    settings.set_by_client(1, b"user.kept", b"acl\t1\ton");
    let conf = "user gone 0\ton\nuser kept 0\ton";
    settings.apply(2, settings.adoption(options(&[(REDIS_CONF, conf), (SAVED, "1")])));
    assert_eq!(settings.user_names(), [b"kept".to_vec()].into());
}

#[test]
fn reports_never_contain_password_hashes() {
    let mut settings = ClusterSettings::default();
    let line = user("a", "1");
    let hash = line.rsplit(':').next().unwrap();
    let own = options(&[(AUTH_FILE, &line)]);
    set(&mut settings, Source::Options, AUTH_FILE, &user("a", "2"));
    let report = SettingsReport::new(&settings, false, "srv-1", &own);
    assert_eq!(report.conflicts[0].node, "1 user of another file");
    let words = [AUTH_FILE, "user.a"].map(|name| Change::of(operator(1), name, Some(line.clone())));
    let words = words.map(|change| change.in_words());
    assert_eq!(words, ["config set auth-file 1 user", "user set a"]);
    assert!(!format!("{report:?}").contains(hash));
}

#[test]
fn for_restore_keeps_users_and_backup_destination_but_not_voters() {
    let mut settings = ClusterSettings::default();
    for (name, value) in [(AUTH_FILE, &*user("a", "1")), (BACKUP_TO, "/b"), (VOTERS, "5")] {
        set(&mut settings, Source::Options, name, value);
    }
    let kept = settings.for_restore();
    assert_eq!(kept.entries.keys().collect::<Vec<_>>(), [AUTH_FILE, BACKUP_TO, RESTORED]);
}
