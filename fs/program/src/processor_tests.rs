use super::{Library, features, refusal};

#[test]
fn refusal_names_only_the_missing_instructions() {
    assert_eq!(refusal(&[("avx2", true)]), None);
    let message = refusal(&[("avx2", false), ("sse4_2", true), ("bmi2", false)]).unwrap();
    assert!(message.contains("built for: avx2, bmi2. "), "{message}");
}

#[test]
fn detection_agrees_with_the_kernel() {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap();
    for (name, present) in [Library::ErasureCoding, Library::RocksDb].into_iter().flat_map(features) {
        assert_eq!(cpuinfo.split_whitespace().any(|word| word == name), present, "{name}");
    }
}
