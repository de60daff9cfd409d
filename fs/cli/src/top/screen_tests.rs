use forebay_wire::activity::ActivityRow;
use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;

#[test]
fn every_view_is_drawn_and_names_stay_text() {
    let mut figures = Figures::default();
    figures.sample.rows.push(ActivityRow { node: "n\x1b[2J".into(), job: Some(4711), ..ActivityRow::default() });
    let drawn = |view| {
        let mut terminal = Terminal::new(TestBackend::new(120, 10)).unwrap();
        terminal.draw(|frame| draw(frame, view, &figures.cells(view), 0, "")).unwrap();
        terminal.backend().buffer().content().iter().map(|cell| cell.symbol()).collect::<String>()
    };
    for view in View::ALL {
        assert!(drawn(view).contains(&view.word().to_uppercase()));
    }
    assert!(drawn(View::Job).contains("4711  root"));
    assert!(drawn(View::Node).contains("n\\u{1b}[2J"));
}

#[test]
fn a_narrow_terminal_leaves_out_columns_and_cuts_no_cell() {
    let cells = [["JOB", "READ/S", "WRITTEN"], ["1234567", "900.00 KiB", "123.45 GiB"]]
        .map(|row| row.map(String::from).to_vec());
    for (width, expected) in [(31, "1234567  900.00 KiB  123.45 GiB"), (30, "1234567  900.00 KiB"), (18, "1234567")] {
        let mut terminal = Terminal::new(TestBackend::new(width, 8)).unwrap();
        terminal.draw(|frame| draw(frame, View::Job, &cells, 0, "")).unwrap();
        let row: String = (0..width).map(|column| terminal.backend().buffer()[(column, 3)].symbol()).collect();
        assert_eq!(row.trim_end(), expected);
    }
}
