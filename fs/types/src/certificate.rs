//! Puts the TLS library's refusals of a server's certificate into words. It gives only their names.

/// The cause and the remedy, if `error` is a refusal that a site can correct. `ca_setting` is where it names its CA.
pub fn explain(error: &str, ca_setting: &str) -> Option<String> {
    if error.contains("CaUsedAsEndEntity") {
        let remedy = "make it with 'openssl req -addext basicConstraints=CA:FALSE'";
        return Some(format!("its certificate is marked as that of a CA, as a self-signed one often is: {remedy}"));
    }
    error.contains("UnknownIssuer").then(|| {
        format!(
            "no known CA has signed its certificate: install ca-certificates, or put a private CA into {ca_setting}"
        )
    })
}
