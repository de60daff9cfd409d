use super::*;

#[test]
fn only_the_session_of_a_status_sample_is_awaited() {
    let of = |clients| patience(&format!("it is in use by {clients}; unmount it there"));
    assert_eq!(of("forebay-status"), SAMPLING);
    assert_eq!(["n1", "forebay-status, n1", "c1, forebay-status"].map(of), [CLOSING; 3]);
}
