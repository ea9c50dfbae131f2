//! Three hosts for nodes and two for clients on one switch, and the injection of faults into them.

use std::fmt::Write;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::cause::{Cause, Delay, DiskCall, Filter, Role, Roles, delay_of};
use super::host::{Host, SWITCH, Shims};
use super::namespace::{require_isolation, run, run_with_input};

/// The address of the process that has made the site.
const OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 1);
/// A flapping link changes with each step. Kills come one at a time, with every second step.
const STEP: Duration = Duration::from_secs(2);

pub struct Site {
    /// The leader comes first once the fault has begun.
    order: [usize; 3],
    pub nodes: Vec<Host>,
    pub clients: Vec<Host>,
    /// Whether the filters count this process among the clients. Otherwise it reaches every host at all times.
    pub is_own_process_a_client: bool,
    causes: Vec<Cause>,
    /// The length of each host's log when the fault ended, nodes first.
    logged_before_end: Vec<u64>,
}

impl Site {
    /// Prepares hosts for these causes. Their logs go to `dir`. Fails unless
    /// [`isolated`](super::namespace::isolated) has started this process.
    pub fn create(dir: &Path, causes: &[Cause]) -> io::Result<Self> {
        require_isolation()?;
        let memory = dir.join("memory");
        std::fs::create_dir_all(&memory)?;
        let mut mount = Command::new("mount");
        run(mount.args(["-t", "tmpfs", "tmpfs"]).arg(&memory))?;
        let switch = format!(
            "link set lo up\nlink add name {SWITCH} address 02:00:00:00:00:01 type bridge\n\
             address add {OWN_ADDRESS}/24 dev {SWITCH}\nlink set {SWITCH} up\n"
        );
        run_with_input(Command::new("ip").args(["-batch", "-"]), &switch)?;
        let slow_calls = causes.iter().filter_map(|cause| match cause {
            Cause::Slow(_, call, _) => Some(*call),
            _ => None,
        });
        let has_clock = causes.iter().any(|it| matches!(it, Cause::Clock(..)));
        let shims = Shims::compile(&memory, slow_calls.max(), has_clock)?;
        let hosts = |name: &str, count: u8, base: u8| -> io::Result<Vec<Host>> {
            let host = |number: u8| {
                let address = Ipv4Addr::new(10, 42, 0, base + number);
                let name = format!("{name}-{number}");
                Host::create(&name, address, &memory, dir, shims.clone())
            };
            (1..=count).map(host).collect()
        };
        Ok(Self {
            order: [0, 1, 2],
            nodes: hosts("node", 3, 10)?,
            clients: hosts("client", 2, 20)?,
            is_own_process_a_client: false,
            causes: causes.to_vec(),
            logged_before_end: Vec::new(),
        })
    }

    /// Begins the fault, and blocks for about this time. `leader` is an index of `nodes`. The fault lasts until [`Self::heal`].
    pub fn inject(&mut self, leader: usize, span: Duration) -> io::Result<()> {
        self.order = [0, 1, 2].map(|step| (leader + step) % 3);
        self.filter(|_| true)?;
        for cause in &self.causes {
            self.begin(*cause)?;
        }
        let mut kills = self.causes.clone();
        kills.retain(|cause| matches!(cause, Cause::Kill(_) | Cause::Restart(_)));
        let mut kills = kills.iter().peekable();
        for step in 1..span.as_secs() / STEP.as_secs() {
            std::thread::sleep(STEP);
            if let Some(cause) = kills.next_if(|_| step % 2 == 1) {
                self.kill(*cause)?;
            }
            if self.filters().any(|(_, filter)| filter == Filter::Flap) {
                self.filter(|filter| filter != Filter::Flap || step % 2 == 0)?;
            }
        }
        std::thread::sleep(STEP);
        Ok(())
    }

    fn begin(&self, cause: Cause) -> io::Result<()> {
        match cause {
            Cause::Slow(roles, call, _) => roles.iter().try_for_each(|role| {
                let delay = delay_of(&self.causes, *role, call);
                let mut hosts = self.hosts_of(*role).iter();
                hosts.try_for_each(|host| host.delay(call, delay))
            }),
            Cause::FullLog(roles) => self.hosts(roles).try_for_each(|it| it.log_pipe.block()),
            Cause::Clock(roles, by) => self.hosts(roles).try_for_each(|it| it.shift_clock(by)),
            Cause::OneWay(..) | Cause::Between(..) | Cause::Kill(_) | Cause::Restart(_) => Ok(()),
        }
    }

    fn kill(&mut self, cause: Cause) -> io::Result<()> {
        if let Cause::Kill(role) | Cause::Restart(role) = cause {
            let node = &mut self.nodes[self.order[role as usize]];
            node.kill()?;
            if !self.causes.contains(&Cause::Kill(role)) {
                node.start_again()?;
            }
        }
        Ok(())
    }

    pub fn heal(&mut self) -> io::Result<()> {
        self.filter(|_| false)?;
        for host in self.nodes.iter_mut().chain(&mut self.clients) {
            self.logged_before_end.push(host.log.metadata()?.len());
            host.log_pipe.unblock();
            host.delay(DiskCall::Sync, Delay::default())?;
            host.delay(DiskCall::Write, Delay::default())?;
            host.shift_clock(0)?;
            host.start_again()?;
        }
        Ok(())
    }

