//! `lockbench report`: writes report and plots again from raw data.

use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Folder with the results of `lockbench bench`
    folder: PathBuf,
    #[command(flatten)]
    pages: crate::report::Pages,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::report::write(&args.folder, &args.pages)
}
