//! Computes when the operations of an open loop are due. Slow operations do not delay later ones.

use std::time::Duration;

/// The schedule of one worker. The workers share the rate equally and start one after the other.
#[derive(Debug, Clone)]
pub struct Schedule {
    first: Duration,
    interval: Duration,
    begun: u32,
}

impl Schedule {
    /// All workers together start `per_second` operations a second.
    pub fn new(per_second: f64, worker: usize, workers: usize) -> Self {
        let between = Duration::from_secs_f64(1.0 / per_second.max(1e-9));
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        Self {
            first: between * count(worker),
            interval: between * count(workers.max(1)),
            begun: 0,
        }
    }

    /// A single operation.
    pub fn once(at: Duration) -> Self {
        Self {
            first: at,
            interval: Duration::from_secs(u32::MAX.into()),
            begun: 0,
        }
    }

    pub fn due(&self) -> Duration {
        self.first + self.interval * self.begun
    }

    /// Moves on to the next operation.
    pub fn advance(&mut self) {
        self.begun += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_a_rate_evenly_and_in_turn() {
        let mut all = Vec::new();
        for worker in 0..4 {
            let mut schedule = Schedule::new(1000.0, worker, 4);
            while schedule.due() < Duration::from_millis(100) {
                all.push(schedule.due());
                schedule.advance();
            }
        }
        all.sort_unstable();
        let wanted: Vec<_> = (0..100).map(Duration::from_millis).collect();
        assert_eq!(all, wanted);
    }

    #[test]
    fn a_late_operation_does_not_move_the_next_one() {
        let mut schedule = Schedule::new(10.0, 0, 1);
        // The fourth operation is due at 300 ms, even if the first three are slow.
        for _ in 0..3 {
            schedule.advance();
        }
        assert_eq!(schedule.due(), Duration::from_millis(300));
    }
}
