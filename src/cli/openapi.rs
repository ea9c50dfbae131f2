//! `sidelock openapi`: prints an OpenAPI document, as the code generates it.

use super::exit::CommandResult;
use super::print;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print the document of a node's API instead
    #[arg(long)]
    node: bool,
}

pub fn run(args: &Args) -> CommandResult {
    let text = match args.node {
        true => crate::core::openapi_text(),
        false => crate::api::openapi_text(),
    };
    print::line(text.trim_end())
}
