//! Network namespaces for nodes. Each node reaches the others through a router, which cuts links by dropping packets.
//! Needs root, `ip` and `nsenter`, and `nft` for address translation.
//!
//! The router is a namespace that the calling thread enters and never leaves. The namespaces have no names, so the
//! kernel removes them with the last process.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};

use quorate::logic::ids::NodeId;

use super::nemesis::NetworkFaults;

/// The priority of all routing rules that cut links, by which they are found again.
const PRIORITY: &str = "100";

/// A router and one namespace for each node.
pub struct Namespaces {
    /// Sleeping processes that keep the namespaces of the nodes alive.
    holders: Vec<Child>,
}

impl Namespaces {
    /// Moves the calling thread into a new router namespace and creates namespaces for `nodes` nodes. Threads and
    /// processes that it starts later are in the router namespace, too.
    ///
    /// # Errors
    /// If this machine lacks a tool, a permission or a kernel feature.
    pub fn enter(nodes: usize) -> Result<Namespaces, String> {
        for tool in ["ip", "nsenter"] {
            let found =
                Command::new(tool).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
            found.map_err(|error| format!("{tool}: {error}"))?;
        }
        // SAFETY: unshare takes plain flags and affects only the calling thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(format!("cannot create a network namespace: {}", std::io::Error::last_os_error()));
        }
        // A thread sees the settings of its own namespace below this path.
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")
            .map_err(|error| format!("cannot enable IP forwarding: {error}"))?;
        ip("link set lo up")?;
        let mut namespaces = Namespaces { holders: Vec::new() };
        for node in 1..=nodes {
            namespaces.add(node)?;
        }
        // Fail early on kernels without policy routing.
        namespaces.rule("add", NodeId(1), NodeId(2))?;
        namespaces.rule("del", NodeId(1), NodeId(2))?;
        Ok(namespaces)
    }

    fn add(&mut self, node: usize) -> Result<(), String> {
        let mut holder = Command::new("sleep");
        holder.arg("infinity").stdin(Stdio::null());
        // SAFETY: unshare and prctl are async-signal-safe.
        unsafe {
            holder.pre_exec(|| {
                let has_own_network = libc::unshare(libc::CLONE_NEWNET) == 0;
                let dies_with_parent = libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) == 0;
                if has_own_network && dies_with_parent {
                    Ok(())
                } else {
                    Err(std::io::Error::last_os_error())
                }
            });
        }
        let holder = holder.spawn().map_err(|error| format!("cannot start sleep: {error}"))?;
        let pid = holder.id();
        self.holders.push(holder);
        ip(&format!("link add q{node} type veth peer name eth0 netns {pid}"))?;
        ip(&format!("address add 10.77.{node}.1/24 dev q{node}"))?;
        ip(&format!("link set q{node} up"))?;
        for args in [
            "link set lo up".to_owned(),
            format!("address add 10.77.{node}.2/24 dev eth0"),
            "link set eth0 up".to_owned(),
            format!("route add default via 10.77.{node}.1"),
        ] {
            let enter = ["-t".to_owned(), pid.to_string(), "-n".to_owned(), "ip".to_owned()];
            check(Command::new("nsenter").args(enter).args(args.split(' ')).output())?;
        }
        Ok(())
    }

    /// The addresses at which the nodes listen.
    pub fn addresses(&self) -> Vec<String> {
        (1..=self.holders.len()).map(|node| format!("10.77.{node}.2:7100")).collect()
    }

    /// Hides all nodes behind address translation, and returns their public addresses, which have other hosts and
    /// ports. Private addresses can no longer be reached from outside, and no node can reach its own public address.
    /// The public port plus 100 leads to the private port 7200, for HTTP.
    ///
    /// # Errors
    /// If this machine lacks `nft` or a kernel feature.
    pub fn translate(&self) -> Result<Vec<String>, String> {
        let mut rules = "add table ip q
            add chain ip q arriving { type nat hook prerouting priority -100; }
            add chain ip q local { type nat hook output priority -100; }
            add chain ip q leaving { type nat hook postrouting priority 100; }
            add chain ip q private { type filter hook postrouting priority 0; }
            add rule ip q private ip daddr 10.77.0.0/16 ct state new ct status & dnat == 0 drop\n"
            .to_owned();
        let mut addresses = Vec::new();
        for node in 1..=self.holders.len() {
            let (private, public, port) = (format!("10.77.{node}.2"), format!("10.88.0.{node}"), 7110 + node);
            for (outside, inside) in [(port, 7100), (port + 100, 7200)] {
                let translation = format!("ip daddr {public} tcp dport {outside} dnat to {private}:{inside}");
                rules += &format!("add rule ip q arriving iifname != q{node} {translation}\n");
                rules += &format!("add rule ip q local {translation}\n");
            }
            rules += &format!("add rule ip q leaving ip saddr {private} snat to {public}\n");
            ip(&format!("address add {public}/32 dev lo"))?;
            addresses.push(format!("{public}:{port}"));
        }
        check(Command::new("nft").arg(rules).output()).map_err(|error| format!("nft: {error}"))?;
        Ok(addresses)
    }

    /// Returns a command that runs a program in the namespace of a node.
    pub fn command(&self, node: NodeId, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.pid(node).to_string(), "-n", "--"]).arg(program);
        command
    }

    /// The process that holds the namespace of a node.
    pub fn pid(&self, node: NodeId) -> u32 {
        self.holders[usize::try_from(node.0).expect("a small number") - 1].id()
    }

    /// Drops everything that the test and its clients send to a node, until [`restore_links`](NetworkFaults::restore_links).
    pub fn cut_from_clients(&self, node: NodeId) {
        let rule = format!("rule add priority {PRIORITY} iif lo to 10.77.{}.2 blackhole", node.0);
        ip(&rule).expect("the rule can be added");
    }

    fn rule(&self, action: &str, from: NodeId, to: NodeId) -> Result<(), String> {
        ip(&format!("rule {action} priority {PRIORITY} iif q{} to 10.77.{}.2 blackhole", from.0, to.0))
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            let _ = holder.kill();
            let _ = holder.wait();
        }
    }
}

impl NetworkFaults for &Namespaces {
    async fn cut(&self, from: NodeId, to: NodeId) {
        self.rule("add", from, to).expect("the rule can be added");
    }

    async fn restore_links(&self) {
        while ip(&format!("rule del priority {PRIORITY}")).is_ok() {}
    }
}

fn ip(args: &str) -> Result<(), String> {
    check(Command::new("ip").args(args.split(' ')).output()).map_err(|error| format!("ip {args}: {error}"))
}

fn check(output: std::io::Result<Output>) -> Result<(), String> {
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
