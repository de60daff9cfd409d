use super::*;
use crate::{Code, Gate};

const ALL: &str = "in s3://b/a/; in s3://b/c/ mode=cow; out work:x s3://b/x/ every=30m; opt gate=bb tmpdir=yes chdir=yes; \
                   opt warm=yes chmod=no; use workspace=own; use workspace=ref owner=bob mode=ro";

#[test]
fn every_word_reaches_the_request() {
    let request = StagingRequest::parse("", ALL).unwrap();
    assert!(request.refuses_chmod());
    assert_eq!((request.writable_inputs, request.intervals_s), ([1].into(), [(0, 1800)].into()));
    assert_eq!((request.burst_buffer, request.tmpdir, request.chdir, request.warm), (true, true, true, true));
    assert_eq!(request.directives.options.gate, Gate::Hold);
    assert_eq!(request.directives.scratch[0].name, "work", "tmpdir= implies a scratch");
    let used: Vec<_> = request.workspaces.iter().map(|it| (&*it.name, it.owner.as_deref(), it.read_only)).collect();
    assert_eq!(used, [("own", None, false), ("ref", Some("bob"), true)]);
}

#[test]
fn directives_refuse_what_they_cannot_hold() {
    let texts = [
        "in s3://b/c/ mode=cow",
        "out out: s3://b/x/ every=1h",
        "opt gate=bb",
        "opt chdir=yes",
        "opt warm=yes",
        "opt chmod=no",
        "use workspace=a",
    ];
    for text in texts {
        assert!(StagingRequest::parse("", text).is_ok(), "{text}");
        assert_eq!(Directives::from_option(text).unwrap_err().code, Code::Unsupported, "{text}");
    }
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
        assert_eq!(StagingRequest::parse("", text).unwrap_err().code, code, "{text}");
    }
}
