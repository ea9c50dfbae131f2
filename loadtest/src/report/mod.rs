//! Makes the report from raw data: tables, ratios and plots.

mod distance_plot;
pub mod machine;
pub mod markdown;
mod overload_plot;
pub mod plots;
mod ratios;
pub mod raw;
mod summary;
pub mod table;

use std::path::{Path, PathBuf};

use anyhow::Context;

pub use ratios::HEADLINE_ROUNDS;

/// The pages of the docs that get a table.
#[derive(Debug, clap::Args)]
pub struct Pages {
    /// Also write the short table of all peers between the markers `bench` of this file
    #[arg(long, value_name = "FILE")]
    readme: Option<PathBuf>,
    /// Also write the headline ratios between the markers `headline` of this file
    #[arg(long, value_name = "FILE")]
    headline: Option<PathBuf>,
}

/// Writes the report for a folder with raw data, and the tables of the docs. Prints the ratios.
pub fn write(folder: &Path, pages: &Pages) -> anyhow::Result<()> {
    let raw = raw::Raw::read(folder)?;
    let table = table::Table::new(&raw.runs);
    let mut plots = plots::write(folder, &raw)?;
    plots.extend(overload_plot::write(folder, &raw, &table)?);
    plots.extend(distance_plot::write(folder, &table)?);
    let ratios = ratios::markdown(&table);
    std::fs::write(
        folder.join("report.md"),
        markdown::report(&raw, ratios.as_deref(), &plots),
    )?;
    if let Some(ratios) = ratios {
        println!("{ratios}");
    }
    if let Some(page) = &pages.readme {
        fill_in(page, "bench", &summary::markdown(&raw))?;
    }
    if let Some(page) = &pages.headline {
        let text = format!("{}\n{}", ratios::headline(&table)?, summary::machine(&raw));
        fill_in(page, "headline", &text)?;
    }
    Ok(())
}

fn fill_in(page: &Path, marker: &str, table: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(page).with_context(|| page.display().to_string())?;
    let new = summary::between_markers(&text, marker, table);
    let new = new.with_context(|| format!("no markers `{marker}` in {}", page.display()))?;
    Ok(std::fs::write(page, new)?)
}
