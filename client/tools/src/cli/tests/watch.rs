use fake_server::packed;
use fake_server::watch::{Script, answer, event, page, polled, set, too_old};
use model::item::{Event, EventId, EventKind, ItemType};
use model::request::poll::{EventsReply, PollReply};

use super::*;

/// Runs `client watch` against a server that sends `answers` and then ends the watch as too old.
fn watch(words: &[&str], answers: impl IntoIterator<Item = Act>) -> (u8, String, String) {
    let script = Script::new(answers.into_iter().chain([too_old("99")]));
    let server = format!("--server={}", script.fake.address);
    let (code, out, err) = client(&[&[&server, "--timeout=30s", "watch"], words].concat(), b"");
    (code, String::from_utf8(out).unwrap(), err)
}

fn all_kinds() -> [Act; 2] {
    let binary = Event {
        value: b"\xff\n",
        flags: 7,
        cas: 3,
        deadline_ms: 5000,
        ..event("11-1", EventKind::Set, b"a b\0")
    };
    let events = [
        set("11-0", "b", "grün und blau"),
        binary,
        Event { deadline_ms: 6000, ..event("12-0", EventKind::Deadline, b"b") },
        event("13-0", EventKind::Deadline, b"b"),
        event("14-0", EventKind::Delete, b"\xfe"),
        event("15-0", EventKind::Flush, b""),
    ];
    [page(&[("a", "1")], 10, false), polled(&events, "15")]
}

#[test]
fn each_event_is_one_line() {
    let (code, out, err) = watch(&["", "--list"], all_kinds());
    let expected = r#"- set a 1
10 bookmark ""
11-0 set b grün und blau
11-1 set a\x20b\x00 \xff\n
12-0 deadline b 6000
13-0 deadline b never
14-0 delete \xfe
15-0 flush ""
"#;
    assert_eq!((code, out.as_str()), (REFUSED, expected));
    assert!(err.contains("too old") && err.contains("after 99. Start again with --list"), "{err}");
    let expected = r#"{"event":"set","key":"a","value":"1","cas":0}
{"id":"10","event":"bookmark","key":""}
{"id":"11-0","event":"set","key":"b","value":"grün und blau","cas":0}
{"id":"11-1","event":"set","key":"a b\u0000","value_base64":"/wo=","flags":7,"expires_ms":5000,"cas":3}
{"id":"12-0","event":"deadline","key":"b","expires_ms":6000}
{"id":"13-0","event":"deadline","key":"b"}
{"id":"14-0","event":"delete","key_base64":"/g=="}
{"id":"15-0","event":"flush","key":""}
"#;
    assert_eq!(watch(&["", "--list", "--json"], all_kinds()).1, expected);
}

#[test]
fn a_bookmark_is_printed_before_the_last_id_is_too_old() {
    let quiet = |through, at_risk| {
        let at_risk_before = EventId::end_of(at_risk);
        packed(
            &PollReply::Events(EventsReply { at_risk_before, ..answer(&[], through) }).into_reply(),
        )
    };
    let (_, out, err) = watch(&["k"], [quiet("20", 10), quiet("30", 11), quiet("40", 30)]);
    assert_eq!(out, "30 bookmark k\n");
    assert!(err.starts_with("watching the changes after revision 10\n"), "{err}");
}

#[test]
fn the_command_gets_each_event_until_it_fails() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let script = r#"{ echo "$STORE_WATCH_EVENT,${STORE_WATCH_ID-no id},${STORE_WATCH_KEY-no key},\
$STORE_WATCH_KEY_BASE64,$STORE_WATCH_TYPE,$STORE_WATCH_FLAGS,$STORE_WATCH_EXPIRES_MS,$(wc -c)"
        } >> "$0"; [ "$STORE_WATCH_ID" != 13-0 ] || exit 7"#;
    let words = ["", "--list", "--", "sh", "-c", script, log.to_str().unwrap()];
    let (code, out, err) = watch(&words, all_kinds());
    let expected = "set,no id,a,YQ==,string,0,,1\nset,11-0,b,Yg==,string,0,,14\n\
        set,11-1,no key,YSBiAA==,string,7,5000,2\ndeadline,12-0,b,Yg==,,,6000,0\n\
        deadline,13-0,b,Yg==,,,,0\n";
    assert_eq!(std::fs::read_to_string(&log).unwrap(), expected);
    let said = "Error: sh has failed (exit status: 7), at `deadline b`. To resume from that event, \
        use --from 12-0\n";
    assert_eq!((code, out.as_str(), err.as_str()), (7, "", said));

    let (code, _, err) = watch(&["", "--list", "--", "/no/such/command"], all_kinds());
    assert!(code == 127 && err.contains("cannot run") && err.ends_with("use --list\n"), "{err}");

    let hash = Event { item_type: ItemType::Hash, value: b"\x01f\x01v", ..set("11-0", "h", "") };
    let words = ["", "--", "sh", "-c", r#"cat > "$0""#, log.to_str().unwrap()];
    watch(&words, [polled(&[hash], "11")]);
    let json = r#"{"id":"11-0","event":"set","key":"h","hash":{"f":"v"},"cas":0}"#;
    assert_eq!(std::fs::read_to_string(&log).unwrap().trim_end(), json);
}

#[test]
fn watch_reports_invalid_arguments_and_unusable_stores() {
    for words in [&["k", "--from", "x"][..], &["k", "--from=1", "--list"], &["k", "--db=256"], &[]]
    {
        assert_eq!(watch(words, []).0, USAGE, "{words:?}");
    }
    assert!(watch(&["k", "--from=11"], []).2.starts_with("Warning: 11 is in the future"));
    let (code, _, err) = Store::new().run(&["watch", "k"]);
    assert!(code == REFUSED && err.contains("does not support watches"), "{err}");
    let nobody = format!("--server={}", refusing_address());
    assert_eq!(client(&[&nobody, "watch", "k"], b"").0, UNREACHABLE);
}

#[test]
fn a_collection_without_its_elements_is_named_by_its_type() {
    let answers = || {
        let of =
            |(place, item_type)| Event { item_type, cas: 3, ..event(place, EventKind::Set, b"k") };
        let places = ["11-0", "11-1", "11-2", "11-3", "11-4"];
        let events: Vec<_> =
            places.into_iter().zip(ItemType::ALL[1..].iter().copied()).map(of).collect();
        [polled(&events, "11")]
    };
    let types = ["hash", "list", "set", "zset", "stream"].into_iter().enumerate();
    let text: String =
        types.clone().map(|(at, name)| format!("11-{at} set k ({name})\n")).collect();
    assert_eq!(watch(&["k"], answers()).1, text);
    let json = types.map(|(at, name)| {
        format!(r#"{{"id":"11-{at}","event":"set","key":"k","type":"{name}","cas":3}}"#) + "\n"
    });
    assert_eq!(watch(&["k", "--json"], answers()).1, json.collect::<String>());
}
