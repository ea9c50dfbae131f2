//! Makes the report from raw data: tables, ratios and plots.

pub mod machine;
pub mod markdown;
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
    let plots = plots::write(folder, &raw)?;
    std::fs::write(folder.join("report.md"), markdown::report(&raw, &plots))?;
    if let Some(ratios) = ratios::markdown(&table::Table::new(&raw.runs)) {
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
