use super::*;

const FULL: Result<(), Errno> = Err(Errno::EDQUOT);

#[test]
fn a_failed_write_fails_the_next_one_and_the_fsync() {
    let (errors, own, other) = (CloseErrors::default(), Handle(3), Handle(5));
    assert_eq!(errors.written(own, FULL), FULL);
    // Another writer's failure does not use up the repetition.
    assert_eq!(errors.share(FULL, || vec![own]), FULL);
    assert_eq!([other, own, own].map(|handle| errors.admit_write(handle)), [Ok(()), FULL, Ok(())]);
    assert_eq!(errors.closed(own, 7, Ok(())), FULL);
    assert_eq!([errors.take(own), errors.take(own)], [FULL, Ok(())]);
}

#[test]
fn an_error_that_discards_no_data_is_not_kept() {
    let (errors, own) = (CloseErrors::default(), Handle(3));
    assert_eq!(errors.written(own, Err(Errno::EFBIG)), Err(Errno::EFBIG));
    assert_eq!([errors.admit_write(own), errors.take(own)], [Ok(()); 2]);
}
