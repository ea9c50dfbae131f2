//! The config file. Its values become the defaults of a command's options, so that flags and environment variables take
//! precedence.
//!
//! Clap does not check how defaults go together, and names no file in its errors. So these checks are here.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use crate::yaml::{Document, Node, Value};
use crate::{needed_options, text_file};

/// The value names of options that would accept a whole list as one text.
const SINGLE_TEXTS: [&str; 8] = [
    "TEXT",
    "NAME",
    "NAMESPACE",
    "IMAGE",
    "URL",
    "FILE",
    "DIR",
    "PATH",
];

#[derive(Debug, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct ConfigFileError {
    path: String,
    problem: String,
}

/// The commands whose options a config file may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionScope {
    /// Only the command that runs.
    OneCommand,
    /// All commands. Each one ignores the options of the others.
    AllCommands,
}

/// An option of the command that runs, or of a command above it.
struct KnownOption<'a> {
    long: &'a str,
    arg: &'a Arg,
    command: &'a Command,
    /// What flags and variables give to the command.
    given: &'a ArgMatches,
    /// The names of the subcommands down to `command`.
    path: Vec<&'a str>,
}

/// A value of the file that no flag or variable overrides.
struct Setting<'a> {
    option: &'a KnownOption<'a>,
    key: &'a Node,
    text: String,
}

/// Makes the values of the file the defaults of the subcommand that `given` names. `given` is the command line, parsed
/// without the file.
pub fn apply_defaults(
    definition: &Command,
    given: &ArgMatches,
    path: &Path,
    scope: OptionScope,
) -> Result<Command, ConfigFileError> {
    let failed = |problem| ConfigFileError {
        path: path.display().to_string(),
        problem,
    };
    let bytes = text_file::read(path).map_err(|error| failed(error.to_string()))?;
    let document =
        Document::parse(&bytes, "options, such as `session-ttl: 10s`").map_err(failed)?;
    let options = known_options(definition, given);
    let mut settings = Vec::new();
    let mut seen = BTreeSet::new();
    for (key, value) in document.root().entries() {
        let name = key.text().unwrap_or_default();
        let wrong = |problem: &str| failed(document.error_at(key, &format!("`{name}` {problem}")));
        let long = name.replace('_', "-");
        if !seen.insert(long.clone()) {
            return Err(wrong("appears twice"));
        }
        match options.iter().rfind(|option| option.long == long) {
            Some(option) => {
                let text = option.read(value).map_err(|problem| wrong(&problem))?;
                let text = text.filter(|_| !options.iter().any(|it| it.overrides(option)));
                settings.extend(text.map(|text| Setting { option, key, text }));
            }
            None if scope == OptionScope::AllCommands && is_known_option(definition, &long) => {}
            None => {
                let command = given.subcommand_name().unwrap_or_default();
                let error = document.error_at(key, &format!("`{command}` has no option `{name}`"));
                let known: Vec<&str> = options.iter().map(|option| option.long).collect();
                return Err(failed(format!("{error}; it has: {}", known.join(", "))));
            }
        }
    }
    let mut changed = definition.clone();
    for setting in &settings {
        let checked = setting.check_with(&settings, &options);
        checked.map_err(|problem| failed(document.error_at(setting.key, &problem)))?;
        changed = setting.apply(changed, &setting.option.path);
    }
    Ok(changed)
}

fn known_options<'a>(mut command: &'a Command, mut given: &'a ArgMatches) -> Vec<KnownOption<'a>> {
    let (mut options, mut path) = (Vec::new(), Vec::new());
    while let Some((name, matches)) = given.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, given) = (subcommand, matches);
        path.push(name);
        options.extend(command.get_arguments().filter_map(|arg| {
            Some(KnownOption {
                long: arg.get_long()?,
                arg,
                command,
                given,
                path: path.clone(),
            })
        }));
    }
    options
}

/// Whether `command` or one of its subcommands has this option.
fn is_known_option(command: &Command, long: &str) -> bool {
    let own = command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(long));
    own || command
        .get_subcommands()
        .any(|command| is_known_option(command, long))
}

