use super::parse_size;

#[test]
fn sizes_have_a_number_and_a_unit() {
    for (text, bytes) in [("4096", 4096), ("64GiB", 64 << 30), ("1.5TB", 1_500_000_000_000), ("2M", 2 << 20)] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for (text, bytes) in [("2PiB", 2 << 50), ("1pb", 10_u64.pow(15)), ("3gib", 3 << 30), ("7k", 7 << 10), ("9b", 9)] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for (text, bytes) in
        [("+5K", 5 << 10), (".5K", 512), ("5.K", 5 << 10), ("4.1MB", 4_100_000), ("0.5000000000000000000001K", 512)]
    {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for text in ["", ".", "+", "1.2.3", "8192PiB", "G", "1iB", "1Gé", "1X", "-1GiB", "1e99TiB", "1 GiB", "NaN"] {
        assert!(parse_size(text).is_err_and(|error| error.contains("as in 64GiB")), "{text}");
    }
}
