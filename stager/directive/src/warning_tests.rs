use proptest::prelude::*;

use super::*;
use crate::Directives;

const OUT: &str = "out work:results/ s3://b/res/%j/";

fn script(lines: &str) -> String {
    format!("#!/bin/bash\n#FOREBAY scratch\n{lines}\ntrue\n")
}

#[test]
fn near_misses_stay_accepted_and_are_named_with_their_line() {
    for (start, line, cause) in [
        ("#forebay", 3, "it is spelled '#forebay'"),
        ("#Forebay:", 3, "it is spelled '#Forebay'"),
        ("#FORBAY", 3, "it is spelled '#FORBAY'"),
        ("#FOERBAY", 3, "it is spelled '#FOERBAY'"),
        ("# FOREBAY", 3, "'#' is followed by white space"),
        ("#\u{200B}FOREBAY", 3, "'#' is followed by a zero-width space, U+200B"),
        ("  #FOREBAY", 3, "the line starts with white space"),
        ("\t#FOREBAY", 3, "the line starts with white space"),
        ("\u{A0}#FOREBAY", 3, "the line starts with a no-break space, U+00A0"),
        ("FOREBAY", 3, "the line does not start with '#'"),
        ("\u{FF03}FOREBAY", 3, "the line does not start with '#'"),
        ("set -e\n\n#FOREBAY", 5, "it follows the first command, on line 3; move it above line 3"),
        ("\u{A0}\n#FOREBAY", 4, "line 3 starts with a no-break space, U+00A0, and so counts as the first command"),
        ("# note\r#FOREBAY", 3, "it follows a carriage return"),
    ] {
        let text = script(&format!("{start} {OUT}"));
        assert!(Directives::parse(&text, "").unwrap().outputs.is_empty(), "{text}");
        let found = warnings(&text, "");
        assert_eq!(found.len(), 1, "{text}: {found:?}");
        assert_eq!((found[0].code, found[0].line), (IGNORED, line), "{}", found[0]);
        assert!(found[0].to_string().contains(cause), "{}", found[0]);
    }
}

#[test]
fn sbatch_lines_that_slurm_skips_are_named() {
    for (lines, count) in [
        ("#SBATCH --forebay='in s3://b/x'", 0),
        (" #SBATCH --forebay='in s3://b/x'", 1),
        ("set -e\n#SBATCH -N2 --forebay 'in s3://b/x'", 1),
        ("set -e\n#SBATCH -N2", 0),
    ] {
        assert_eq!(warnings(&script(lines), "").len(), count, "{lines}");
    }
}

#[test]
fn encodings_that_hide_every_directive_are_named() {
    let with_mark = warnings("\u{FEFF}#!/bin/bash\n#FOREBAY scratch\n", "");
    assert!(with_mark[0].text.contains("line 1 starts with a byte-order mark"), "{with_mark:?}");
    let utf16: Vec<u8> = "\u{FEFF}#!/bin/bash\n#FOREBAY scratch\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(warnings(&String::from_utf8_lossy(&utf16), "")[0].text.contains("UTF-16"));
}

#[test]
fn prose_disabled_lines_and_embedded_scripts_are_not_near_misses() {
    for lines in [
        "##FOREBAY in s3://b/x",
        "# #FOREBAY in s3://b/x",
        "# Forebay scratch is fast",
        "# forebay stages s3://b/x for us",
        "# format in x=y",
        "#FOREBAY_BB v=1",
        "FOREBAY_BYPASS=0 srun true",
        "forebay job status",
        "echo '#FOREBAY scratch' >> next.sh",
        "set -e\n#FOREBAY lines belong at the top",
        "sbatch <<EOF\n#!/bin/bash\n#SBATCH -N1\n#FOREBAY in s3://b/x\ntrue\nEOF",
    ] {
        assert_eq!(warnings(&script(lines), ""), [], "{lines}");
    }
    assert_eq!(warnings(&script("sbatch <<EOF\n#!/bin/sh\ntrue\nEOF\n#FOREBAY in s3://b/x"), "")[0].line, 7);
}

#[test]
fn lookalikes_in_accepted_values_are_named() {
    for (statement, expected) in [
        ("out work:r s3://b/r/\u{A0}when=always", Some((21, "a no-break space"))),
        ("out work:r \"s3://b/r\u{200B}/\"", Some((21, "a zero-width space"))),
        ("in s3://b/run\u{2013}1/ as=x", Some((13, "an en dash"))),
        ("in \"s3://b/run\u{2013}1/\" as=x", None),
        ("in s3://b/x include=\u{201C}*.jpg\u{201D}", None),
        ("in s3://b/caf\u{E9}/ as=x # the caf\u{E9}\u{2019}s data", None),
    ] {
        let text = script(&format!("#FOREBAY {statement}"));
        Directives::parse(&text, "").unwrap();
        let found = warnings(&text, "");
        assert_eq!(found.first().map(|one| (one.code, one.column)), expected.map(|(column, _)| (CHARACTER, column)));
        assert!(expected.is_none_or(|(_, name)| found[0].text.contains(name)), "{found:?}");
    }
    assert_eq!(warnings("", "in s3://b/\u{2014}/ as=x")[0].line, 0);
}

#[test]
fn errors_name_the_lookalike_that_caused_them() {
    for (line, part) in [
        ("#FOREBAY\u{A0}scratch", "(column 9 has a no-break space, U+00A0)"),
        ("#FOREBAY in \u{201C}s3://b/x\u{201D}", "(column 13 has a typographic quote, U+201C)"),
        ("#FOREBAY scratch\u{200B} name=x", "(column 17 has a zero-width space, U+200B)"),
    ] {
        let error = Directives::parse(line, "").unwrap_err();
        assert!(error.text.ends_with(part), "{error}");
    }
    assert!(!Directives::parse("#FOREBAY scrath # it\u{2019}s", "").unwrap_err().text.contains("U+"));
}

#[test]
fn the_number_of_warnings_is_limited() {
    assert_eq!(warnings(&"#forebay scratch\n".repeat(100), "").len(), MAX_WARNINGS);
}

proptest! {
    #[test]
    fn warnings_point_at_existing_lines(text in "(#| |\u{A0}|\n|\r|!|FOREBAY|forebay|SBATCH|in|=|.){0,24}") {
        for warning in warnings(&text, "") {
            prop_assert!((1..=text.split('\n').count()).contains(&(warning.line as usize)), "{warning}");
        }
    }
}
