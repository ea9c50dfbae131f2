//! The pages of commands and settings, from the definition of the command line.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::{Arg, Command};
use sidelock::config::duration;

use crate::page::{assert_current, one_line};

/// The options of these commands are the settings.
const SERVERS: [&str; 4] = ["sidecar", "core", "injector", "dev"];
/// An option that so many commands have in the same words is described once.
const SHARED_FROM: usize = 4;

/// The options that a page has described so far, each with the anchor of its section.
type Described = BTreeMap<String, String>;

#[test]
fn the_reference_lists_all_settings() {
    let sidelock = definition();
    let mut text = format!("{}\n", duration::HELP);
    let mut described = Described::new();
    for name in SERVERS {
        let server = sidelock.find_subcommand(name).expect("a server");
        text += &section(server, &sidelock, &mut described);
    }
    assert_current("configuration.md", &[("settings", text)]);
}

#[test]
fn the_reference_lists_all_commands() {
    let sidelock = definition();
    let mut links = Vec::new();
    let mut commands = Vec::new();
    for command in sidelock.get_subcommands() {
        let name = command.get_name();
        let mut page = "configuration.md";
        if !SERVERS.contains(&name) {
            page = "";
            commands.extend(with_subcommands(command, &sidelock));
        }
        links.push(format!("[`{name}`]({page}#sidelock-{name})"));
    }
    let shared = shared_rows(&commands);
    let mut text = format!(
        "{}\n\n## Shared options\n\n{}\n\n{}",
        links.join(", "),
        duration::HELP,
        shared.concat()
    );
    let mut described: Described = shared
        .into_iter()
        .map(|line| (line, "shared-options".to_owned()))
        .collect();
    for (command, parent) in commands {
        text += &section(command, parent, &mut described);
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

/// Each command with its parent.
fn with_subcommands<'a>(
    command: &'a Command,
    parent: &'a Command,
) -> Vec<(&'a Command, &'a Command)> {
    let below = command
        .get_subcommands()
        .flat_map(|it| with_subcommands(it, command));
    std::iter::once((command, parent)).chain(below).collect()
}

/// The visible options, without those that every command has.
fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_everywhere = |arg: &Arg| matches!(arg.get_long(), Some("help" | "version" | "config"));
    command
        .get_arguments()
        .filter(move |arg| !arg.is_hide_set() && !is_everywhere(arg))
}

/// The most frequent row of each flag, and no other, so that its name identifies the row.
fn shared_rows(commands: &[(&Command, &Command)]) -> Vec<String> {
    let all = commands.iter().flat_map(|(command, _)| options(command));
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

fn section(command: &Command, parent: &Command, described: &mut Described) -> String {
    let name = command.get_bin_name().expect("the definition is built");
    let level = "#".repeat(name.split(' ').count());
    let about = command.get_long_about().or(command.get_about());
    let about = about.expect("each command has a description");
    let inherited: Vec<String> = options(parent)
        .filter(|arg| arg.is_global_set())
        .map(option_row)
        .collect();
    let mut own = String::new();
    let mut elsewhere = Vec::new();
    for arg in options(command) {
        let line = option_row(arg);
        if inherited.contains(&line) {
            continue;
        }
        if let (Some(flag), Some(anchor)) = (arg.get_long(), described.get(&line)) {
            elsewhere.push(format!("[`--{flag}`](#{anchor})"));
        } else {
            assert!(
                !(arg.is_global_set() && command.has_subcommands()),
                "{name}: {line} must be a shared option, or its subcommands seem to lack it"
            );
            own += &line;
            described.insert(line, name.replace(' ', "-"));
        }
    }
    if !elsewhere.is_empty() {
        let scope = match command.has_subcommands() {
            true => "Also for subcommands: ",
            false => "",
        };
        own += &format!("- {scope}{}\n", elsewhere.join(", "));
    }
    let text = format!("\n{level} {name}\n\n{about}\n\n{}{own}", usage(command));
    format!("{}\n", text.trim_end())
}

/// Empty if the command has no operands, so that it would only repeat the heading and the options.
fn usage(command: &Command) -> String {
    if command.get_positionals().next().is_none() {
        return String::new();
    }
    let usage = command.clone().render_usage().to_string();
    format!("`{}`\n\n", one_line(usage.trim_start_matches("Usage:")))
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
    if arg.is_required_set() && !arg.is_positional() {
        default = "required".to_owned();
    } else if !default.is_empty() {
        default = format!("default {default}");
    }
    let mut notes = vec![variable, default];
    notes.retain(|note| !note.is_empty());
    match notes.is_empty() {
        true => format!("- {names}: {}\n", one_line(&help)),
        false => format!("- {names} ({}): {}\n", notes.join(", "), one_line(&help)),
    }
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("`{item}`")).collect();
    items.join(", ")
}
