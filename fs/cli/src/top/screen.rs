//! The live view of `forebay top` in a terminal.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::{Row, Table, Tabs};
use ratatui::{DefaultTerminal, Frame};
use tokio::signal::unix::{SignalKind, signal};

use super::{Figures, HOST_TIMEOUT, Source, View};

/// Longest wait for a key before new figures are drawn.
const KEY_WAIT: Duration = Duration::from_millis(200);
/// Spaces between columns.
const SPACING: u16 = 2;
const KEYS: &str = "j u n h f or Tab: view   Up Down: scroll   q: quit";

/// Shows the figures and updates them, until the user quits or SIGTERM arrives.
pub(super) async fn show(source: Source, first: Figures, view: View, interval: Duration) -> anyhow::Result<()> {
    let (sender, updates) = channel();
    let (mut before, mut terminate) = (first.counters.clone(), signal(SignalKind::terminate())?);
    let mut screen = tokio::task::spawn_blocking(move || {
        let shown = ratatui::try_init().and_then(|mut terminal| interact(&mut terminal, first, view, &updates));
        ratatui::restore();
        shown
    });
    let update = async move {
        loop {
            tokio::time::sleep(interval).await;
            if let Source::Cluster(cluster) = &source {
                // Without a newer map, the known hosts are asked.
                let _ = tokio::time::timeout(HOST_TIMEOUT, cluster.refresh()).await;
            }
            if let Ok(figures) = Figures::fetch(&source, &before).await {
                before.clone_from(&figures.counters);
                if sender.send(figures).is_err() {
                    return;
                }
            }
        }
    };
    tokio::select! {
        shown = &mut screen => return Ok(shown??),
        () = update => {}
        _ = terminate.recv() => {}
    }
    // The sender is gone, so the screen restores the terminal and ends.
    Ok(screen.await??)
}

fn interact(
    terminal: &mut DefaultTerminal,
    mut figures: Figures,
    mut view: View,
    updates: &Receiver<Figures>,
) -> std::io::Result<()> {
    let (mut cells, mut skipped) = (figures.cells(view), 0_usize);
    loop {
        skipped = skipped.min(cells.len().saturating_sub(2));
        terminal.draw(|frame| draw(frame, view, &cells, skipped, &figures.note()))?;
        let shown = view;
        if event::poll(KEY_WAIT)?
            && let Event::Key(key) = event::read()?
        {
            match key.code {
                KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(()),
                KeyCode::Char(letter) => {
                    view = View::ALL.into_iter().find(|view| view.word().starts_with(letter)).unwrap_or(view);
                }
                KeyCode::Tab => view = View::ALL[(view as usize + 1) % View::ALL.len()],
                KeyCode::Down => skipped += 1,
                KeyCode::Up => skipped = skipped.saturating_sub(1),
                _ => {}
            }
        }
        match updates.try_recv() {
            Ok(newer) => figures = newer,
            Err(std::sync::mpsc::TryRecvError::Disconnected) => return Ok(()),
            Err(_) if view == shown => continue,
            Err(_) => skipped = 0,
        }
        cells = figures.cells(view);
    }
}

fn draw(frame: &mut Frame<'_>, view: View, cells: &[Vec<String>], skipped: usize, note: &str) {
    let heights = [Constraint::Length(2), Constraint::Fill(1), Constraint::Length(1), Constraint::Length(1)];
    let [top, middle, notes, keys] = Layout::vertical(heights).areas(frame.area());
    frame.render_widget(Tabs::new(View::ALL.map(View::word)).select(view as usize), top);
    if let Some((heading, lines)) = cells.split_first() {
        let width = |column: usize| cells.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        // The table would cut the cells of columns that do not fit, so those are left out.
        let mut used = 0;
        let fits = |column: &usize| {
            used += width(*column) + if *column == 0 { 0 } else { SPACING.into() };
            *column == 0 || used <= middle.width.into()
        };
        let widths = (0..heading.len()).take_while(fits).map(|column| Constraint::Length(width(column) as u16));
        let rows = lines.iter().skip(skipped).take(middle.height.into()).map(|line| Row::new(line.clone()));
        let heading = Row::new(heading.clone()).style(Style::new().bold());
        frame.render_widget(Table::new(rows, widths).header(heading).column_spacing(SPACING), middle);
    }
    frame.render_widget(Line::styled(note, Style::new().yellow()), notes);
    frame.render_widget(Line::styled(KEYS, Style::new().dim()), keys);
}

#[cfg(test)]
#[path = "screen_tests.rs"]
mod tests;
