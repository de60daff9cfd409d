use super::*;

#[derive(Serialize, Deserialize)]
enum Inner {
    A,
    B(u8),
}

#[derive(Serialize, Deserialize)]
enum Outer {
    Plain,
    Nested { inner: Inner },
    Recursive(Vec<Outer>),
}

/// Checks a type whose encoding is JSON text.
fn check<T: Serialize + DeserializeOwned>(lines: Vec<Line>) -> Vec<Line> {
    let mut golden = Golden { lines, ..Golden::default() };
    golden.check("row", |value: &T| serde_json::to_vec(value).unwrap(), |bytes| serde_json::from_slice(bytes));
    golden.missing
}

#[test]
fn every_nested_variant_gets_a_sample_and_only_missing_ones_are_added() {
    let mut lines = check::<Outer>(Vec::new());
    let covers: Vec<String> = lines.iter().map(|line| line.covers.join(" ")).collect();
    assert_eq!(covers, ["Outer::Plain", "Inner::A Outer::Nested", "Inner::B", "Outer::Recursive"]);
    let removed = lines.remove(2);
    assert_eq!(check::<Outer>(lines).into_iter().map(|line| line.hex).collect::<Vec<_>>(), [removed.hex]);
}

#[test]
#[should_panic(expected = "a stored row is lost")]
fn a_sample_that_no_longer_decodes_fails() {
    check::<(u8, u8, u8)>(check::<(u8, u8)>(Vec::new()));
}

#[test]
#[should_panic(expected = "now reads as")]
fn a_sample_that_decodes_to_another_value_fails() {
    let mut lines = check::<(u8, u8)>(Vec::new());
    lines[0].value.as_array_mut().unwrap().swap(0, 1);
    check::<(u8, u8)>(lines);
}
