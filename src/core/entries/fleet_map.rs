//! The map of a fleet's clusters and slots, and the part of it that a sidecar lacks.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use prost::Message;
use tonic::metadata::MetadataMap;

use sidelock_wire::{FLEET_DIGEST_HEADER, v1};

/// Shared by all streams of a node.
#[derive(Debug, PartialEq)]
pub struct FleetMap {
    fleet: v1::Fleet,
    /// Equal on all nodes of one build. Other builds may differ, which costs their sidecars one whole map.
    digest: u64,
}

impl FleetMap {
    pub fn new(fleet: v1::Fleet) -> Self {
        let mut hasher = DefaultHasher::new();
        fleet.encode_to_vec().hash(&mut hasher);
        let digest = hasher.finish();
        Self { fleet, digest }
    }

    /// All clusters, and the slots that differ from those of `known`. Sidecars of all releases merge slots into their map.
    fn changes_since(&self, known: Option<&Self>) -> v1::Fleet {
        let known = known.map_or(&[][..], |it| &it.fleet.slots);
        let is_known = |range: &v1::SlotRange| {
            let before = &known[..known.partition_point(|it| it.first <= range.first)];
            before.last().is_some_and(|it| {
                (&it.cluster, it.epoch) == (&range.cluster, range.epoch)
                    && range.first + range.count <= it.first + it.count
            })
        };
        let slots = self.fleet.slots.iter().filter(|it| !is_known(it));
        v1::Fleet {
            name: self.fleet.name.clone(),
            clusters: self.fleet.clusters.clone(),
            slots: slots.cloned().collect(),
            ..self.fleet
        }
    }
}

/// The map that the sidecar of a stream has.
#[derive(Debug, Default)]
pub struct KnownFleet {
    digest: Option<u64>,
    /// `None` if this node does not have the map with that digest.
    map: Option<Arc<FleetMap>>,
}

impl KnownFleet {
    pub fn of_headers(headers: &MetadataMap) -> Self {
        let text = headers.get(FLEET_DIGEST_HEADER);
        let digest = text.and_then(|it| u64::from_str_radix(it.to_str().ok()?, 16).ok());
        Self { digest, map: None }
    }

    /// Adds to a frame what the sidecar lacks of the current map.
    pub fn fill_frame(&mut self, current: Arc<FleetMap>, frame: &mut v1::CoreFrame) {
        if self.digest.replace(current.digest) != Some(current.digest) {
            frame.fleet = Some(current.changes_since(self.map.as_deref()));
            frame.fleet_digest = current.digest;
        }
        self.map = Some(current);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(ranges: &[(u32, u32, &str, u64)]) -> Vec<v1::SlotRange> {
        let range = |(first, count, cluster, epoch): &(u32, u32, &str, u64)| v1::SlotRange {
            first: *first,
            count: *count,
            cluster: (*cluster).into(),
            epoch: *epoch,
        };
        ranges.iter().map(range).collect()
    }

    fn send(known: &mut KnownFleet, ranges: &[(u32, u32, &str, u64)]) -> v1::CoreFrame {
        let fleet = v1::Fleet {
            slots: slots(ranges),
            ..v1::Fleet::default()
        };
        let mut frame = v1::CoreFrame::default();
        known.fill_frame(Arc::new(FleetMap::new(fleet)), &mut frame);
        frame
    }

    fn reconnect(digest: u64) -> KnownFleet {
        let mut headers = MetadataMap::new();
        let text = format!("{digest:x}").parse().expect("digits");
        headers.insert(FLEET_DIGEST_HEADER, text);
        KnownFleet::of_headers(&headers)
    }

    #[test]
    fn a_sidecar_gets_only_the_slots_that_it_lacks() {
        let before = [(0, 512, "a", 0), (512, 512, "b", 1)];
        let after = [
            (0, 7, "a", 0),
            (7, 1, "b", 1),
            (8, 503, "a", 0),
            (511, 513, "b", 1),
        ];
        let mut known = KnownFleet::default();
        let first = send(&mut known, &before);
        assert_eq!(first.fleet.unwrap().slots, slots(&before));
        assert_eq!(send(&mut known, &before).fleet, None);

        let mut known = reconnect(first.fleet_digest);
        assert_eq!(send(&mut known, &before).fleet, None);
        let changes = send(&mut known, &after).fleet.unwrap();
        assert_eq!(changes.slots, slots(&[after[1], after[3]]));

        let whole = send(&mut reconnect(first.fleet_digest), &after).fleet;
        assert_eq!(whole.unwrap().slots, slots(&after));
    }
}
