use super::*;

#[test]
fn the_payload_cannot_change_the_identity() {
    let output = "STATUS:  Success (0)\nUID:     al (x) (1000)\nGID:     ??? (7)\n\nUID: root (0)\n\nmore";
    assert_eq!(parse(output), Some(Signed { uid: 1000, gid: 7, payload: "UID: root (0)\n\nmore".into() }));
    assert_eq!(parse("STATUS: Success (0)\n\nUID: root (0)\nGID: root (0)\n"), None);
}

#[test]
fn the_controllers_are_found_in_both_forms_of_the_configuration() {
    let file = "#SlurmctldHost=old\nClusterName=c\nslurmctldhost=ctl1 # first\nSlurmctldHost=ctl2\n";
    assert_eq!(controllers(file), ["ctl1", "ctl2"]);
    assert_eq!(controllers("SlurmctldHost[0]        = ctl(10.0.0.1)\n"), ["10.0.0.1"]);
    assert!(controllers("Include other.conf\n").is_empty());
}
