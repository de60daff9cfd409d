use super::*;

#[test]
fn version_mismatch_is_detected_first() {
    let reply = *read_call(br#"{"version":99,"request":{"something_new":{}}}"#).unwrap_err();
    let StagerReply::Refused(refusal) = reply else { panic!("not refused") };
    assert_eq!((refusal.exit_code, refusal.code.as_str()), (9, "E-CALL-VERSION"));
    assert!(refusal.text.contains("99"));
}

#[test]
fn malformed_request_is_refused() {
    for line in [&b"hello\n"[..], br#"{"version":1}"#, br#"{"version":1,"request":{"nonsense":{}}}"#] {
        assert!(matches!(*read_call(line).unwrap_err(), StagerReply::Refused(Refusal { exit_code: 2, .. })));
    }
}
