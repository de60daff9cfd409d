use super::*;

const FS: FsId = FsId(1);
const OWNER: Owner = Owner::User(7);

fn wanted(wants: &QuotaDemands, now: u64) -> Space {
    let mut usage = [OwnerUsage::default()];
    wants.add_to(FS, &[OWNER], &mut usage, now);
    usage[0].wanted
}

#[test]
fn largest_recent_demand_is_reported() {
    let wants = QuotaDemands::default();
    wants.note(FS, OWNER, Space::new(10, 0), 0);
    wants.note(FS, OWNER, Space::new(4, 2), 1);
    assert_eq!(wanted(&wants, 2), Space::new(10, 2));
    wants.note(FS, Owner::Group(7), Space::new(99, 9), 1);
    assert_eq!(wanted(&wants, KEPT_NS), Space::new(10, 2));
}

#[test]
fn old_demand_expires() {
    let wants = QuotaDemands::default();
    wants.note(FS, OWNER, Space::new(10, 1), 0);
    assert_eq!(wanted(&wants, KEPT_NS), Space::default());
    wants.note(FS, OWNER, Space::new(3, 0), KEPT_NS);
    assert_eq!(wanted(&wants, KEPT_NS + 1), Space::new(3, 0));
}
