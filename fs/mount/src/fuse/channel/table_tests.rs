use super::*;

#[test]
fn one_user_can_take_half_of_the_channels() {
    let mut table = Table::default();
    let mut fill = |uid| std::iter::from_fn(|| table.insert(uid, 4 << 20).ok()).collect::<Vec<_>>();
    let (first, second, third) = (fill(1), fill(2), fill(3));
    assert_eq!([first.len(), second.len(), third.len()], [256, 256, 0]);
    assert!(matches!(table.insert(1, 1), Err(Refusal::UserLimit { uid: 1, .. })));
    assert!(matches!(table.insert(3, 1), Err(Refusal::NodeLimit(512))));
    table.remove(first[0]);
    assert_eq!((table.owner(first[0]), table.owner(second[0])), (None, Some(2)));
    assert!(table.insert(3, 1).is_ok());
}

#[test]
fn the_memory_of_one_user_is_limited() {
    let mut table = Table::default();
    assert_eq!(std::iter::from_fn(|| table.insert(1, 1 << 30).ok()).count(), 4);
    assert!(table.insert(2, 1 << 30).is_ok());
}
