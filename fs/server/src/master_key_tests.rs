use super::*;

fn write(dir: &std::path::Path, text: &str) -> MasterKey {
    let path = dir.join("master.key");
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    MasterKey(path)
}

#[tokio::test]
async fn the_first_key_wraps_and_any_unwraps() {
    let (dir, key) = (tempfile::tempdir().unwrap(), DataKey::from_bytes(&[7; KEY_BYTES]).unwrap());
    let (old, new) = ("ab".repeat(32), "cd".repeat(32));
    let wrapped = write(dir.path(), &old).wrap(&key).await.unwrap();
    let both = write(dir.path(), &format!("\u{feff}# new\r\n{new}\r\n\r\n {} # old\r\n", old.to_uppercase()));
    assert_eq!(both.unwrap(&wrapped).await.unwrap(), key);
    let rewrapped = both.wrap(&key).await.unwrap();
    let only_new = write(dir.path(), &new);
    assert_eq!(only_new.unwrap(&rewrapped).await.unwrap(), key);
    assert!(only_new.unwrap(&wrapped).await.unwrap_err().reason.contains("none of its keys fits"));
    assert!(only_new.unwrap(&WrappedKey { id: "other".into(), ..rewrapped }).await.is_err());
}

#[tokio::test]
async fn an_unusable_file_is_named_without_its_secret() {
    let (dir, key) = (tempfile::tempdir().unwrap(), DataKey::from_bytes(&[7; KEY_BYTES]).unwrap());
    for (text, said) in [
        ("", "it has no key"),
        ("hush", "line 1 is neither"),
        ("token hush", "line 1 is neither"),
        ("a\0b\0", "not UTF-8"),
        ("transit http://vault.example.org/v1/transit/keys/k\ntoken hush", "use https"),
        ("transit https://user:hush@127.0.0.1/v1/transit/keys/k", "write the key's URL"),
        ("transit http://127.0.0.1:1/v1/transit/keys/k", "has no token"),
    ] {
        let error = write(dir.path(), text).wrap(&key).await.unwrap_err().to_string();
        assert!(error.contains(said) && error.contains("master.key") && !error.contains("hush"), "{text}: {error}");
    }
    let open = write(dir.path(), &"ab".repeat(32));
    std::fs::set_permissions(&open.0, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(open.wrap(&key).await.unwrap_err().reason.contains("chmod 600"));
    assert!(MasterKey(dir.path().join("none")).wrap(&key).await.unwrap_err().reason.contains("does not exist"));
}

#[tokio::test]
async fn a_standby_that_redirects_names_the_active_node() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let (dir, key) = (tempfile::tempdir().unwrap(), DataKey::from_bytes(&[7; KEY_BYTES]).unwrap());
    let standby = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let text = format!("transit http://{}/v1/transit/keys/k\ntoken hush", standby.local_addr().unwrap());
    let serve = async {
        let (mut stream, _) = standby.accept().await.unwrap();
        while stream.read_u8().await.unwrap() != b'}' {}
        let reply = b"HTTP/1.1 307 Moved\r\nLocation: https://127.0.0.1:1/v1/transit\r\nContent-Length: 0\r\n\r\n";
        stream.write_all(reply).await.unwrap();
    };
    let master = write(dir.path(), &text);
    let reason = tokio::join!(master.wrap(&key), serve).0.unwrap_err().reason;
    assert!(reason.contains("a standby that redirects to https://127.0.0.1:1: name the active node"), "{reason}");
}

#[tokio::test]
async fn a_refused_certificate_of_the_key_service_is_explained() {
    let (dir, key) = (tempfile::tempdir().unwrap(), DataKey::from_bytes(&[7; KEY_BYTES]).unwrap());
    let make = |name: &str, is_ca: &str| {
        let mut openssl = std::process::Command::new("openssl");
        openssl
            .current_dir(&dir)
            .args("req -x509 -newkey ed25519 -nodes -addext subjectAltName=IP:127.0.0.1".split(' '));
        openssl.args(["-subj", &format!("/CN={name}"), "-addext", &format!("basicConstraints=CA:{is_ca}")]);
        assert!(openssl.args(["-out", name, "-keyout", &format!("{name}.key")]).output().unwrap().status.success());
        dir.path().join(name)
    };
    let (authority, server) = (make("authority", "TRUE"), make("server", "FALSE"));
    for (served, said) in [(&authority, "basicConstraints=CA:FALSE"), (&server, "no known CA has signed")] {
        let certificate = forebay_net::https::Certificate::load((served, ""), (&served.with_extension("key"), ""));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (at, trusted) = (listener.local_addr().unwrap(), authority.display());
        let master =
            write(dir.path(), &format!("transit https://{at}/v1/transit/keys/k\ntoken hush\nca-file {trusted}"));
        let serve = async { certificate.unwrap().acceptor().accept(listener.accept().await.unwrap().0).await };
        let reason = tokio::join!(master.wrap(&key), serve).0.unwrap_err().reason;
        assert!(reason.contains(said), "{reason}");
    }
}
