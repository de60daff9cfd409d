use super::*;

#[test]
fn an_array_task_is_named_by_its_index_and_the_mark_is_found_anywhere() {
    let listing = "71|7|0|(null)|\n7|7|3|site|note forebay: data ready|\n9|9|N/A|(null)|\n";
    let find = |job| QueuedJob::parse(listing, job).map(|found| (found.name, found.has_directives));
    assert_eq!(find(7), Some(("7_3".to_owned(), true)));
    assert_eq!(find(9), Some(("9".to_owned(), false)));
    assert_eq!(find(8), None);
}
