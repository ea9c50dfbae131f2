//! The command line with TLS, rules and name prefixes.

mod credentials;
mod exit_codes;
mod output;
mod page;
mod site;
