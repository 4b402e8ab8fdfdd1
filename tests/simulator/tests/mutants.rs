//! Tests the parsing and application of mutant patches.

use std::fs;

use simulator::mutants::Mutant;

const PATCH: &str = "\
What goes wrong,
in a sentence.

--- a/code.rs
+++ b/code.rs
@@ -10,3 +10,4 @@ fn somewhere() {
     one();

-    two();
+    three();
+    four();
";

fn applied_to(code: &str, patch: &str) -> Result<String, String> {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("code.rs"), code).unwrap();
    let changed = Mutant::parse("bug", patch)?.apply(root.path())?;
    Ok(changed["code.rs"].clone())
}

#[test]
fn hunk_applies_regardless_of_line_numbers() {
    let code = "fn elsewhere() {\n    one();\n\n    two();\n}\n";
    let expected = "fn elsewhere() {\n    one();\n\n    three();\n    four();\n}\n";
    assert_eq!(applied_to(code, PATCH).unwrap(), expected);
    assert_eq!(Mutant::parse("bug", PATCH).unwrap().what, "What goes wrong, in a sentence.");
}

#[test]
fn hunk_must_match_exactly_once() {
    let lines = "    one();\n\n    two();\n";
    assert!(applied_to("    one();\n    two();\n", PATCH).unwrap_err().contains("0 times"));
    assert!(applied_to(&format!("{lines}{lines}"), PATCH).unwrap_err().contains("2 times"));
    let shifted = format!("{lines}    {lines}");
    assert!(applied_to(&shifted, PATCH).is_ok(), "whole lines only");
}

#[test]
fn parse_rejects_malformed_patches() {
    let no_text = PATCH.split_once("\n\n").unwrap().1;
    let cut = PATCH.strip_suffix("+    four();\n").unwrap();
    let no_file = PATCH.replace("+++ b/code.rs\n", "");
    let wrong_count = PATCH.replace("10,4", "10,3");
    for patch in ["", "text\n", no_text, cut, &no_file, &wrong_count] {
        assert!(Mutant::parse("bug", patch).is_err(), "{patch}");
    }
}
