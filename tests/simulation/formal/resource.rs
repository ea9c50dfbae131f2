//! The resource that the lock protects. Apps read it, pause for as long as they like, and write without checking
//! whether they still hold the lock.

use crate::model::{Config, SIDECARS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct App {
    token: u8,
    /// The version that the app has read.
    read: Option<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resource {
    apps: [Option<App>; SIDECARS],
    /// The greatest token that has accessed the resource.
    greatest_token: u8,
    version: u8,
    /// The greatest token ever granted.
    granted: u8,
    pub token_decreased: bool,
    pub update_lost: bool,
    pub write_refused: bool,
}

impl Resource {
    pub fn granted(&mut self, app: usize, token: u8) {
        self.token_decreased |= token <= self.granted;
        self.granted = self.granted.max(token);
        self.apps[app] = Some(App { token, read: None });
    }

    pub fn release(&mut self, app: usize) {
        self.apps[app] = None;
    }

    pub fn may_read(&self, app: usize) -> bool {
        self.apps[app].is_some_and(|app| app.read.is_none())
    }

    pub fn may_write(&self, app: usize) -> bool {
        self.apps[app].is_some_and(|app| app.read.is_some())
    }

    /// A read presents the token, too: after the read of a later holder, the write of an earlier one is refused.
    pub fn read(&mut self, config: &Config, app: usize) {
        let version = self.version;
        if self.accepts(config, app)
            && let Some(app) = &mut self.apps[app]
        {
            app.read = Some(version);
        }
    }

    pub fn write(&mut self, config: &Config, app: usize) {
        if self.accepts(config, app) {
            let read = self.apps[app].and_then(|app| app.read);
            self.update_lost |= read != Some(self.version);
            self.version += 1;
            self.apps[app] = None;
        }
    }

    fn accepts(&mut self, config: &Config, at: usize) -> bool {
        let Some(app) = self.apps[at] else {
            return false;
        };
        if config.compares_tokens && app.token < self.greatest_token {
            self.write_refused = true;
            self.apps[at] = None;
            return false;
        }
        self.greatest_token = self.greatest_token.max(app.token);
        true
    }
}
