//! Decides how much CPU and memory a sidecar gets: from our defaults, the operator's settings, the pod's annotations and its
//! quality of service class.

use super::pod::Pod;
use super::quantity::Quantity;
use super::warnings::Warnings;

/// The annotations for one resource, their defaults and the allowed values.
#[derive(Debug)]
pub struct ResourceRules {
    pub(super) request: &'static str,
    pub(super) limit: &'static str,
    default_request: &'static str,
    default_limit: Option<&'static str>,
    min: &'static str,
    max: &'static str,
}

/// The default is enough for an idle sidecar. There is no default limit, because a throttled sidecar renews its leases late.
pub const CPU: ResourceRules = ResourceRules {
    request: "sidelock.dev/cpu-request",
    limit: "sidelock.dev/cpu-limit",
    default_request: "10m",
    default_limit: None,
    min: "1m",
    max: "64",
};
/// The default is enough for ten thousand delegations. With less than the minimum, a sidecar does not run.
pub const MEMORY: ResourceRules = ResourceRules {
    request: "sidelock.dev/memory-request",
    limit: "sidelock.dev/memory-limit",
    default_request: "32Mi",
    default_limit: Some("128Mi"),
    min: "16Mi",
    max: "64Gi",
};
/// A Guaranteed pod needs a CPU limit. A probe counts against it, and would stall the sidecar for longer under a lower one.
const GUARANTEED_CPU: &str = "200m";

/// How much of a resource Kubernetes reserves for the sidecar, and how much the sidecar may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceRequirement {
    pub request: Option<Quantity>,
    pub limit: Option<Quantity>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarResources {
    pub(super) cpu: ResourceRequirement,
    pub(super) memory: ResourceRequirement,
}

impl Default for SidecarResources {
    fn default() -> Self {
        Self {
            cpu: CPU.defaults(),
            memory: MEMORY.defaults(),
        }
    }
}

impl SidecarResources {
    /// The defaults, changed by the operator's amounts. `None` if a request is above its limit.
    pub fn configured(cpu: &ResourceRequirement, memory: &ResourceRequirement) -> Option<Self> {
        (cpu.is_valid() && memory.is_valid()).then(|| Self {
            cpu: cpu.or_defaults(&CPU.defaults()),
            memory: memory.or_defaults(&MEMORY.defaults()),
        })
    }

    /// The resources in this pod, if `self` are the defaults.
    pub(super) fn for_pod(&self, pod: &Pod<'_>, warnings: &mut Warnings) -> Self {
        let [cpu, memory] = [CPU, MEMORY].map(|rules| rules.annotated(pod, warnings));
        // Resources of the pod as a whole must cover the sum of its containers. Our defaults could exceed them, and the API
        // server would reject the pod.
        if pod.has_resources() {
            return Self { cpu, memory };
        }
        let usual = Self {
            cpu: cpu.or_defaults(&self.cpu),
            memory: memory.or_defaults(&self.memory),
        };
        if !pod.has_guaranteed_containers() {
            return usual;
        }
        match usual
            .cpu
            .equalized(&cpu)
            .zip(usual.memory.equalized(&memory))
        {
            Some((cpu, memory)) => Self { cpu, memory },
            None => {
                warnings.add(
                    "the pod loses its class Guaranteed: give the sidecar equal requests and limits, \
                     or remove the annotations for its requests",
                );
                usual
            }
        }
    }
}

impl ResourceRequirement {
    fn is_valid(&self) -> bool {
        let both = self.request.as_ref().zip(self.limit.as_ref());
        both.is_none_or(|(request, limit)| request.nanos <= limit.nanos)
    }

    /// Kubernetes rejects a request above the limit. So if only one of them is set, the default of the other adapts to it.
    fn or_defaults(&self, defaults: &Self) -> Self {
        let request = self.request.as_ref().or(defaults.request.as_ref());
        let limit = self.limit.as_ref().or(defaults.limit.as_ref());
        let merged = Self {
            request: request.cloned(),
            limit: limit.cloned(),
        };
        match merged.is_valid() {
            true => merged,
            false => Self::exactly(self.request.as_ref().or(limit)),
        }
    }

    /// With the request raised to the limit. `None` if `annotated` asks for a smaller request.
    fn equalized(&self, annotated: &Self) -> Option<Self> {
        // Only CPU can lack a limit.
        let candidates = [Quantity::parse(GUARANTEED_CPU), self.request.clone()];
        let larger = candidates.into_iter().flatten().max_by_key(|it| it.nanos);
        let limit = self.limit.clone().or(larger)?;
        let request = annotated.request.as_ref();
        let is_allowed = request.is_none_or(|request| request.nanos == limit.nanos);
        is_allowed.then(|| Self::exactly(Some(&limit)))
    }

    fn exactly(amount: Option<&Quantity>) -> Self {
        Self {
            request: amount.cloned(),
            limit: amount.cloned(),
        }
    }
}

impl ResourceRules {
    /// Parses an amount of this resource.
    ///
    /// # Errors
    /// The allowed range.
    pub fn parse(&self, text: &str) -> Result<Quantity, String> {
        let nanos = |text| Quantity::parse(text).map(|it| it.nanos);
        let allowed = nanos(self.min)..=nanos(self.max);
        let quantity = Quantity::parse(text).filter(|it| allowed.contains(&Some(it.nanos)));
        quantity.ok_or_else(|| format!("expected an amount from {} to {}", self.min, self.max))
    }

    fn defaults(&self) -> ResourceRequirement {
        ResourceRequirement {
            request: Quantity::parse(self.default_request),
            limit: self.default_limit.and_then(Quantity::parse),
        }
    }

    fn annotated(&self, pod: &Pod<'_>, warnings: &mut Warnings) -> ResourceRequirement {
        let [request, limit] = [self.request, self.limit].map(|name| {
            let text = pod.annotation(name)?.trim();
            let warn = |reason| warnings.add_invalid(name, text, reason);
            self.parse(text).map_err(warn).ok()
        });
        let annotated = ResourceRequirement { request, limit };
        if annotated.is_valid() {
            return annotated;
        }
        warnings.add(format_args!(
            "annotations {} and {} ignored: the request is above the limit",
            self.request, self.limit
        ));
        ResourceRequirement::default()
    }
}
