use super::*;
use crate::task::tests::Fake;

fn given(values: &[&str]) -> Specs {
    Specs { values: values.iter().map(|value| (*value).to_owned()).collect(), first_component: None }
}

fn chosen(spec: &str) -> Specs {
    given(&[spec])
}

#[test]
fn valid_directives_pass_and_old_variables_are_cleared() {
    let mut host = Fake::new(Context::Allocator);
    assert_eq!(check(&mut host, &chosen("in s3://org/set/ as=set; scratch capacity=2GiB")), Ok(()));
    assert!(host.errors.is_empty());
    assert_eq!(host.forgotten, [format!("{OUR_ENV} except FOREBAY_BYPASS")]);
    // A step keeps the variables of the job it runs in.
    let mut host = Fake::new(Context::Local);
    assert_eq!(check(&mut host, &Specs::default()), Ok(()));
    assert!(host.forgotten.is_empty());
}

#[test]
fn wrong_directives_are_refused_with_the_column() {
    for (spec, column) in
        [("inn s3://org/set/ as=set", "column 1"), ("", "column 1"), ("in s3://org/set/ az=set", "column ")]
    {
        for context in [Context::Allocator, Context::Local] {
            let mut host = Fake::new(context);
            assert_eq!(check(&mut host, &chosen(spec)), Err(Refused), "{spec:?}");
            assert!(host.errors[0].contains("--forebay") && host.errors[0].contains(column), "{:?}", host.errors);
        }
    }
}

#[test]
fn repeated_options_are_combined_unless_they_conflict() {
    let mut host = Fake::new(Context::Allocator);
    assert_eq!(check(&mut host, &given(&["scratch", "out work:r s3://b/r"])), Ok(()));
    assert_eq!((host.env[OPTION_VARIABLE].as_str(), host.told.len()), ("scratch; out work:r s3://b/r", 0));

    let mut host = Fake::new(Context::Allocator);
    assert_eq!(check(&mut host, &given(&["in s3://b/a as=x", "in s3://b/b as=x"])), Ok(()));
    assert!(!host.env.contains_key(OPTION_VARIABLE));
    assert!(host.told[0].contains("only the last") && host.told[0].contains("'x'"), "{:?}", host.told);
    assert_eq!(check(&mut host, &given(&["scratch", "inn s3://b/a"])), Err(Refused));
}

#[test]
fn an_outer_job_s_option_is_neither_combined_nor_warned_about() {
    let inside = |context| {
        let mut host = Fake::new(context);
        host.env.insert("SLURM_JOB_ID".to_owned(), "7".to_owned());
        host.env.insert(format!("SLURM_SPANK_{OPTION_VARIABLE}"), "scratch".to_owned());
        host
    };
    let mut step = inside(Context::Local);
    assert_eq!((check(&mut step, &chosen("scratch")), step.told.len()), (Ok(()), 0));
    assert_eq!(check(&mut step, &given(&["scratch", "in s3://b/a"])), Ok(()));
    assert!(step.told[0].contains("a step of job 7"), "{:?}", step.told);
    let mut batch = inside(Context::Allocator);
    assert_eq!(check(&mut batch, &given(&["scratch", "in s3://b/a"])), Ok(()));
    assert!(batch.told.is_empty() && !batch.env.contains_key(OPTION_VARIABLE));
}

#[test]
fn an_option_of_a_later_component_is_warned_about() {
    for (second, warnings) in [("scratch", 0), ("in s3://b/a", 1)] {
        let mut host = Fake::new(Context::Allocator);
        let specs = Specs { first_component: Some(1), ..given(&["scratch", second]) };
        assert_eq!((check(&mut host, &specs), host.told.len()), (Ok(()), warnings));
    }
}
