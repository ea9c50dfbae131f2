//! Fits sentences and tables with long ids into a terminal, without cutting anything off.

use super::exit::{CommandResult, OK};
use super::print;

/// Fixed, so that a pipe gets the same text as a terminal.
const WIDTH: usize = 120;
const CELL_PADDING: usize = 2;
const INDENT: &str = "    ";

/// Each cell with the heading of its column.
pub type Row = Vec<(&'static str, String)>;

/// Breaks the text at spaces, and indents all lines but the first.
pub fn print_wrapped(indent: &str, text: &str) -> CommandResult {
    let text = print::sanitize(text);
    let mut words = text.split(' ');
    let mut line = format!("{indent}{}", words.next().unwrap_or_default());
    for word in words {
        if line.chars().count() + word.chars().count() < WIDTH {
            line = format!("{line} {word}");
        } else {
            print::line(&line)?;
            line = format!("{indent}  {word}");
        }
    }
    print::line(&line)
}

/// Prints a table without its empty columns. While it is too wide, its widest column moves to a line below each row.
pub fn print_fitted(rows: &[Row]) -> CommandResult {
    let Some(first) = rows.first() else {
        return Ok(OK);
    };
    let columns = fitting_columns(rows);
    let headings: Vec<&str> = columns.iter().map(|at| first[*at].0).collect();
    let cells = |row: &Row| columns.iter().map(|at| row[*at].1.clone()).collect();
    let lines = print::table_lines(&headings, rows.iter().map(cells).collect());
    print::line(&lines[0])?;
    for (line, row) in lines[1..].iter().zip(rows) {
        print::line(line)?;
        for (at, (heading, text)) in row.iter().enumerate() {
            if !columns.contains(&at) && !text.is_empty() {
                print_wrapped(INDENT, &format!("{}: {text}", heading.to_lowercase()))?;
            }
        }
    }
    Ok(OK)
}

/// The first column that is not empty always stays.
fn fitting_columns(rows: &[Row]) -> Vec<usize> {
    let width = |at: usize| {
        let cells = rows
            .iter()
            .map(|row| print::sanitize(&row[at].1).chars().count());
        let widest = cells.max().filter(|width| *width > 0)?;
        Some((at, widest.max(rows[0][at].0.len()) + CELL_PADDING))
    };
    let mut columns: Vec<(usize, usize)> = (0..rows[0].len()).filter_map(width).collect();
    while columns.iter().map(|(_, width)| width).sum::<usize>() > WIDTH
        && let Some(widest) = (1..columns.len()).max_by_key(|index| columns[*index].1)
    {
        columns.remove(widest);
    }
    columns.into_iter().map(|(at, _)| at).collect()
}
