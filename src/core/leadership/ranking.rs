//! The order of successors, for every kind of leader change.

use std::cmp::Reverse;
use std::time::Duration;

use super::delays::LIMPING_MIN;

#[derive(Debug, Clone, Copy, Default)]
pub struct Candidate {
    pub id: u64,
    /// It has the entries that the other voters demand, or gets them during a transfer.
    pub can_win: bool,
    /// It would serve, and not hand over again.
    pub can_lead: bool,
    /// Of its disk, or of the fastest quorum around it.
    pub delay: Duration,
    pub is_preferred: bool,
    pub last_index: u64,
}

/// Each criterion counts only among the candidates that are equal in the earlier ones.
pub fn best(candidates: impl IntoIterator<Item = Candidate>) -> Option<Candidate> {
    candidates.into_iter().max_by_key(|it| {
        let limp = Some(it.delay).filter(|delay| *delay >= LIMPING_MIN);
        (
            (it.can_win, it.can_lead, Reverse(limp), it.is_preferred),
            (it.last_index, Reverse(it.delay), Reverse(it.id)),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_criterion_outweighs_all_later_ones() {
        let flaws: [fn(&mut Candidate); 7] = [
            |it| it.can_win = false,
            |it| it.can_lead = false,
            |it| it.delay += LIMPING_MIN,
            |it| it.is_preferred = false,
            |it| it.last_index -= 1,
            |it| it.delay += Duration::from_millis(1),
            |it| it.id += 2,
        ];
        for (number, flaw) in flaws.iter().enumerate() {
            let [mut worse, mut better] = [1, 2].map(|id| Candidate {
                id,
                can_win: true,
                can_lead: true,
                delay: Duration::ZERO,
                is_preferred: true,
                last_index: 9,
            });
            flaw(&mut worse);
            flaws[number + 1..].iter().for_each(|it| it(&mut better));
            assert_eq!(best([worse, better]).unwrap().id, better.id, "{number}");
        }
    }
}
