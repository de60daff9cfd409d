use super::*;

#[test]
fn the_payload_cannot_change_the_identity() {
    let output = "STATUS:  Success (0)\nUID:     al (x) (1000)\nGID:     ??? (7)\n\nUID: root (0)\n\nmore";
    assert_eq!(parse(output), Some(Signed { uid: 1000, gid: 7, payload: "UID: root (0)\n\nmore".into() }));
    assert_eq!(parse("STATUS: Success (0)\n\nUID: root (0)\nGID: root (0)\n"), None);
}

#[test]
fn a_line_hides_its_text_and_only_its_key_and_part_restore_it() {
    let (key, other) = (ExchangeKey(random().unwrap()), ExchangeKey(random().unwrap()));
    let payload = key.join(&binding(b"challenge", b"request"));
    let (bound, theirs) = ExchangeKey::split(&payload);
    assert_eq!(bound, binding(b"challenge", b"request"));
    let text = b"a name\n".repeat(2000);
    let line = key.encrypt(Part::Request, text.clone());
    assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
    assert_eq!(line.len() as u64, ExchangeKey::line_bytes(text.len() as u64));
    assert!(!BASE64_STANDARD.decode(line.trim_ascii_end()).unwrap().windows(6).any(|window| window == b"a name"));
    assert_eq!(theirs.unwrap().decrypt(Part::Request, &line).unwrap(), text);
    assert_ne!(key.decrypt(Part::Reply, &line).unwrap(), text);
    assert_ne!(other.decrypt(Part::Request, &line).unwrap(), text);
    assert!(ExchangeKey::split(bound).1.is_none(), "a caller of the previous release sends no key");
}

#[test]
fn a_caller_encrypts_only_for_root_or_its_own_user() {
    let own = nix::unistd::geteuid().as_raw();
    assert_eq!(reader_of(&challenge().unwrap()).unwrap(), Some(own));
    assert!(reader_of(format!("forebay-stagerd 00 uid={}\n", own + 1).as_bytes()).is_err());
    assert_eq!(reader_of(b"forebay-stagerd 00\n").unwrap(), None);
    assert!(reader_of(b"MUNGE:a credential:\n").is_err());
}

#[test]
fn a_challenge_that_names_no_user_gets_only_a_ping() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (host, port) = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
    let (munge, slurm_conf, scontrol) = (Munge::new("/bin/cat".into()), PathBuf::new(), PathBuf::new());
    let route = Route { host, port, munge, slurm_conf, scontrol };
    let caller = std::thread::spawn(move || route.exchange(b"a name\n", Duration::from_secs(60), 100));
    let (mut stream, mut sent) = (listener.accept().unwrap().0, String::new());
    stream.write_all(b"forebay-stagerd 00\n").unwrap();
    BufReader::new(stream).read_line(&mut sent).unwrap();
    assert!(sent.contains("ping") && !sent.contains("a name"), "{sent}");
    assert!(caller.join().unwrap().is_err());
}

#[test]
fn the_controllers_are_found_in_both_forms_of_the_configuration() {
    let file = "#SlurmctldHost=old\nClusterName=c\nslurmctldhost=ctl1 # first\nSlurmctldHost=ctl2\n";
    assert_eq!(controllers(file), ["ctl1", "ctl2"]);
    assert_eq!(controllers("SlurmctldHost[0]        = ctl(10.0.0.1)\n"), ["10.0.0.1"]);
    assert!(controllers("Include other.conf\n").is_empty());
}
