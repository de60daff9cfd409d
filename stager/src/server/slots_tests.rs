use super::Slots;

#[test]
fn each_caller_leaves_half_of_the_free_slots_to_the_others() {
    let slots = Slots::new(16);
    let take_all = |uid: u32| std::iter::from_fn(|| slots.take(uid)).collect::<Vec<_>>();
    let held = [1, 2, 3].map(take_all);
    assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2]);
    drop(held);
    assert_eq!(take_all(3).len(), 8);
}
