//! A machine for one process: it has its own network namespace, disk, wall clock and log pipe.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::cause::{Delay, DiskCall};
use super::namespace::{run, run_with_input};
use super::stderr::LogPipe;
use crate::environment::clean_command;

/// The source of a library that shifts the wall clock of a process on x86-64.
pub const WALL_CLOCK: &str = include_str!("wall_clock.c");
const SLOW_DISK: &str = include_str!("slow_disk.c");
/// The size of `struct delay` in `slow_disk.c`.
pub(super) const DELAY_BYTES: u64 = 24;
/// The bridge that connects all hosts.
pub(super) const SWITCH: &str = "switch";

/// The compiled C files that a run needs. Without them, a process runs undisturbed.
#[derive(Clone, Default)]
pub(super) struct Shims {
    slow_disk: Option<(PathBuf, DiskCall)>,
    wall_clock: Option<PathBuf>,
}

impl Shims {
    pub fn compile(dir: &Path, disk: Option<DiskCall>, has_clock: bool) -> io::Result<Self> {
        let compile = |name: &str, source: &str, flags: &[&str]| {
            let mut compiler = Command::new("cc");
            compiler.args(["-x", "c", "-", "-o"]).arg(dir.join(name));
            run_with_input(compiler.args(flags), source).map(|_| dir.join(name))
        };
        let mut shims = Self::default();
        if let Some(calls) = disk {
            shims.slow_disk = Some((compile("slow_disk", SLOW_DISK, &[])?, calls));
        }
        if has_clock {
            let flags = ["-shared", "-fPIC", "-ldl"];
            shims.wall_clock = Some(compile("wall_clock.so", WALL_CLOCK, &flags)?);
        }
        Ok(shims)
    }
}

pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    /// An empty directory in memory, so that only injected faults make the disk slow.
    pub disk: PathBuf,
    pub log: PathBuf,
    pub(super) log_pipe: LogPipe,
    /// Has the files that control the host.
    dir: PathBuf,
    shims: Shims,
    command_line: Vec<OsString>,
    process: Option<Child>,
}

impl Host {
    pub(super) fn create(
        name: &str,
        address: Ipv4Addr,
        memory: &Path,
        logs: &Path,
        shims: Shims,
    ) -> io::Result<Self> {
        let (dir, log) = (memory.join(name), logs.join(format!("{name}.log")));
        let host = Self {
            name: name.to_owned(),
            address,
            disk: dir.join("disk"),
            log_pipe: LogPipe::to_file(&log)?,
            log,
            dir,
            shims,
            command_line: Vec::new(),
            process: None,
        };
        std::fs::create_dir_all(&host.disk)?;
        File::create(host.dir.join("delays"))?.set_len(2 * DELAY_BYTES)?;
        File::create(host.dir.join("clock"))?.set_len(8)?;
        host.connect()?;
        Ok(host)
    }

    fn connect(&self) -> io::Result<()> {
        let (name, network) = (&self.name, self.dir.join("network"));
        File::create(&network)?;
        let network = network.display();
        run(Command::new("unshare").args([&format!("--net={network}"), "true"]))?;
        let outside = format!(
            "link add name {name} type veth peer name eth0 netns {network}\nlink set {name} master {SWITCH} up\n"
        );
        run_with_input(Command::new("ip").args(["-batch", "-"]), &outside)?;
        let inside = format!(
            "link set lo up\naddress add {}/24 dev eth0\nlink set eth0 up\n",
            self.address
        );
        run_with_input(self.command("ip").args(["-batch", "-"]), &inside).map(drop)
    }

    /// A command in the host's network.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = clean_command("nsenter");
        let network = format!("--net={}", self.dir.join("network").display());
        command.args([&network, program]);
        command
    }

    /// Starts the program of this command with its arguments. The process ends with the namespace at the latest.
    pub fn start(&mut self, command: &Command) -> io::Result<()> {
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        self.command_line = words.map(Into::into).collect();
        self.start_again()
    }

    /// Does nothing if the process has not been killed.
    pub(super) fn start_again(&mut self) -> io::Result<()> {
        if self.process.is_some() || self.command_line.is_empty() {
            return Ok(());
        }
        let mut command = self.command("env");
        if let Some((program, calls)) = &self.shims.slow_disk {
            command.arg(program).arg(self.dir.join("delays"));
            command.arg(match calls {
                DiskCall::Sync => "syncs",
                DiskCall::Write => "writes",
            });
        }
        if let Some(library) = &self.shims.wall_clock {
            command.args(["env", &format!("LD_PRELOAD={}", library.display())]);
            command.env("FAULT_CONTROL", self.dir.join("clock"));
        }
        command.args(&self.command_line).stdin(Stdio::null());
        command.stdout(self.log_pipe.writer()?);
        self.process = Some(command.stderr(self.log_pipe.writer()?).spawn()?);
        Ok(())
    }

    pub(super) fn kill(&mut self) -> io::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Whether the process has ended although nobody has killed it.
    pub fn has_crashed(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| !matches!(process.try_wait(), Ok(None)))
    }

    pub(super) fn delay(&self, call: DiskCall, delay: Delay) -> io::Result<()> {
        let bytes = [delay.min_ms, delay.max_ms].map(u64::to_ne_bytes).concat();
        let file = self.control("delays")?;
        file.write_all_at(&bytes, call as u64 * DELAY_BYTES)
    }

    pub(super) fn delayed_calls(&self, call: DiskCall) -> io::Result<u64> {
        let mut bytes = [0; 8];
        let file = self.control("delays")?;
        file.read_exact_at(&mut bytes, call as u64 * DELAY_BYTES + 16)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    pub(super) fn shift_clock(&self, seconds: i64) -> io::Result<()> {
        let file = self.control("clock")?;
        file.write_all_at(&seconds.to_ne_bytes(), 0)
    }

    /// Processes keep these files open, so they are changed in place.
    fn control(&self, name: &str) -> io::Result<File> {
        let path = self.dir.join(name);
        File::options().read(true).write(true).open(path)
    }
}
