use serde_json::json;

use super::*;
use crate::api::ROUTES;
use crate::api::route::Action;

fn build(words: &'static str, operands: &[&str], body: &Value, dir: &Path) -> Result<Invocation, Problem> {
    let route = ROUTES.iter().find(|route| matches!(route.action, Action::Command(its, _) if its == words)).unwrap();
    let input = Input::read(route, Vec::new(), body.to_string().as_bytes())?;
    Invocation::new(words, operands.iter().map(ToString::to_string).collect(), input, dir)
}

#[test]
fn values_never_become_flags() {
    let body = json!({ "name": "--key=/x", "compression": "--help\n" });
    let built = build("fs create", &[], &body, Path::new("")).unwrap();
    assert_eq!(built.arguments, ["fs", "create", "--compression=--help\n", "--", "--key=/x"]);
    assert!(!built.description.contains('\n'));
}

#[test]
fn secrets_stay_out_of_arguments_and_events() {
    let dir = tempfile::tempdir().unwrap();
    let body = json!({ "credentials": "secret_key=hush", "no_check": true, "anonymous": false });
    let built = build("fs tier update", &["f", "t"], &body, dir.path()).unwrap();
    assert_eq!(built.description, "fs tier update f t --credentials=(hidden) --no-check");
    let file = built.arguments[3].strip_prefix("--credentials=").unwrap().to_owned();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "secret_key=hush");
    drop(built);
    assert!(!Path::new(&file).exists());
    assert_eq!(show("https://user:hush@127.0.0.1/"), "(hidden)");
}

#[test]
fn unknown_missing_and_mistyped_fields_are_refused() {
    for (body, said) in [
        (json!({ "name": "t", "url": "u", "provider": "process" }), "unknown field \"provider\""),
        (json!({ "name": "t" }), "'url' is missing"),
        (json!({ "name": "t\0", "url": "u" }), "'name' must be a string"),
        (json!({ "name": "t", "url": "u", "no_check": "yes" }), "true or false"),
        (json!([]), "not a JSON object"),
    ] {
        let problem = build("fs tier attach", &["f"], &body, Path::new("")).err().unwrap();
        assert!(problem.status == 400 && problem.error.contains(said), "{problem:?}");
    }
}

#[test]
fn exit_codes_become_statuses() {
    assert_eq!(outcome(Some(1), b"{\"findings\":[1]}", b"", true).unwrap(), json!({ "findings": [1] }));
    let refusal = outcome(Some(4), b"{\"text\":\"full\"}", b"", false).unwrap_err();
    assert_eq!((refusal.status, refusal.error.as_str(), refusal.exit_code), (507, "full", Some(4)));
    assert_eq!(outcome(Some(1), b"{\"error\":{\"message\":\"broken\"}}", b"", true).unwrap_err().error, "broken");
    for (code, status) in [("E-NAME-UNKNOWN", 404), ("E-JOB-UNKNOWN", 404), ("E-DATASET-BUSY", 400)] {
        let printed = json!({ "error": "refused", "code": code }).to_string();
        assert_eq!(outcome(Some(2), printed.as_bytes(), b"", false).unwrap_err().status, status);
    }
    assert_eq!(outcome(None, b"", b"", false).unwrap_err().status, 500);
}
