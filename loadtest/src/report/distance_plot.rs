//! Draws the scenario `distance`: for each load, Sidelock's latency beside etcd's, with the range of the rounds.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::markdown::cell;
use super::plots::{Area, ETCD_COLOUR, FONT, SIDELOCK_COLOUR};
use super::table::{Spread, Table};

const FILE: &str = "distance.svg";
const PEERS: [(&str, &str, RGBColor); 2] = [
    ("sidelock-kept", "Sidelock", SIDELOCK_COLOUR),
    ("etcd-grpc", "etcd", ETCD_COLOUR),
];
const PANELS: [(&str, &str); 3] = [
    ("acquire_p50_ms", "Acquire, median in ms"),
    ("acquire_p99_ms", "Acquire, p99 in ms"),
    ("pair_p50_ms", "With release, median in ms"),
];

// In pixels.
const LABELS_WIDTH: i32 = 260;
const PANEL_WIDTH: i32 = 265;
const BAR_WIDTH_MAX: f64 = 105.0;
const HEAD_HEIGHT: i32 = 48;
const ROW_HEIGHT: i32 = 46;
const BAR_HEIGHT: i32 = 16;

/// Draws every case that both systems have run. Returns the name of the file, or `None` if there is no such case.
pub fn write(folder: &Path, table: &Table) -> anyhow::Result<Option<String>> {
    let spreads = |case: &str, figure: &str| {
        let [ours, etcd] = PEERS.map(|(peer, ..)| table.figure("distance", case, peer, figure));
        Some([ours?, etcd?])
    };
    let mut cases = Vec::from_iter(table.cases("distance").map(|it| it.name.as_str()));
    cases.retain(|case| {
        PANELS
            .iter()
            .all(|(figure, _)| spreads(case, figure).is_some())
    });
    if cases.is_empty() {
        return Ok(None);
    }
    let width = LABELS_WIDTH + PANEL_WIDTH * i32::try_from(PANELS.len())?;
    let height = row_top(i32::try_from(cases.len())?);
    let path = folder.join(FILE);
    let root = SVGBackend::new(&path, (width.try_into()?, height.try_into()?)).into_drawing_area();
    root.fill(&WHITE)?;
    for (left, (_, label, colour)) in [12, 120].into_iter().zip(PEERS) {
        let top = (HEAD_HEIGHT - BAR_HEIGHT) / 2;
        root.draw(&Rectangle::new(
            [(left, top), (left + BAR_HEIGHT, top + BAR_HEIGHT)],
            colour.filled(),
        ))?;
        text(&root, label, (left + BAR_HEIGHT + 6, HEAD_HEIGHT / 2))?;
    }
    for (row, case) in (0..).zip(&cases) {
        text(&root, case, (12, row_top(row) + BAR_HEIGHT))?;
    }
    for (column, (figure, title)) in (0..).zip(PANELS) {
        let area = root.margin(0, 0, LABELS_WIDTH + column * PANEL_WIDTH, 0);
        text(&area, title, (0, HEAD_HEIGHT / 2))?;
        bars(
            &area,
            &Vec::from_iter(cases.iter().filter_map(|case| spreads(case, figure))),
        )?;
    }
    root.present()?;
    Ok(Some(FILE.to_owned()))
}

fn row_top(row: i32) -> i32 {
    HEAD_HEIGHT + row * ROW_HEIGHT
}

/// Each pair of bars has its own scale. With a common one, a single overloaded case would hide all small differences.
fn bars(area: &Area<'_>, rows: &[[Spread; 2]]) -> anyhow::Result<()> {
    for (row, spreads) in (0..).zip(rows) {
        let greater = spreads[0].median.max(spreads[1].median);
        for (place, (spread, (.., colour))) in (0..).zip(spreads.iter().zip(PEERS)) {
            let top = row_top(row) + place * BAR_HEIGHT;
            let right = (spread.median / greater * BAR_WIDTH_MAX).ceil() as i32;
            area.draw(&Rectangle::new(
                [(0, top + 1), (right, top + BAR_HEIGHT - 1)],
                colour.filled(),
            ))?;
            text(
                area,
                &cell(Some(*spread)),
                (right + 5, top + BAR_HEIGHT / 2),
            )?;
        }
    }
    Ok(())
}

fn text(area: &Area<'_>, text: &str, left_middle: (i32, i32)) -> anyhow::Result<()> {
    let style = TextStyle::from((FONT, 16)).pos(Pos::new(HPos::Left, VPos::Center));
    Ok(area.draw_text(text, &style, left_middle)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

    #[test]
    fn every_case_of_both_systems_is_drawn_whoever_wins() {
        let runs = [
            ("readers", "sidelock-kept", 0.5),
            ("won", "sidelock-kept", 10.1),
            ("won", "etcd-grpc", 12.5),
            ("lost", "sidelock-kept", 9.31),
            ("lost", "etcd-grpc", 9.12),
        ];
        let runs = runs.map(|(case, peer, ms)| Run {
            scenario: "distance".to_owned(),
            case: case.to_owned(),
            peer: peer.to_owned(),
            figures: PANELS.map(|(figure, _)| (figure.to_owned(), ms)).into(),
            ..Run::default()
        });
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(write(folder.path(), &Table::new(&runs[..2])).unwrap(), None);
        let name = write(folder.path(), &Table::new(&runs)).unwrap().unwrap();
        let svg = std::fs::read_to_string(folder.path().join(name)).unwrap();
        let counts = ["won", "lost", "readers", "9.31", "9.12"]
            .map(|text| svg.lines().filter(|it| *it == text).count());
        assert_eq!(counts, [1, 1, 0, 3, 3]);
    }
}
