//! Draws the scenarios `goodput` and `burst` side by side, with one legend.

use std::path::Path;

use plotters::prelude::*;

use super::markdown::digits;
use super::plots::{Area, Axes, ETCD_COLOUR, FONT, Line, SIDELOCK_COLOUR, by_x};
use super::raw::Raw;
use super::table::Table;

const FILE: &str = "goodput.svg";

/// The start of a peer's name, its label, its colour from the palette of Okabe and Ito, and the width of its line.
const STYLES: [(&str, &str, RGBColor, u32); 5] = [
    ("sidelock", "Sidelock", SIDELOCK_COLOUR, 4),
    (
        "baseline",
        "Sidelock, previous release",
        RGBColor(150, 150, 150),
        2,
    ),
    ("etcd", "etcd", ETCD_COLOUR, 2),
    ("zookeeper", "ZooKeeper", RGBColor(0, 158, 115), 2),
    (
        "redis",
        "Redis (one server, no queue)",
        RGBColor(204, 121, 167),
        2,
    ),
];

/// Returns the name of the file, or `None` if neither scenario has run.
pub fn write(folder: &Path, raw: &Raw, table: &Table) -> anyhow::Result<Option<String>> {
    let goodput = Axes {
        title: "One hot lock under overload",
        x: "jobs offered per second",
        y: "holds per second",
    };
    let burst = Axes {
        title: "Recovery after a burst, with retries",
        x: "seconds",
        y: "open jobs",
    };
    let mut panels = vec![
        (
            goodput,
            by_x(table, "goodput", "pairs_per_s", |case| case != "capacity"),
        ),
        (burst, open_jobs(raw)),
    ];
    panels.retain(|(_, lines)| !lines.is_empty());
    let Some((_, lines)) = panels.first() else {
        return Ok(None);
    };
    let path = folder.join(FILE);
    let root = SVGBackend::new(&path, (1000, 440)).into_drawing_area();
    root.fill(&WHITE)?;
    let (top, bottom) = root.split_vertically(400);
    legend(&bottom, lines)?;
    for (area, (axes, lines)) in top.split_evenly((1, panels.len())).iter().zip(&panels) {
        panel(area, axes, lines)?;
    }
    root.present()?;
    Ok(Some(FILE.to_owned()))
}

/// The first round of each peer.
fn open_jobs(raw: &Raw) -> Vec<Line> {
    let runs = raw.runs.iter().filter(|run| run.round == 0);
    let lines = runs.filter_map(|run| {
        let values = run.series.get("open_jobs")?.iter().copied();
        Some(Line {
            name: run.peer.clone(),
            points: (0_u32..).map(f64::from).zip(values).collect(),
        })
    });
    lines.collect()
}

fn styled(lines: &[Line]) -> impl DoubleEndedIterator<Item = (&Line, &'static str, ShapeStyle)> {
    STYLES
        .into_iter()
        .filter_map(move |(peer, label, colour, width)| {
            let line = lines.iter().find(|line| line.name.starts_with(peer))?;
            Some((line, label, colour.stroke_width(width)))
        })
}

fn legend(area: &Area<'_>, lines: &[Line]) -> anyhow::Result<()> {
    let mut x = 75;
    for (_, label, style) in styled(lines) {
        area.draw(&PathElement::new([(x, 16), (x + 24, 16)], style))?;
        area.draw(&Text::new(label, (x + 30, 10), (FONT, 17)))?;
        x += 65 + 7 * i32::try_from(label.len())?;
    }
    Ok(())
}

fn panel(area: &Area<'_>, axes: &Axes<'_>, lines: &[Line]) -> anyhow::Result<()> {
    let points = lines.iter().flat_map(|line| &line.points);
    let (right, top) = points.fold((1.0, 1.0), |(right, top), (x, y)| {
        (x.max(right), y.max(top))
    });
    let mut chart = ChartBuilder::on(area)
        .caption(axes.title, (FONT, 22))
        .margin(14)
        .x_label_area_size(46)
        .y_label_area_size(60)
        .build_cartesian_2d(0.0..right * 1.02, 0.0..top * 1.08)?;
    let label = |value: &f64| digits(*value);
    chart
        .configure_mesh()
        .x_desc(axes.x)
        .y_desc(axes.y)
        .x_labels(8)
        .y_labels(8)
        .x_label_formatter(&label)
        .y_label_formatter(&label)
        .label_style((FONT, 16))
        .max_light_lines(0)
        .bold_line_style(RGBColor(230, 230, 230))
        .draw()?;
    // The first line of the legend lies on top.
    for (line, _, style) in styled(lines).rev() {
        chart.draw_series(LineSeries::new(line.points.clone(), style))?;
        chart.draw_series(
            line.points
                .iter()
                .map(|point| Circle::new(*point, 3, style.filled())),
        )?;
    }
    Ok(())
}
