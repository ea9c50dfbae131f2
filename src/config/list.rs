//! Lists in flags and variables.

use std::convert::Infallible;

/// The items of one flag. The alias keeps clap from taking each of them for a value of its own.
pub type List<T> = Vec<T>;

/// Commas or white space separate the items. There are no blank items.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').flat_map(str::split_whitespace)
}

/// Parses a list that needs at least one item.
pub fn parse<T, E>(text: &str, parse_item: fn(&str) -> Result<T, E>) -> Result<List<T>, E> {
    match items(text).next() {
        Some(_) => items(text).map(parse_item).collect(),
        None => parse_item("").map(|item| vec![item]),
    }
}

/// Parses any number of names.
pub fn parse_names(text: &str) -> Result<List<String>, Infallible> {
    Ok(items(text).map(str::to_owned).collect())
}
