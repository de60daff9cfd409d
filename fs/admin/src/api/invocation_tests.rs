use forebay_control::stager::Refusal;
use serde_json::json;

use super::*;
use crate::api::ROUTES;
use crate::api::route::Action;
use crate::operations::Refused;
use crate::operations::filesystem::{quota, settings};

fn build(words: &'static str, operands: &[&str], body: &Value, dir: &Path) -> Result<Invocation, Problem> {
    let route = ROUTES
        .iter()
        .find(|route| matches!(route.action, Action::Operation { words: its, .. } if its == words))
        .unwrap();
    let input = Input::read(route, Vec::new(), body.to_string().as_bytes())?;
    Invocation::new(words, operands.iter().map(ToString::to_string).collect(), input, dir)
}

#[test]
fn values_never_become_flags() {
    let body = json!({ "name": "--key=/x", "compression": "--help\n" });
    let built = build("fs create", &[], &body, Path::new("")).unwrap();
    assert_eq!(built.arguments, ["--compression=--help\n", "--", "--key=/x"]);
    assert!(!built.description.contains('\n'));
}

#[test]
fn secrets_stay_out_of_arguments_and_events() {
    let dir = tempfile::tempdir().unwrap();
    let body = json!({ "credentials": "secret_key=hush", "no_check": true, "anonymous": false });
    let built = build("fs tier update", &["f", "t"], &body, dir.path()).unwrap();
    assert_eq!(built.description, "fs tier update f t --credentials=(hidden) --no-check");
    let file = built.arguments[0].strip_prefix("--credentials=").unwrap().to_owned();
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
    let refused =
        |exit_code, code: &str| problem(&Refused(Refusal { exit_code, code: code.into(), text: "full".into() }).into());
    let refusal = refused(4, "E-QUOTA");
    assert_eq!((refusal.status, refusal.error.as_str(), refusal.exit_code), (507, "full", Some(4)));
    for (code, status) in [("E-JOB-UNKNOWN", 404), ("E-CALL-ROOT", 403), ("E-DATASET-BUSY", 400)] {
        assert_eq!(refused(2, code).status, status);
    }
    assert_eq!(problem(&anyhow::anyhow!("broken")).status, 500);
}

#[test]
fn the_operation_checks_values_and_combinations() {
    let built = |words, operands, body| build(words, operands, &body, Path::new("")).unwrap().arguments;
    let created = parse::<settings::Create>(built("fs create", &[], json!({ "name": "--help" })));
    assert_eq!(created.unwrap().name, "--help");
    let small =
        parse::<settings::Create>(built("fs create", &[], json!({ "name": "f", "capacity": 5 }))).err().unwrap();
    assert!((small.status, small.exit_code) == (400, Some(2)) && small.error.contains("below 1MiB"), "{small:?}");
    let both = parse::<quota::Set>(built("fs quota set", &["f"], json!({ "user": "a", "group": "b" }))).err().unwrap();
    assert!(both.error.contains("cannot be used with"), "{both:?}");
}

#[tokio::test]
async fn a_cancelled_or_panicking_operation_gives_its_permit_back() {
    let slots = std::sync::Arc::new(tokio::sync::Semaphore::new(1));
    let run = async |start: Start| {
        let (flags, permit) =
            (ConnectionFlags { hosts: Vec::new(), key: None, site: None }, slots.clone().acquire_owned());
        let invocation =
            Invocation { arguments: Vec::new(), description: String::new(), files: Vec::new(), user: None };
        invocation.run(start, flags, String::new(), permit.await.unwrap()).await
    };
    assert!(futures::FutureExt::now_or_never(run(|_, _| Box::pin(std::future::pending()))).is_none());
    assert_eq!(run(|_, _| panic!("a bug")).await.unwrap_err().status, 500);
    assert_eq!(run(|_, _| Box::pin(async { Ok(json!(1)) })).await.unwrap(), json!(1));
}
