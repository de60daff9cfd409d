use futures::FutureExt;

use super::*;

#[test]
fn a_search_waits_for_the_commits_of_its_group_that_were_checked_before_it() {
    let (mut searches, pg) = (Searches::new(0), PgId(1));
    let (earlier, _elsewhere) = (searches.delay(pg), searches.delay(PgId(2)));
    assert_eq!(searches.note(pg, 5).now_or_never(), None);
    let mut repeated = Box::pin(searches.note(pg, 5));
    let _later = searches.delay(pg);
    assert_eq!((&mut repeated).now_or_never(), None);
    drop(earlier);
    assert_eq!(repeated.now_or_never(), Some(()));
}
