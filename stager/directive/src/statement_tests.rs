use super::*;
use crate::Code;

const ALL: &str = "in s3://b/a/; in s3://b/c/ mode=cow; out work:x s3://b/x/ every=30m; opt gate=bb tmpdir=yes chdir=yes; \
                   opt warm=yes chmod=no; use workspace=own; use workspace=ref owner=bob mode=ro";

#[test]
fn every_word_reaches_the_directives() {
    let Directives { scratch, inputs, outputs, workspaces, options } = Directives::parse("", ALL).unwrap();
    assert_eq!((inputs[0].is_writable, inputs[1].is_writable, outputs[0].every_s), (false, true, Some(1800)));
    assert!(options.burst_buffer && options.tmpdir && options.chdir && options.warm && options.refuses_chmod);
    assert_eq!(options.gate, Gate::Hold);
    assert_eq!(scratch[0].name, "work", "tmpdir= implies a scratch");
    let used: Vec<_> = workspaces.iter().map(|it| (&*it.name, it.owner.as_deref(), it.read_only)).collect();
    assert_eq!(used, [("own", None, false), ("ref", Some("bob"), true)]);
}

#[test]
fn every_word_survives_printing() {
    let more = "use workspace=lab group=bio; checkpoint work:a/ s3://b/a/ every=1h keep=2 marker=done from=7; \
                checkpoint work:b/ s3://b/b/ from=none; \
                checkpoint work:c/ s3://b/c/ marker=*.done exclude=tmp/,*.png from=s3://b/a/gen-000002/";
    let said = Directives::parse("", &format!("{ALL}; {more}")).unwrap();
    assert_eq!(Directives::parse(&said.to_string(), "").unwrap(), said);
}

#[test]
fn impossible_requests_are_refused() {
    for (text, code) in [
        ("use mode=ro", Code::Argument),
        ("use workspace=a-b; use workspace=A.B owner=bob", Code::Duplicate),
        ("in snapshot://monday/a mode=cow", Code::Key),
        ("out out: s3://b/x/ every=0s", Code::Value),
        ("use dataset=laion", Code::Unsupported),
    ] {
        assert_eq!(Directives::parse("", text).unwrap_err().code, code, "{text}");
    }
}
