//! A fleet of real lock tables for unit tests, with an operator who can be interrupted after any command.

use std::collections::BTreeMap;

use super::membership::{Standing, join, updates};
use super::owners::Owner;
use super::slot_move::{GiveAwayStep, Move, Pinning, SlotAction, SlotMove};
use super::survey::{ClusterList, FleetSurvey};
use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::command::Command;
use sidelock_table::fleet::command::{FleetCommand, FleetReply};
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::reply::Reply;
use sidelock_table::{Table, version};
use sidelock_views::fleet::body::{ClusterBody, FleetBody};
use sidelock_views::fleet::moves::GiveAwayResult;
use sidelock_views::fleet::requests::FleetChange;

pub const SLOT: u16 = 7;
pub const LAST_TOKEN: u64 = 500;
pub const LAST_VALUE: &str = "00000000000000ab";
pub const RESTORE_FLOOR: u64 = 1 << 41;

type Bodies = BTreeMap<String, FleetBody>;

/// Methods return `None` if a command was refused, or if the operator was interrupted.
#[derive(Clone)]
pub struct TestFleet {
    tables: BTreeMap<String, Table>,
    log_index: u64,
    commands_left: usize,
}

impl TestFleet {
    /// The clusters `a`, `b` and `c`. `b` has [`SLOT`] at epoch 1, with [`LAST_TOKEN`] and [`LAST_VALUE`]. `a` has the rest.
    pub fn new() -> Self {
        let mut fleet = Self {
            tables: [("a".to_owned(), new_table())].into(),
            log_index: 1,
            commands_left: usize::MAX,
        };
        let owner = Owner {
            cluster: "a".into(),
            epoch: 0,
            is_open: true,
        };
        let owners = [(SLOT, owner)].into();
        fleet
            .send(updates("a", Standing::Member, &fleet.next_list(), &owners))
            .unwrap();
        fleet.add("b").unwrap();
        fleet.add("c").unwrap();
        let mut open = fleet.hand_over(SLOT, "a", "b");
        if let FleetChange::Open { body, .. } = &mut open {
            body.last_token = LAST_TOKEN;
            body.last_values = vec![LAST_VALUE.to_owned()];
        }
        fleet.send(vec![open]).unwrap();
        fleet
    }

    pub fn bodies(&self) -> Bodies {
        let bodies = self.tables.iter().map(|(name, table)| {
            let body = FleetBody {
                cluster_id: cluster_id(name, table),
                ..FleetBody::from_table(table)
            };
            (name.clone(), body)
        });
        bodies.collect()
    }

    pub fn one_and_others(&self, name: &str) -> (FleetBody, Bodies) {
        let mut bodies = self.bodies();
        (bodies.remove(name).unwrap(), bodies)
    }

    pub fn next_list(&self) -> ClusterList {
        let clusters = self.tables.iter().map(|(name, table)| {
            let body = ClusterBody {
                id: cluster_id(name, table),
                region: String::new(),
                grpc: Vec::new(),
                http: Vec::new(),
            };
            (name.clone(), body)
        });
        ClusterList {
            version: self.log_index,
            clusters: clusters.collect(),
        }
    }

    /// The members at which a slot is open, with its epoch there.
    pub fn serving(&self, slot: u16) -> Vec<(&str, u64)> {
        let slot = HashSlot::new(slot).unwrap();
        let placements = self.tables.iter().map(|(name, it)| (name, it.placement()));
        let open = placements.filter(|(_, it)| it.fleet().is_some() && it.moved(slot).is_none());
        open.map(|(name, it)| (name.as_str(), it.slot(slot).epoch))
            .collect()
    }

    pub fn stop(&mut self, name: &str) {
        self.tables.remove(name);
    }

    pub fn restore(&mut self, name: &str, backup: &Self) {
        let mut table = backup.tables[name].clone();
        table.restore(&RestorePoint {
            predecessor: cluster_id(name, &table).into(),
            floor: RESTORE_FLOOR,
            clock_lead: 0,
            quarantine_ms: 0,
        });
        self.tables.insert(name.to_owned(), table);
    }

