use super::*;

#[test]
fn what_is_written_is_read() {
    let text = |key: &[u8], value: &[u8], flags, expires| {
        let (key, value) = (key.to_vec(), value.to_vec());
        let entry = Entry { key, value, flags, expires, line: 0 };
        let mut line = Vec::new();
        print(&entry, Some(5), &mut line).unwrap();
        assert_eq!(parse(&line).unwrap(), entry);
        line.clear();
        print(&entry, None, &mut line).unwrap();
        assert_eq!(parse(&line).unwrap(), entry);
        String::from_utf8(line).unwrap()
    };
    assert_eq!(text(b"a", b"x\n\"", 0, None), "{\"key\":\"a\",\"value\":\"x\\n\\\"\"}\n");
    let line = text(b"\xff", b"\x00\xfe", 7, Some(9));
    assert_eq!(
        line,
        "{\"key_base64\":\"/w==\",\"value_base64\":\"AP4=\",\"flags\":7,\"expires\":9}\n"
    );
    text("größe".as_bytes(), b"", u32::MAX, Some(u64::MAX));
}

#[test]
fn items_of_all_types_and_databases_keep_their_lines() {
    for (line, is_plain) in [
        (r#"{"key":"a b","value":"x","flags":7,"expires":1900000000}"#, true),
        (r#"{"key":"","value":"x"}"#, false),
        (r#"{"db":15,"key":"a","value":"x","expires_ms":1900000000001}"#, false),
        (r#"{"key":"a","hash":{"z":"1","":""}}"#, false),
        (r#"{"key_base64":"/w==","hash_base64":{"/w==":"AA==","YQ==":""}}"#, false),
        (r#"{"key":"a","hash":{"f":"1","g":"2"},"field_expires_ms":{"g":1}}"#, false),
        (r#"{"key":"a","hash_base64":{"/w==":""},"field_expires_ms":{"/w==":1}}"#, false),
        (r#"{"key":"a","part":2,"parts":3,"list":["x","","x"],"expires_ms":1}"#, false),
        (r#"{"key":"a","set_base64":["/w==","YQ=="]}"#, false),
        (r#"{"key":"a","zset":{"x":"-inf","y":"0.1"}}"#, false),
        (r#"{"key":"a","part":1,"parts":2,"value":"x","flags":7}"#, false),
        (r#"{"key":"a","stream":{}}"#, false),
        (r#"{"key":"a","stream":{"entries":[{"id":"1-0","fields":{"f":"","f":""}}]}}"#, false),
        (r#"{"key":"a","stream_base64":{"groups":[{"name":"/w==","last_id":"0"}]}}"#, false),
    ] {
        let (record, mut again) = (parse_record(line.as_bytes(), 1).unwrap(), Vec::new());
        assert_eq!(matches!(record, Record::Plain(_)), is_plain, "{line}");
        print_record(&record, &mut again).unwrap();
        assert_eq!(String::from_utf8(again).unwrap(), format!("{line}\n"));
    }
    assert!(parse(br#"{"db":1,"key":"a","value":"x"}"#).is_err());
    for (members, why) in [
        (r#""db":16,"value":"""#, "0 to 15"),
        (r#""hash":{}"#, "needs a field"),
        (r#""hash":{"a":"1","a":"2"}"#, "`a` twice"),
        (r#""hash":{"a":1}"#, "expected a string"),
        (r#""hash":["a"]"#, "an object of fields"),
        (r#""hash_base64":{"?":""}"#, "hash_base64: Invalid"),
        (r#""hash":{"a":""},"value":"""#, "both `value` and `hash`"),
        (r#""list":["a"],"set":["a"]"#, "both `list` and `set`"),
        (r#""list":[]"#, "a list needs an element"),
        (r#""set":["a"],"flags":1"#, "only strings and hashes"),
        (r#""zset":{"a":null}"#, "a score must be"),
        (r#""hash":{"a":""},"field_expires_ms":{"b":1}"#, "`b`, which is no field"),
        (r#""value":"","field_expires_ms":{}"#, "only a hash"),
        (r#""stream":{"entries_added":1}"#, "need a `last_id`"),
        (r#""stream":{"entry":[]}"#, "unknown field `entry`"),
        (r#""list":["a"],"part":1"#, "from 1 to `parts`"),
        (r#""list":["a"],"part":3,"parts":2"#, "from 1 to `parts`"),
        (r#""value":"","expires":1,"expires_ms":1"#, "both `expires` and"),
    ] {
        let said = parse_record(format!(r#"{{"key":"k",{members}}}"#).as_bytes(), 1).unwrap_err();
        assert!(said.contains(why), "{members}: {said}");
    }
}

#[test]
fn what_is_wrong_is_said() {
    for (line, why) in [
        ("", "EOF while parsing a value (column 0)"),
        ("{\"key\":\"a\"}", "there is no `value`"),
        ("{\"value\":\"a\"}", "there is no `key`"),
        ("{\"key\":\"a\",\"key_base64\":\"AA==\",\"value\":\"\"}", "there are both `key`"),
        ("{\"key\":\"a\",\"value_base64\":\"?\"}", "value_base64: Invalid"),
        ("{\"key\":\"a\",\"value\":\"\",\"flag\":1}", "unknown field `flag`"),
        ("{\"key\":\"a\",\"value\":\"\",\"flags\":-1}", "invalid value"),
        ("{\"key\":\"a\",\"value\":\"b\"} x", "trailing characters"),
    ] {
        let said = parse(line.as_bytes()).unwrap_err();
        assert!(said.starts_with(why), "{line}: {said}");
    }
}
