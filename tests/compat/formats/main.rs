//! The stored data of every release opens whole. `record.py` has written the fixtures with the binaries of the releases.

mod backups;
mod clusters;
mod data_dirs;
mod first_rules;
mod fixture;
mod state_dirs;
