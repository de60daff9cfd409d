use super::*;

#[test]
fn errors_pass_through_the_previous_protocol_with_their_text() {
    let fault = |is_denial| TierError::TierFault { url: "u".into(), reason: "r".into(), is_denial };
    let refusal = || "r; the tier itself is not working, see 'forebay alerts'".to_owned();
    let differs = "its bytes differ from the hash in its manifest, in its store or of an earlier read";
    for (new, old) in [
        (fault(true), TierError::Forbidden { url: "u".into(), reason: refusal() }),
        (fault(false), TierError::Rejected { url: "u".into(), reason: refusal() }),
        (TierError::Damaged { url: "u".into() }, TierError::Verify { url: "u".into(), reason: differs.into() }),
    ] {
        assert_eq!(new.to_string(), old.to_string());
        let (new, old) = (TierReply::Error(new), TierReply::Error(old));
        assert_eq!((new.clone().downgraded(), old.clone().upgraded()), (old, new));
    }
}
