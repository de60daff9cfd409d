use super::*;

#[test]
fn a_rate_comes_from_its_row_or_is_missing() {
    let mdtest =
        "   File stat          0.000   0.000\n   File read     12.500  11.000\n   File removal :  7.250  7.000\n";
    let rates = ["File creation", "File stat", "File read", "File removal"].map(|row| rate_in(mdtest, row));
    assert_eq!(rates, [None, None, Some(12.5), Some(7.25)]);
    let ior = "writeFile : 1\naccess    bw(MiB/s)  IOPS\nwrite     3.50       1.75\n";
    assert_eq!([rate_in(ior, "write"), rate_in(ior, "read")], [Some(3.5), None]);
}
