//! Reports moves: a progress bar on a terminal, else a line for each slot. Both end with a summary.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::print;
use crate::config::duration::HumanDuration;
use crate::fleet::slot_move::Move;

const BAR: &str = "{wide_bar} {pos}/{len} slots{msg}, {eta} left";

pub struct MoveProgress {
    bar: ProgressBar,
    moved: u64,
    busy: Vec<u16>,
    longest_closed: Duration,
    refused_claims: u64,
}

impl MoveProgress {
    pub fn new(moves: usize) -> Self {
        let target = match moves > 1 && stdout().is_terminal() {
            true => ProgressDrawTarget::stderr(),
            false => ProgressDrawTarget::hidden(),
        };
        let style = ProgressStyle::with_template(BAR).expect("the template is valid");
        let bar = ProgressBar::with_draw_target(Some(moves as u64), target).with_style(style);
        bar.tick();
        Self {
            bar,
            moved: 0,
            busy: Vec::new(),
            longest_closed: Duration::ZERO,
            refused_claims: 0,
        }
    }

    pub fn record_moved(
        &mut self,
        done: &Move,
        closed: Duration,
        refused: u64,
    ) -> Result<(), Failure> {
        self.moved += 1;
        self.refused_claims += refused;
        self.advance(closed);
        if self.bar.is_hidden() {
            let (Move { slot, from, to }, closed) = (done, HumanDuration(closed));
            print::line(&format!(
                "slot {slot} moved from {from} to {to}: closed for {closed}, {refused} claims refused or sent on"
            ))?;
        }
        Ok(())
    }

    pub fn record_busy(
        &mut self,
        planned: &Move,
        closed: Duration,
        reason: &str,
    ) -> Result<(), Failure> {
        self.busy.push(planned.slot);
        self.bar.set_message(format!(", {} busy", self.busy.len()));
        self.advance(closed);
        let (Move { slot, from, .. }, closed) = (planned, HumanDuration(closed));
        let line = format!("slot {slot} stays at {from}: {reason} (closed for {closed})");
        self.bar.suspend(|| print::line(&line)).map(drop)
    }

    fn advance(&mut self, closed: Duration) {
        self.longest_closed = self.longest_closed.max(closed);
        self.bar.inc(1);
    }

    /// Prints the summary. `failure` is what has stopped the moves early.
    pub fn finish(self, failure: Option<Failure>) -> CommandResult {
        self.bar.finish_and_clear();
        let busy: Vec<String> = self.busy.iter().map(u16::to_string).collect();
        let named = match busy.is_empty() {
            true => String::new(),
            false => format!("; busy slots: {}", busy.join(", ")),
        };
        if self.bar.position() > 0 {
            print::line(&format!(
                "{} slots moved, {} were busy; closed for at most {}, {} claims refused or sent on{named}",
                self.moved,
                busy.len(),
                HumanDuration(self.longest_closed),
                self.refused_claims
            ))?;
        }
        match failure {
            Some(failure) => Err(failure),
            None if busy.is_empty() => Ok(exit::OK),
            None => Err(Failure::new(
                exit::FAILED,
                "some slots stay where they are: run the command again, perhaps with a longer --max-closed",
            )),
        }
    }
}
