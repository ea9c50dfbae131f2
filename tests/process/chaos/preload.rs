//! Starts processes with a library of ours that injects a fault below Sidelock and its dependencies.

use std::path::PathBuf;
use std::process::Command;

use sidelock_testkit::cluster::child::TimedCommand;

/// A library that reads its orders from the file or directory `$FAULT_CONTROL`.
pub struct Preload {
    pub control: PathBuf,
    launcher: [String; 3],
    _dir: tempfile::TempDir,
}

impl Preload {
    pub fn compile(code: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let [source, library, control] =
            ["fault.c", "fault.so", "control"].map(|name| dir.path().join(name));
        std::fs::write(&source, code).expect("it is ours");
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg("-ldl");
        assert!(compiler.status_in_time().expect("cc runs").success());
        Self {
            launcher: [
                "env".to_owned(),
                format!("LD_PRELOAD={}", library.display()),
                format!("FAULT_CONTROL={}", control.display()),
            ],
            control,
            _dir: dir,
        }
    }

    /// The words to put before a command.
    pub fn launcher(&self) -> [&str; 3] {
        self.launcher.each_ref().map(String::as_str)
    }
}