    pub fn interrupt_after(
        &mut self,
        commands: usize,
        operator: fn(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.commands_left = commands;
        let result = operator(self);
        self.commands_left = usize::MAX;
        result
    }

    /// Applies the command twice, as after a lost response.
    pub fn apply(&mut self, cluster: &str, command: FleetCommand) -> Option<FleetReply> {
        self.commands_left = self.commands_left.checked_sub(1)?;
        let (table, command) = (
            self.tables.get_mut(cluster)?,
            Command::Fleet(Box::new(command)),
        );
        let (first, _) = table.apply(self.log_index + 1, &command);
        let (second, _) = table.apply(self.log_index + 2, &command);
        self.log_index += 2;
        assert_eq!(first, second);
        assert!(
            self.serving(SLOT).len() <= 1,
            "two owners after {command:?}"
        );
        match second {
            Reply::Fleet(reply) => reply.ok(),
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    pub fn send(&mut self, changes: Vec<FleetChange>) -> Option<()> {
        for change in changes {
            let cluster = change.cluster().to_owned();
            self.apply(&cluster, change.into_command().unwrap())?;
        }
        Some(())
    }

    pub fn give_away(&mut self, step: &GiveAwayStep) -> Option<GiveAwayResult> {
        let slot = HashSlot::new(step.slot()).unwrap();
        self.apply(step.cluster(), step.request().into_close(slot))?;
        match self.apply(step.cluster(), FleetCommand::GiveAway { slot })? {
            FleetReply::GivenAway(handover) => Some(GiveAwayResult::GivenAway((&handover).into())),
            FleetReply::Done => panic!("a slot that is given away has a handover"),
        }
    }

    pub fn add(&mut self, name: &str) -> Option<()> {
        self.tables.entry(name.to_owned()).or_insert_with(new_table);
        let (_, others) = self.one_and_others(name);
        self.send(join(&FleetSurvey::new(&others), name, &self.next_list()))
    }

    /// Acts like `sidelock fleet move`.
    pub fn move_slot(&mut self, slot: u16, to: &str) -> Option<()> {
        loop {
            match SlotAction::next(&FleetSurvey::new(&self.bodies()), slot, to).ok()? {
                SlotAction::Resume(planned) => self.run(planned, Pinning::Unpinned)?,
                SlotAction::Start(planned) => return self.run(planned, Pinning::Pinned),
                SlotAction::Pin(pin) => return self.send(vec![pin]),
            }
        }
    }

    /// Gives a slot away, and returns the request that opens it.
    pub fn hand_over(&mut self, slot: u16, from: &str, to: &str) -> FleetChange {
        let (from, to) = (from.to_owned(), to.to_owned());
        let state = SlotMove::new(Move { slot, from, to }, 500, Pinning::Unpinned);
        match self.step(state) {
            Some(SlotMove::Open(step)) => step.request(),
            other => panic!("unexpected state: {other:?}"),
        }
    }

    fn run(&mut self, planned: Move, pinning: Pinning) -> Option<()> {
        let mut state = SlotMove::new(planned, 500, pinning);
        while !matches!(state, SlotMove::Done(_)) {
            state = self.step(state)?;
        }
        Some(())
    }

    fn step(&mut self, state: SlotMove) -> Option<SlotMove> {
        match state {
            SlotMove::GiveAway(step) => {
                let bodies = self.bodies();
                let response = self.give_away(&step)?;
                step.on_response(&FleetSurvey::new(&bodies), response).ok()
            }
            SlotMove::Open(step) => self.send(vec![step.request()]).map(|()| step.on_opened()),
            SlotMove::Done(_) => Some(state),
        }
    }
}

fn new_table() -> Table {
    let mut table = Table::default();
    table.apply(1, &Command::SetTableVersion(version::NEWEST));
    table
}

fn cluster_id(name: &str, table: &Table) -> String {
    format!("{name}-{}", table.origin().predecessors.len())
}
