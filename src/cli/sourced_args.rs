//! Options that know where their values come from. Clap's derive hides that.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

#[derive(Debug)]
pub struct SourcedArgs<T> {
    pub options: T,
    matches: ArgMatches,
}

impl<T> SourcedArgs<T> {
    /// `field` is the name of the option in its struct.
    pub fn is_flag(&self, field: &str) -> bool {
        self.matches.value_source(field) == Some(ValueSource::CommandLine)
    }

    pub fn is_variable(&self, field: &str) -> bool {
        self.matches.value_source(field) == Some(ValueSource::EnvVariable)
    }
}

impl<T: FromArgMatches> FromArgMatches for SourcedArgs<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            options: T::from_arg_matches(matches)?,
            matches: matches.clone(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<T: Args> Args for SourcedArgs<T> {
    fn augment_args(command: Command) -> Command {
        // The command's own options follow, and are not TLS options.
        T::augment_args(command).next_help_heading(None::<&str>)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
