use super::*;

#[test]
fn table_escapes_cells_and_aligns_by_characters() {
    let rows = [["NAME", "N"], ["größe", "1"], ["a\nb", "2"]].map(|row| row.map(str::to_owned).to_vec());
    assert_eq!(table(&rows), "NAME   N\ngröße  1\na\\nb   2");
}

#[test]
fn a_line_cannot_add_lines() {
    assert_eq!(join_lines(&["/a\nb".into(), "c".into()]), "/a\\nb\nc");
}
