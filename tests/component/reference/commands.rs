//! The pages of commands and settings, from the definition of the command line.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::{Arg, Command};
use sidelock::config::duration;

use crate::page::{assert_current, row};

/// The options of these commands are the settings.
const SERVERS: [&str; 4] = ["sidecar", "core", "injector", "dev"];
const OPTIONS_HEAD: &str = "| option | variable | default | meaning |\n|---|---|---|---|\n";
/// An option that so many commands have in the same words is described once.
const SHARED_FROM: usize = 4;

/// The rows that a page has so far, each with a link to its place.
type Described = BTreeMap<String, String>;

#[test]
fn the_reference_lists_all_settings() {
    let sidelock = definition();
    let mut text = format!("{}\n", duration::HELP);
    let mut described = Described::new();
    for name in SERVERS {
        let server = sidelock.find_subcommand(name).expect("a server");
        text += &section(server, &mut described);
    }
    assert_current("configuration.md", &[("settings", text)]);
}

#[test]
fn the_reference_lists_all_commands() {
    let sidelock = definition();
    let mut text = "| command | purpose |\n|---|---|\n".to_owned();
    let mut commands = Vec::new();
    for command in sidelock.get_subcommands() {
        let name = command.get_name();
        let mut page = "configuration.md";
        if !SERVERS.contains(&name) {
            page = "";
            commands.extend(with_subcommands(command));
        }
        let about = command.get_about().expect("each command has a description");
        text += &row(&[
            &format!("[`{name}`]({page}#sidelock-{name})"),
            &about.to_string(),
        ]);
    }
    let shared = shared_rows(&commands);
    text += &format!(
        "\n## Shared options\n\n{}\n\n{OPTIONS_HEAD}{}",
        duration::HELP,
        shared.concat()
    );
    let mut described: Described = shared
        .into_iter()
        .map(|line| (line, "[Shared](#shared-options)".to_owned()))
        .collect();
    for command in commands {
        text += &section(command, &mut described);
    }
    assert_current("cli.md", &[("commands", text)]);
}

#[test]
fn the_overview_has_one_short_line_for_each_visible_command() {
    let mut sidelock = definition();
    let text = sidelock.render_help().to_string();
    assert!(
        text.lines().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    let visible = sidelock.get_subcommands().filter(|it| !it.is_hide_set());
    let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
    let lines = text.lines().filter_map(|line| line.strip_prefix("  "));
    let mut listed: Vec<&str> = lines.filter_map(|line| line.split(' ').next()).collect();
    visible.sort_unstable();
    listed.sort_unstable();
    assert_eq!(visible, listed);
    // The rest is the title, the usage and the headings of the groups.
    assert!(text.lines().count() <= listed.len() + 9, "{text}");
}

fn definition() -> Command {
    let mut command = sidelock::cli::clap_command().disable_help_subcommand(true);
    command.build();
    command
}

fn with_subcommands(command: &Command) -> Vec<&Command> {
    let below = command.get_subcommands().flat_map(with_subcommands);
    std::iter::once(command).chain(below).collect()
}

/// The visible options, without those that every command has.
fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_everywhere = |arg: &Arg| matches!(arg.get_long(), Some("help" | "version" | "config"));
    command
        .get_arguments()
        .filter(move |arg| !arg.is_hide_set() && !is_everywhere(arg))
}

/// The most frequent row of each flag, and no other, so that its name identifies the row.
fn shared_rows(commands: &[&Command]) -> Vec<String> {
    let all = commands.iter().copied().flat_map(options);
    let flags: Vec<(&str, String)> = all
        .filter_map(|arg| Some((arg.get_long()?, option_row(arg))))
        .collect();
    let mut shared = flags.clone();
    let count = |flag: &(&str, String)| flags.iter().filter(|other| *other == flag).count();
    shared.retain(|flag| count(flag) >= SHARED_FROM);
    shared.sort_by_key(|flag| (flag.0, Reverse(count(flag))));
    shared.dedup_by_key(|(name, _)| *name);
    shared.into_iter().map(|(_, row)| row).collect()
}

fn section(command: &Command, described: &mut Described) -> String {
    let name = command.get_bin_name().expect("the definition is built");
    let level = "#".repeat(name.split(' ').count());
    let about = command.get_long_about().or(command.get_about());
    let about = about.expect("each command has a description");
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage
        .trim_start_matches("Usage:")
        .lines()
        .map(str::trim)
        .collect();
    let mut text = format!(
        "\n{level} {name}\n\n{about}\n\n```text\n{}\n```\n",
        usage.join("\n")
    );
    let here = format!("[As for `{name}`](#{})", name.replace(' ', "-"));
    let mut own = String::new();
    let mut elsewhere: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for arg in options(command) {
        let line = option_row(arg);
        let link = described.get(&line).cloned();
        if let (Some(flag), Some(link)) = (arg.get_long(), link) {
            elsewhere.entry(link).or_default().push(format!("--{flag}"));
        } else {
            own += &line;
            described.insert(line, here.clone());
        }
    }
    if !own.is_empty() {
        text += &format!("\n{OPTIONS_HEAD}{own}");
    }
    for (link, flags) in elsewhere {
        text += &format!("\n{link}: {}\n", code_list(flags));
    }
    text
}

fn option_row(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("-{short}"));
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    let aliases = aliases.iter().map(|alias| format!("--{alias}"));
    let names = code_list(short.into_iter().chain([arg.to_string()]).chain(aliases));
    let variable = code_list(arg.get_env().map(|name| name.to_string_lossy()));
    let help = arg.get_long_help().or(arg.get_help());
    let mut help = help.map(ToString::to_string).unwrap_or_default();
    let mut default = String::new();
    if arg.get_action().takes_values() {
        let values = arg
            .get_default_values()
            .iter()
            .map(|value| value.to_string_lossy());
        default = code_list(values.filter(|value| !value.is_empty()));
        let choices = arg.get_possible_values();
        let choices = choices.iter().filter(|choice| !choice.is_hide_set());
        let choices = code_list(choices.map(|choice| choice.get_name()));
        if !choices.is_empty() {
            help += &format!(" ({choices})");
        }
    }
    if arg.is_required_set() {
        default = "required".to_owned();
    }
    row(&[&names, &variable, &default, &help])
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("`{item}`")).collect();
    items.join(", ")
}
