use super::*;

#[test]
fn a_slow_management_port_is_offered_only_on_request() {
    let sysfs = tempfile::tempdir().unwrap();
    let ports = [("eno1", "25000\n"), ("ib0", "200000\n"), ("ib1", "100000\n"), ("ib2", "-1\n")];
    for (name, speed) in ports {
        std::fs::create_dir(sysfs.path().join(name)).unwrap();
        std::fs::write(sysfs.path().join(name).join("speed"), speed).unwrap();
    }
    let ip = |number: u8| IpAddr::from([10, 0, number, 1]);
    let offer = |at: IpAddr, names: &[&str]| {
        let all = ["eno1", "ib0", "ib1", "ib2", "eno1:more"].into_iter().zip(0..);
        let all = all.map(|(label, number)| Interface::read(sysfs.path(), label, ip(number))).collect();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        offered(all, at, &names).map_err(|error| error.to_string())
    };
    let any = IpAddr::from([0; 4]);
    assert_eq!(offer(any, &[]), Ok(vec![ip(1), ip(2), ip(3)]));
    assert_eq!(offer(any, &["eno1", "ib1"]), Ok(vec![ip(0), ip(2), ip(4)]));
    assert_eq!(offer(ip(0), &[]), Ok(vec![ip(0)]));
    assert!(offer(any, &["ib9"]).unwrap_err().contains("eno1, ib0"));
    assert!(offer(ip(9), &[]).unwrap_err().contains("not an address of an RDMA device"));
}
