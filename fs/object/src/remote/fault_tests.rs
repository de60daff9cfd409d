use super::*;

fn response(status: u16, code: &str, message: &str) -> Fault {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message><Token>hush</Token></Error>");
    Fault::of_response(status, &http::HeaderMap::new(), body.as_bytes(), &["hush", ""])
}

#[test]
fn only_overload_and_outages_are_transient() {
    for (status, code) in [(500, ""), (502, ""), (503, "SlowDown"), (429, ""), (408, ""), (400, "RequestTimeout")] {
        assert!(response(status, code, "").is_transient(), "{status} {code}");
    }
    assert!(response(200, "InternalError", "").is_transient());
    for status in [301, 307, 400, 401, 403, 404, 405, 409, 411, 413, 416, 501] {
        assert!(!response(status, "Any", "").is_transient(), "{status}");
    }
}

#[test]
fn the_text_names_the_cause_and_hides_secrets() {
    let fault = response(400, "InvalidToken", "token hush is\tbad");
    let remedy = "check the tier's credentials, or your own keys if you have set any";
    assert_eq!(fault.text, format!("HTTP 400 InvalidToken: token (hidden) is bad ({remedy})"));
    assert_eq!(fault.cause, Cause::Credentials);
    let mut headers = http::HeaderMap::new();
    headers.insert("x-amz-bucket-region", "eu-north-1".parse().unwrap());
    let moved = Fault::of_response(301, &headers, b"<html>moved<br>", &[]);
    assert_eq!(moved.text, "HTTP 301 (the bucket is in region eu-north-1: set --region)");
}
