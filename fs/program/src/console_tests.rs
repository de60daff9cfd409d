use super::*;

#[test]
fn control_characters_are_escaped_once() {
    let escaped = printable("é\u{1b}[2J\r\n\u{9b}");
    assert_eq!(escaped, r"é\u{1b}[2J\r\n\u{9b}");
    assert_eq!(printable(&escaped), escaped);
    assert_eq!(printable_lines("a\r\nb\n"), "a\\r\nb\n");
    assert_eq!(printable_json("\"é\u{7f}\u{9b}\""), r#""é\u007f\u009b""#);
}

#[derive(Debug)]
struct Chain(&'static str, Option<Box<Chain>>);

impl Display for Chain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl Error for Chain {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.1.as_deref().map(|cause| cause as &(dyn Error + 'static))
    }
}

#[test]
fn each_cause_is_printed_once() {
    let cause = Chain("key k: not found; create it", Some(Box::new(Chain("not found", None))));
    assert_eq!(with_causes(&Chain("host h", Some(Box::new(cause)))), "host h: key k: not found; create it");
}

#[test]
fn usage_error_keeps_only_its_own_line_breaks() {
    let arguments = ["--by=x,a\nb", "\n"].map(str::to_owned).into_iter();
    assert_eq!(escape_arguments("bad 'a\nb' and '\n'\n\nUsage", arguments), "bad 'a\\nb' and '\\n'\n\nUsage");
}

#[test]
fn table_escapes_cells_and_aligns_by_characters() {
    let rows = [["NAME", "N"], ["größe", "1"], ["a\nb", "2"]].map(|row| row.map(str::to_owned).to_vec());
    assert_eq!(table(&rows), "NAME   N\ngröße  1\na\\nb   2");
}