    /// How often each cause has hit, for those that can be counted from outside: packets, delayed calls at the least affected
    /// host, or bytes of logs that were held up. Call this after [`Self::heal`].
    pub fn hits(&self) -> io::Result<Vec<(Cause, u64)>> {
        let mut hits = Vec::new();
        for (number, cause) in self.causes.iter().enumerate() {
            let count = match *cause {
                Cause::OneWay(..) | Cause::Between(..) => self.filtered_packets(number)?,
                Cause::Slow(roles, call, _) => {
                    let counts = self.hosts(roles).map(|host| host.delayed_calls(call));
                    let counts = counts.collect::<io::Result<Vec<_>>>()?;
                    counts.into_iter().min().unwrap_or(0)
                }
                Cause::FullLog(roles) => self.logged_after_end(roles)?,
                Cause::Clock(..) | Cause::Kill(_) | Cause::Restart(_) => continue,
            };
            hits.push((*cause, count));
        }
        Ok(hits)
    }

    fn logged_after_end(&self, roles: Roles) -> io::Result<u64> {
        let all = self.nodes.iter().chain(&self.clients);
        let mut bytes = 0;
        for (host, before) in all.zip(&self.logged_before_end) {
            if self.hosts(roles).any(|it| it.name == host.name) {
                bytes += host.log.metadata()?.len() - before;
            }
        }
        Ok(bytes)
    }

    pub fn hosts(&self, roles: Roles) -> impl Iterator<Item = &Host> {
        roles.iter().flat_map(|role| self.hosts_of(*role))
    }

    fn hosts_of(&self, role: Role) -> &[Host] {
        match role {
            Role::Clients => &self.clients,
            node => std::slice::from_ref(&self.nodes[self.order[node as usize]]),
        }
    }

    /// With the index of their cause.
    fn filters(&self) -> impl Iterator<Item = (usize, Filter)> {
        let causes = self.causes.iter().enumerate();
        causes.filter_map(|(number, cause)| match cause {
            Cause::OneWay(.., filter) | Cause::Between(.., filter) => Some((number, *filter)),
            _ => None,
        })
    }

    /// Replaces the rules of all hosts, and keeps the counters. Receivers drop the packets, because a sender would notice it.
    fn filter(&self, is_active: impl Fn(Filter) -> bool) -> io::Result<()> {
        let mut script = "add table ip gray\n\
                          add chain ip gray input { type filter hook input priority 0; }\n\
                          flush chain ip gray input\n"
            .to_owned();
        for (number, filter) in self.filters() {
            let ways = match self.causes[number] {
                Cause::OneWay(from, to, _) if is_active(filter) => vec![(from, to)],
                Cause::Between(a, b, _) if is_active(filter) => vec![(a, b), (b, a)],
                _ => Vec::new(),
            };
            writeln!(script, "add counter ip gray cause{number}").map_err(io::Error::other)?;
            for (from, to) in ways {
                let (from, to) = (self.addresses(from), self.addresses(to));
                let packets = format!("add rule ip gray input ip saddr {from} ip daddr {to}");
                script += &rules(&packets, filter, &format!("counter name cause{number}"));
            }
        }
        self.nft_on_each_host()
            .try_for_each(|mut nft| run_with_input(nft.args(["-f", "-"]), &script).map(drop))
    }

    fn addresses(&self, roles: Roles) -> String {
        let is_own = self.is_own_process_a_client && roles.contains(&Role::Clients);
        let addresses = self.hosts(roles).map(|host| host.address);
        let addresses = addresses.chain(is_own.then_some(OWN_ADDRESS));
        let addresses: Vec<String> = addresses.map(|it| it.to_string()).collect();
        format!("{{ {} }}", addresses.join(", "))
    }

    fn filtered_packets(&self, cause: usize) -> io::Result<u64> {
        let mut packets = 0;
        for mut nft in self.nft_on_each_host() {
            let counter = run(nft.arg(format!("list counter ip gray cause{cause}")))?;
            let mut words = counter.split_whitespace().skip_while(|it| *it != "packets");
            packets += words.nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
        }
        Ok(packets)
    }

    fn nft_on_each_host(&self) -> impl Iterator<Item = Command> {
        let hosts = self.nodes.iter().chain(&self.clients);
        let own = self.is_own_process_a_client.then(|| Command::new("nft"));
        hosts.map(|host| host.command("nft")).chain(own)
    }
}

/// Lines for `nft` that begin with `packets`.
fn rules(packets: &str, filter: Filter, count: &str) -> String {
    let some = |percent| format!("{packets} meta l4proto tcp numgen random mod 100 < {percent}");
    match filter {
        Filter::Drop | Filter::Flap => format!("{packets} {count} drop\n"),
        Filter::Lose(percent) => format!("{} {count} drop\n", some(percent)),
        // Linux gives outgoing connections ports from 32768.
        Filter::BlockPorts => format!("{packets} tcp dport < 32768 {count} drop\n"),
        Filter::Reset(percent) => format!("{} {count} reject with tcp reset\n", some(percent)),
        Filter::BlackHole => format!(
            "{packets} tcp flags & syn == syn ct mark set 1\n{packets} ct mark != 1 {count} drop\n"
        ),
    }
}
