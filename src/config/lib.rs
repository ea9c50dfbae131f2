//! Parses and checks options, config files and watched files.

pub mod address;
pub mod api_token;
pub mod byte_size;
pub mod duration;
pub mod file;
mod file_reader;
pub mod identity;
pub mod inert_text;
pub mod limits;
pub mod list;
pub mod needed_options;
pub mod prefix;
pub mod releases;
pub mod text_file;
pub mod token_file;
pub mod watched_file;
pub mod yaml;
