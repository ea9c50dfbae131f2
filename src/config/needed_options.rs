//! Options that need each other. Clap's `requires` cannot check them, because it does not count the values of a config file.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

/// An option, and the options of which it needs one.
type Need = (&'static str, &'static [&'static str]);

/// The first option protects nothing without the second.
const ALWAYS: [Need; 5] = [
    ("tls-cert", &["tls-key"]),
    ("tls-cert", &["tls-ca"]),
    ("tls-key", &["tls-cert"]),
    ("token-file", &["tls-ca"]),
    ("token-jwks", &["token-issuer"]),
];
/// The first option has no effect without the second. A config file may keep it for the runs that have both.
const IF_GIVEN: [Need; 5] = [
    ("restore", &["peers"]),
    ("await-restore", &["peers"]),
    ("quarantine", &["restore", "await-restore"]),
    ("socket-mode", &["socket"]),
    ("socket-owner", &["socket"]),
];

/// An option that is not set, although this option of a config file needs it.
/// `is_set` returns `None` for an option that the command does not have.
pub(crate) fn missing_in_file(
    option: &str,
    is_set: impl Fn(&str) -> Option<bool>,
) -> Option<&'static str> {
    missing(&ALWAYS, option, is_set)
}

/// A need counts only in commands that have the needed option: the injector has a certificate, but no `--tls-ca`.
fn missing(
    needs: &[Need],
    option: &str,
    is_set: impl Fn(&str) -> Option<bool>,
) -> Option<&'static str> {
    let needs = needs.iter().filter(|(name, _)| *name == option);
    needs
        .filter(|(_, choices)| !choices.iter().any(|it| is_set(it) == Some(true)))
        .find_map(|(_, choices)| choices.iter().copied().find(|it| is_set(it).is_some()))
}

/// Checks the options of flags and variables. `matches` has the values of the config file too, as defaults.
///
/// # Errors
/// Names the first option that lacks another.
pub fn check(mut command: &Command, mut matches: &ArgMatches) -> Result<(), String> {
    let mut options: Vec<(&str, Option<ValueSource>)> = Vec::new();
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, matches) = (subcommand, inner);
        let args = command.get_arguments();
        options.extend(args.filter_map(|arg| Some((arg.get_long()?, source(arg, matches)))));
    }
    let needs = [ALWAYS.as_slice(), &IF_GIVEN].concat();
    let is_set = |option: &str| {
        let same = options.iter().filter(|(name, _)| *name == option);
        same.map(|(_, source)| source.is_some()).max()
    };
    let given = options.iter().filter(|it| {
        it.1.is_some_and(|source| source != ValueSource::DefaultValue)
    });
    let mut lacking = given.filter_map(|(name, _)| Some((name, missing(&needs, name, is_set)?)));
    match lacking.next() {
        Some((name, needed)) => Err(format!(
            "--{name} needs --{needed}: set it with a flag, a variable or the config file"
        )),
        None => Ok(()),
    }
}

/// Where the value of an option comes from. `None` if it has none, or if it is a switch that is off.
pub(crate) fn source(arg: &Arg, matches: &ArgMatches) -> Option<ValueSource> {
    let id = arg.get_id().as_str();
    match matches.try_get_one::<bool>(id) {
        Ok(Some(false)) | Err(clap::parser::MatchesError::UnknownArgument { .. }) => None,
        _ => matches.value_source(id),
    }
}
