//! Makes sidecars work in service meshes: which init containers belong to a mesh, and which ports a mesh has to exclude.

use super::settings::DefaultPortExclusions;

/// Init containers that a mesh puts before all others: they redirect the pod's traffic, check the redirection, or are the
/// proxy itself.
const INIT_CONTAINERS: &[&str] = &[
    // Istio
    "istio-init",
    "istio-validation",
    "istio-proxy",
    "enable-core-dump",
    // Linkerd
    "linkerd-init",
    "linkerd-network-validator",
    "linkerd-proxy",
    // Kuma
    "kuma-init",
    "kuma-validation",
    "kuma-sidecar",
    // Consul
    "consul-connect-inject-init",
    "consul-dataplane",
];

/// The index of the sidecar among the init containers, whose names are given without it: after the mesh containers at the
/// beginning, and before all others, because they may want locks.
///
/// Istio and Linkerd without native sidecars append their init containers. Those do not count, because the traffic is not
/// redirected until they run, and the sidecar connects directly.
pub(super) fn sidecar_position<'a>(init_containers: impl Iterator<Item = &'a str>) -> usize {
    init_containers
        .take_while(|name| INIT_CONTAINERS.contains(name))
        .count()
}

/// An annotation that lists the ports which a mesh does not redirect to its proxy.
pub(super) struct PortExclusion {
    pub(super) annotation: &'static str,
    /// Whether the list is for connections to the pod, not from it.
    pub(super) inbound: bool,
}

/// The annotations of Istio, Linkerd and Kuma. Each mesh reads them when its own webhook changes the pod.
pub(super) const PORT_EXCLUSIONS: [PortExclusion; 6] = [
    PortExclusion {
        annotation: "traffic.sidecar.istio.io/excludeOutboundPorts",
        inbound: false,
    },
    PortExclusion {
        annotation: "traffic.sidecar.istio.io/excludeInboundPorts",
        inbound: true,
    },
    PortExclusion {
        annotation: "config.linkerd.io/skip-outbound-ports",
        inbound: false,
    },
    PortExclusion {
        annotation: "config.linkerd.io/skip-inbound-ports",
        inbound: true,
    },
    PortExclusion {
        annotation: "traffic.kuma.io/exclude-outbound-ports",
        inbound: false,
    },
    PortExclusion {
        annotation: "traffic.kuma.io/exclude-inbound-ports",
        inbound: true,
    },
];

impl PortExclusion {
    pub(super) fn is_linkerd(&self) -> bool {
        self.annotation.starts_with("config.linkerd.io/")
    }

    /// The list for pods without this annotation.
    pub(super) fn default_ports<'a>(&self, defaults: &'a DefaultPortExclusions) -> &'a str {
        match self.inbound {
            true => &defaults.inbound,
            false => &defaults.outbound,
        }
    }
}

/// Appends the ports that the list does not contain yet. The list may contain ranges, and `*` for all ports.
pub(super) fn with_ports(list: &str, ports: &[u16]) -> String {
    let mut list = list.to_owned();
    for port in ports {
        let contains_port = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            let [first, last] = [first, last].map(|end| end.trim().parse::<u16>());
            item == "*"
                || first.is_ok_and(|first| last.is_ok_and(|last| (first..=last).contains(port)))
        };
        append_if_missing(&mut list, &port.to_string(), contains_port);
    }
    list
}

/// Appends the names that the list does not contain yet.
pub(super) fn with_names(list: &str, names: &[&str]) -> String {
    let mut list = list.to_owned();
    for name in names {
        append_if_missing(&mut list, name, |item| item == *name);
    }
    list
}

/// Appends `new` to a comma-separated list unless an item matches. The existing text stays as it is.
fn append_if_missing(list: &mut String, new: &str, matches: impl Fn(&str) -> bool) {
    if list.split(',').map(str::trim).any(matches) {
        return;
    }
    if !list.trim().is_empty() && !list.trim_end().ends_with(',') {
        list.push(',');
    }
    list.push_str(new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_items_are_appended_to_a_list() {
        for (list, expected) in [
            ("", "5626"),
            (" ", " 5626"),
            ("3306", "3306,5626"),
            ("3306, 5432", "3306, 5432,5626"),
            ("3306,", "3306,5626"),
            ("5626", "5626"),
            ("80, 5626 ,90", "80, 5626 ,90"),
            ("15626,56260", "15626,56260,5626"),
            ("5000-6000", "5000-6000"),
            ("5627-6000", "5627-6000,5626"),
            ("*", "*"),
            ("nonsense-", "nonsense-,5626"),
        ] {
            assert_eq!(with_ports(list, &[5626]), expected, "{list:?}");
        }
        assert_eq!(with_ports("1", &[5626, 5636, 5626]), "1,5626,5636");
        assert_eq!(
            with_names("cache", &["sidelock-state"]),
            "cache,sidelock-state"
        );
        assert_eq!(
            with_names("sidelock-state,x", &["sidelock-state"]),
            "sidelock-state,x"
        );
    }
}
