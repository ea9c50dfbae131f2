//! Makes the report from raw data: tables, ratios and plots.

pub mod machine;
pub mod markdown;
mod overload_plot;
pub mod plots;
mod ratios;
pub mod raw;
mod summary;
pub mod table;

use std::path::Path;

use anyhow::Context;

/// Writes the report for a folder with raw data, and the short table into a page of the docs. Prints the ratios.
pub fn write(folder: &Path, readme: Option<&Path>) -> anyhow::Result<()> {
    let raw = raw::Raw::read(folder)?;
    let table = table::Table::new(&raw.runs);
    let mut plots = plots::write(folder, &raw)?;
    plots.extend(overload_plot::write(folder, &raw, &table)?);
    let ratios = ratios::markdown(&table);
    std::fs::write(
        folder.join("report.md"),
        markdown::report(&raw, ratios.as_deref(), &plots),
    )?;
    if let Some(ratios) = ratios {
        println!("{ratios}");
    }
    if let Some(readme) = readme {
        let text = std::fs::read_to_string(readme)?;
        let new = summary::between_markers(&text, &summary::markdown(&raw));
        let new = new.with_context(|| format!("no markers in {}", readme.display()))?;
        std::fs::write(readme, new)?;
    }
    Ok(())
}
