//! The settings of a simulated node. Only its access rules change.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use sidelock::core::settings::setting::{Setting, SettingsSource};
use sidelock::wire::v1::NodeSettings;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Rules {
    /// Callers have no identities, so settings do not matter.
    #[default]
    NoTls,
    Missing,
    /// One of two contents.
    File(bool),
}

/// Clones share the settings.
#[derive(Debug, Clone, Default)]
pub struct SimulatedSettings(Arc<Mutex<Rules>>);

impl SimulatedSettings {
    pub fn rules(&self) -> Rules {
        *self.0.lock()
    }

    pub fn set_rules(&self, rules: Rules) {
        *self.0.lock() = rules;
    }
}

impl SettingsSource for SimulatedSettings {
    fn describe(&self) -> NodeSettings {
        let mut values = BTreeMap::new();
        if self.rules() != Rules::NoTls {
            values.insert(Setting::Authorities.name().to_owned(), "ca".to_owned());
        }
        if let Rules::File(content) = self.rules() {
            values.insert(Setting::Rules.name().to_owned(), content.to_string());
        }
        NodeSettings {
            values,
            ..NodeSettings::default()
        }
    }
}
