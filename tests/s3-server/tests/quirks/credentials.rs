//! Credential providers. Each is given the mock's address, so that no test can reach a real metadata service.

use std::os::unix::fs::PermissionsExt;

use super::*;
use forebay_s3_server::{error, ok};

const EXPIRED: &str = "2001-01-01T00:00:00Z";
const VALID: &str = "2101-01-01T00:00:00Z";

fn json(number: u32) -> String {
    let expiration = if number == 1 { EXPIRED } else { VALID };
    format!(
        r#"{{"AccessKeyId": "key{number}", "SecretAccessKey": "hush", "Token": "token{number}", "Expiration": "{expiration}"}}"#
    )
}

/// Serves credentials in each provider's protocol. The first ones have already expired.
fn provider() -> Mock {
    let (mock, mut issued) = (Mock::start(1), 0);
    mock.quirk(move |request, _| {
        let mut next = || {
            issued += 1;
            issued
        };
        let has_session = request.header("x-aws-ec2-metadata-token") == "session";
        match request.path.as_str() {
            "/latest/api/token" => ok("session"),
            "/latest/meta-data/iam/security-credentials/" if has_session => ok("role"),
            "/latest/meta-data/iam/security-credentials/role" if has_session => ok(json(next())),
            "/container" if request.header("authorization") == "identity" => ok(json(next())),
            "/sts" if request.query["WebIdentityToken"].trim() == "identity" => {
                let number = next();
                ok(format!(
                    "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>key{number}</AccessKeyId>\
                     <SecretAccessKey>hush</SecretAccessKey><SessionToken>token{number}</SessionToken>\
                     <Expiration>{}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>",
                    if number == 1 { EXPIRED } else { VALID }
                ))
            }
            "/computeMetadata/v1/instance/service-accounts/default/token"
                if request.header("metadata-flavor") == "Google" =>
            {
                ok(r#"{"access_token": "google", "expires_in": 3600}"#)
            }
            "/metadata/identity/oauth2/token" if request.header("metadata") == "true" => {
                ok(r#"{"access_token": "azure", "expires_on": "4102444800"}"#)
            }
            _ => error(404, "", ""),
        }
    });
    mock
}

fn open_as(url: &str, store: &Mock, auth: StoreAuth) -> Tier {
    let account = if url.starts_with("az:") { "lab" } else { "" }.to_owned();
    Tier::open_with(url, &StoreSettings { auth, account, ..settings(store) }, None).unwrap()
}

/// Sends a request, and returns its authorization and session token.
async fn sent(tier: &Tier, store: &Mock) -> (String, String) {
    tier.head("k").await.unwrap();
    let request = store.state().requests.pop().unwrap();
    (request.header("authorization").to_owned(), request.header("x-amz-security-token").to_owned())
}

#[tokio::test]
async fn each_provider_renews_expired_credentials_and_keeps_valid_ones() {
    let (store, directory) = (Mock::start(1), tempfile::tempdir().unwrap());
    store.put("k", "x");
    let file = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    };
    let token_file = file("token", "identity\n".into());
    let script = format!("if mkdir \"$0.ran\"; then echo '{}'; else echo '{}'; fi", json(1), json(2));
    let command = vec![Secret("/bin/sh".into()), Secret(file("get", script.replace("Token", "SessionToken")))];
    let services = [provider(), provider(), provider()];
    let at = |service: usize, path: &str| format!("{}{path}", services[service].endpoints[0]);
    for auth in [
        StoreAuth::Instance { endpoint: at(0, "") },
        StoreAuth::Container { endpoint: at(1, "/container"), token_file: token_file.clone() },
        StoreAuth::WebIdentity { endpoint: at(2, "/sts"), role_arn: "role".into(), token_file },
        StoreAuth::Process { command },
    ] {
        let tier = open_as("s3://b", &store, auth.clone());
        assert_eq!(sent(&tier, &store).await.1, "token1", "{auth:?}");
        until("the credentials are renewed", async || sent(&tier, &store).await.1 != "token1").await;
        for _ in 0..3 {
            let (authorization, token) = sent(&tier, &store).await;
            assert!(authorization.contains("Credential=key2/") && token == "token2", "{auth:?}: {token}");
        }
    }
}

#[tokio::test]
async fn azure_and_google_use_an_instance_identity_only_when_told_to() {
    let (store, service) = (Mock::start(1), provider());
    store.put("k", "x");
    for (url, token) in [("az://b", "Bearer azure"), ("gs://b", "Bearer google")] {
        let auth = StoreAuth::Instance { endpoint: service.endpoints[0].clone() };
        assert_eq!(sent(&open_as(url, &store, auth), &store).await.0, token);
    }
    for url in ["s3://b", "az://b", "gs://b"] {
        assert_eq!(sent(&open_as(url, &store, StoreAuth::Anonymous), &store).await, Default::default(), "{url}");
    }
}

#[tokio::test]
async fn errors_name_the_provider_and_show_no_secret() {
    let (store, service) = (Mock::start(1), provider());
    store.quirk(|request, _| error(400, "InvalidToken", request.header("x-amz-security-token")));
    let printing = ["/bin/sh", "-c", "echo hush; echo hush >&2"].map(|word| Secret(word.into())).to_vec();
    let unknown = format!("{}/unknown", service.endpoints[0]);
    for (url, auth, expected) in [
        ("s3://b", keys("dummy", "hush-token"), "InvalidToken: (hidden)"),
        ("az://b", StoreAuth::AzureSas(Secret("sv=1&sig=hush".into())), "HTTP 400"),
        ("s3://b", StoreAuth::Process { command: printing }, "credential_process /bin/sh returned no JSON"),
        ("s3://b", StoreAuth::Instance { endpoint: unknown }, "credential provider failed: HTTP 404"),
    ] {
        let tier = open_as(url, &store, auth);
        let error = list(&tier, "").await.unwrap_err();
        assert!(matches!(error, TierError::Forbidden { .. }) && error.to_string().contains(expected), "{error}");
        assert!(!format!("{error} {tier:?}").contains("hush"), "{error} {tier:?}");
    }
}

#[tokio::test]
async fn an_outage_of_a_provider_is_transient_and_leaves_its_last_credential_in_use() {
    let (store, service, token_file) = (Mock::start(1), Mock::start(1), tempfile::NamedTempFile::new().unwrap());
    store.put("k", "x");
    let (endpoint, token_file) = (service.endpoints[0].clone(), token_file.path().display().to_string());
    let azure = StoreAuth::Instance { endpoint: endpoint.clone() };
    let sts = StoreAuth::WebIdentity { endpoint, role_arn: "role".into(), token_file };
    for (url, auth, status, code) in
        [("az://b", &azure, 404, ""), ("az://b", &azure, 410, ""), ("s3://b", &sts, 400, "Throttling")]
    {
        service.quirk(move |_, _| error(status, code, ""));
        let error = open_as(url, &store, auth.clone()).head("k").await.unwrap_err();
        assert!(error.is_transient(), "{status} {code}: {error}");
    }
    // It is renewed after half of its life.
    let end = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 20;
    service.quirk(move |_, _| ok(format!(r#"{{"access_token": "last", "expires_on": "{end}"}}"#)));
    let tier = open_as("az://b", &store, azure);
    assert_eq!(sent(&tier, &store).await.0, "Bearer last");
    service.quirk(|_, _| error(410, "", ""));
    until("a renewal has failed", async || sent(&tier, &store).await.0 == "Bearer last" && service.count(|_| true) > 0)
        .await;
}
