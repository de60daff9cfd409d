//! Classifies failed requests: which are worth another attempt, and what to tell the user.

use std::error::Error;

use super::xml::Element;

/// A store's message is cut after this many characters.
const TEXT_MAX_CHARS: usize = 300;

/// Error codes that mean that the credentials themselves are wrong, whatever they are used for.
const BAD_CREDENTIALS: [&str; 10] = [
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "TokenRefreshRequired",
    "InvalidSecurity",
    "NotSignedUp",
    "AuthenticationFailed",
    "AuthorizationFailure",
    "UserSuspended",
];
/// Error codes that are transient in spite of a status below 500.
const TRANSIENT: [&str; 9] = [
    "RequestTimeout",
    "IncompleteBody",
    "OperationAborted",
    "ConditionalRequestConflict",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "IDPCommunicationError",
];

/// The kind of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The endpoint does not respond, or reports an error of its own.
    Unreachable,
    /// A transient failure that is not the endpoint's.
    Busy,
    /// The endpoint's certificate or protocol is not acceptable.
    Tls,
    Missing,
    NoBucket,
    /// The credentials do not permit this request.
    Denied,
    /// The credentials are invalid, or cannot be obtained.
    Credentials,
    Archived,
    /// A conditional write found the key taken.
    Exists,
    /// Any other permanent failure.
    Rejected,
}

/// A failed request. Its text holds no URL, because a query string can be a credential.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Fault {
    pub cause: Cause,
    /// The HTTP status; 0 if there was no response.
    pub status: u16,
    pub text: String,
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for Fault {}

impl Fault {
    pub fn new(cause: Cause, text: &str) -> Self {
        Self { cause, status: 0, text: one_line(text) }
    }

    pub fn is_transient(&self) -> bool {
        matches!(self.cause, Cause::Unreachable | Cause::Busy)
    }

    /// Whether a conditional write may have failed because the store does not implement the condition.
    pub fn refuses_condition(&self) -> bool {
        self.cause == Cause::Rejected && matches!(self.status, 400 | 501)
    }

    /// Classifies an error response. `secrets` are removed from the store's message.
    pub fn of_response(status: u16, headers: &http::HeaderMap, body: &[u8], secrets: &[&str]) -> Self {
        let root = Element::parse(body).unwrap_or_default();
        // STS wraps the error in another element.
        let error = root.child("Error").unwrap_or(&root);
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let code = error.text_of("Code").or(header("x-ms-error-code")).unwrap_or_default();
        let mut message = error.text_of("Message").and_then(|text| text.lines().next()).unwrap_or_default().to_owned();
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            message = message.replace(secret, "(hidden)");
        }
        let mut text = one_line(&format!("HTTP {status} {code}"));
        if !message.is_empty() {
            text = format!("{text}: {}", one_line(&message));
        }
        let cause = cause_of(status, code);
        let region = error.text_of("Region").or(header("x-amz-bucket-region"));
        if let Some(remedy) = remedy(status, code, &message, region) {
            text = format!("{text} ({remedy})");
        }
        Self { cause, status, text }
    }

    /// Classifies a request that got no complete response.
    pub fn of_network(error: &(dyn Error + 'static)) -> Self {
        let text = chain(error).last().unwrap_or(error).to_string();
        if text.contains("certificate") {
            Self::new(Cause::Tls, &forebay_types::certificate::explain(&text, "the tier's --ca-file").unwrap_or(text))
        } else if text.contains("corrupt message") {
            Self::new(Cause::Tls, "the endpoint does not speak TLS (does its URL begin with http://?)")
        } else {
            Self::new(Cause::Unreachable, &text)
        }
    }

    /// Turns a failed request to a credential provider into a failure of the request that needed the credentials.
    /// It is transient also with one of the provider's `passing` statuses.
    pub fn of_provider(self, passing: &[u16]) -> Self {
        let cause =
            if self.is_transient() || passing.contains(&self.status) { Cause::Busy } else { Cause::Credentials };
        Self { cause, status: 0, text: format!("the credential provider failed: {}", self.text) }
    }
}

impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Self {
        if let Some(fault) = chain(&error).find_map(|cause| cause.downcast_ref::<Self>()) {
            return fault.clone();
        }
        let cause = match error {
            object_store::Error::NotFound { .. } => Cause::Missing,
            _ => Cause::Rejected,
        };
        Self::new(cause, &chain(&error).last().map(ToString::to_string).unwrap_or_default())
    }
}

fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn cause_of(status: u16, code: &str) -> Cause {
    match (status, code) {
        (_, "InvalidObjectState" | "BlobArchived") => Cause::Archived,
        (_, "NoSuchBucket" | "ContainerNotFound") => Cause::NoBucket,
        _ if BAD_CREDENTIALS.contains(&code) => Cause::Credentials,
        (408 | 429, _) => Cause::Busy,
        _ if TRANSIENT.contains(&code) => Cause::Busy,
        (401, _) => Cause::Credentials,
        (403, _) => Cause::Denied,
        (404, _) => Cause::Missing,
        (304 | 412, _) | (409, "BlobAlreadyExists") => Cause::Exists,
        (501 | 505, _) | (_, "NotImplemented") => Cause::Rejected,
        (500.., _) | (_, "InternalError") => Cause::Unreachable,
        _ => Cause::Rejected,
    }
}

fn remedy(status: u16, code: &str, message: &str, region: Option<&str>) -> Option<String> {
    let wrong_region = matches!(status, 301 | 307) || code == "AuthorizationHeaderMalformed";
    Some(match (code, region) {
        (_, Some(region)) if wrong_region => format!("the bucket is in region {}: set --region", one_line(region)),
        _ if wrong_region => "check the tier's --region and --endpoint".to_owned(),
        ("RequestTimeTooSkewed", _) => "correct the clock of the storage hosts".to_owned(),
        ("SecondLevelDomainForbidden" | "PathStyleDomainForbidden", _) => "set --addressing virtual-host".to_owned(),
        _ if BAD_CREDENTIALS.contains(&code) => {
            "check the tier's credentials, or your own keys if you have set any".to_owned()
        }
        _ if message.contains("Object Lock") => "set the tier's --checksum sha256".to_owned(),
        _ => return None,
    })
}

fn one_line(text: &str) -> String {
    text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(TEXT_MAX_CHARS).collect()
}

#[cfg(test)]
#[path = "fault_tests.rs"]
mod tests;