impl KnownOption<'_> {
    fn source(&self) -> Option<ValueSource> {
        let source = self.given.value_source(self.arg.get_id().as_str());
        source.filter(|source| *source != ValueSource::DefaultValue)
    }

    /// Whether a flag or a variable sets this option, or turns this switch on.
    fn is_given(&self) -> bool {
        self.source().is_some() && needed_options::source(self.arg, self.given).is_some()
    }

    /// Whether this option is given, and excludes the other one. The file's value for that one then does not count.
    fn overrides(&self, other: &Self) -> bool {
        let excludes = |one: &Self, two: &Self| {
            let excluded = one.command.get_arg_conflicts_with(one.arg);
            excluded.iter().any(|arg| arg.get_long() == Some(two.long))
        };
        self.is_given() && (excludes(self, other) || excludes(other, self))
    }

    /// The text that a flag would have. `None` if a flag or a variable overrides it.
    fn read(&self, value: &Node) -> Result<Option<String>, String> {
        let text = self.text_of(value)?;
        match (self.source(), self.arg.get_env()) {
            (None, _) => self.check(&text).map(|()| Some(text)),
            // Templates leave variables blank by accident.
            (Some(ValueSource::EnvVariable), Some(name))
                if !text.is_empty() && std::env::var(name).is_ok_and(|it| it.trim().is_empty()) =>
            {
                Err(format!(
                    "would be erased by the blank variable {}; unset it, or remove the key",
                    name.display()
                ))
            }
            (Some(_), _) => Ok(None),
        }
    }

    /// Lists are joined with commas, as on the command line.
    fn text_of(&self, value: &Node) -> Result<String, &'static str> {
        const NO_TEXT: &str = "must be a text, a number, true, false or a list of these";
        let mut names = self.arg.get_value_names().unwrap_or_default().iter();
        let is_single = self.arg.get_value_delimiter().is_none()
            && names.any(|name| SINGLE_TEXTS.contains(&name.as_str()));
        match &value.value {
            Value::Blank | Value::Null => Err("has no value"),
            // YAML also has `True` and `TRUE`.
            Value::Text(text) if self.is_switch() => Ok(text.to_lowercase()),
            Value::Text(text) => Ok(text.clone()),
            Value::List(items) if is_single && items.len() != 1 => {
                Err("must be one value, not a list")
            }
            Value::List(items) => {
                let texts: Option<Vec<&str>> = items.iter().map(Node::text).collect();
                texts.map(|texts| texts.join(",")).ok_or(NO_TEXT)
            }
            Value::Map(_) => Err(NO_TEXT),
        }
    }

    fn is_switch(&self) -> bool {
        !self.arg.get_action().takes_values()
    }

    /// Parses the text as the flag would.
    fn check(&self, text: &str) -> Result<(), String> {
        let arg = Arg::new("value")
            .value_parser(self.arg.get_value_parser().clone())
            .value_delimiter(self.arg.get_value_delimiter());
        let parsed = Command::new("")
            .arg(arg)
            .try_get_matches_from(["", "--", text]);
        parsed.map(drop).map_err(|error| match error.source() {
            Some(cause) => format!("cannot be {text:?} ({cause})"),
            None => format!("cannot be {text:?}"),
        })
    }
}

impl Setting<'_> {
    fn check_with(&self, settings: &[Self], options: &[KnownOption<'_>]) -> Result<(), String> {
        let long = self.option.long;
        let find = |long: &str| settings.iter().find(|it| it.option.long == long);
        let is_set = |long: &str| {
            let same = options.iter().filter(|it| it.long == long);
            let is_given = same.map(KnownOption::is_given).max()?;
            Some(is_given || find(long).is_some_and(Self::is_on))
        };
        if let Some(other) = needed_options::missing_in_file(long, is_set) {
            return Err(format!("`{other}` is missing for `{long}`"));
        }
        let excluded = self.option.command.get_arg_conflicts_with(self.option.arg);
        let mut excluded = excluded.into_iter().filter_map(|arg| find(arg.get_long()?));
        match excluded.find(|other| self.is_on() && other.is_on()) {
            Some(other) => Err(format!("`{}` excludes `{long}`", other.option.long)),
            None => Ok(()),
        }
    }

    fn is_on(&self) -> bool {
        !self.option.is_switch() || self.text != "false"
    }

    fn apply(&self, command: Command, path: &[&str]) -> Command {
        if let [name, rest @ ..] = path {
            return command.mut_subcommand(name, |command| self.apply(command, rest));
        }
        // Clap needs defaults that live as long as the process. There is only one config file.
        let text: &'static str = self.text.clone().leak();
        command.mut_arg(self.option.arg.get_id(), |arg| {
            arg.default_value(text).required(false)
        })
    }
}
