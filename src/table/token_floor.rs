//! The number from which a restored cluster counts its tokens, revisions and log indexes, or a new one its tokens.
//!
//! A backup does not know the clusters that were restored before, from itself or from other backups. All that they share is
//! the time. So the floor is a *token clock*: a number that rises with the wall clock, faster than a cluster uses tokens.
//! Nothing is added to it, because the next restore may not know what was added.
//!
//! An operator's floor, or more tokens than time, puts a cluster ahead of the token clock. Its backups record this *lead*.

use std::ops::Range;

/// On average since its restore, a cluster reserves fewer tokens than this in a millisecond.
pub const TOKENS_PER_MS: u64 = 2_500;
/// The Unix times in milliseconds at which a clock is believed: the years 2025 to 2099.
pub const CLOCK_RANGE_MS: Range<u64> = 1_735_689_600_000..4_102_444_800_000;
/// The token clock at the start of 2025. Nodes of table version 1 restore to 2^20 times the Unix time in seconds, and add
/// 2^40 for each further restore. This is above 160 of those.
const CLOCK_START: u64 = 2_000_000_000_000_000;
/// The greatest floor that an operator can give. It leaves room for twelve years of further restores.
pub const OPERATOR_FLOOR_MAX: u64 = 8_000_000_000_000_000;
/// The greatest floor. It leaves 7 * 10^12 tokens below 2^53.
pub const FLOOR_MAX: u64 = 9_000_000_000_000_000;
/// Where the clock says nothing: a lost cluster has used fewer tokens than this since its last backup.
pub const NUMBERS_SKIPPED: u64 = 1 << 40;
/// Numbers that are less than a minute ahead show that two clocks differ, and are not a lead.
const SKEW_TOLERANCE: u64 = 60_000 * TOKENS_PER_MS;

/// The numbers of a cluster at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsedNumbers {
    /// The greatest token, revision or log index.
    pub greatest: u64,
    /// See [`TokenFloor::clock_lead`].
    pub clock_lead: u64,
    pub unix_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenFloor {
    /// All numbers of the new cluster are greater.
    pub floor: u64,
    /// How far the floor is ahead of the token clock. Usually 0.
    pub clock_lead: u64,
}

/// Why there is no safe floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FloorError {
    #[error(
        "the clock of this machine shows the year {year}, and the tokens of a restored cluster depend on it: set the clock, \
         or pass --token-floor"
    )]
    WrongYear { year: u64 },
    #[error(
        "the clock of this machine shows a time before that of the backup, so tokens could repeat: set the clock, or pass \
         --token-floor"
    )]
    ClockBehind,
    #[error(
        "the tokens of the restored cluster would start above {FLOOR_MAX}, which leaves too few below 2^53"
    )]
    Exhausted,
}

fn token_clock(unix_ms: u64) -> u64 {
    let Range { start, end } = CLOCK_RANGE_MS;
    CLOCK_START + (unix_ms.clamp(start, end) - start) * TOKENS_PER_MS
}

impl UsedNumbers {
    /// Whether the numbers are greater than the time and the recorded lead explain.
    fn have_outrun_clock(self) -> bool {
        let expected = token_clock(self.unix_ms).saturating_add(self.clock_lead);
        self.greatest.saturating_sub(expected) > SKEW_TOLERANCE
    }

    /// The lead with which a successor continues.
    fn next_lead(self) -> u64 {
        match self.have_outrun_clock() {
            true => self.greatest.saturating_add(NUMBERS_SKIPPED) - token_clock(self.unix_ms),
            false => self.clock_lead,
        }
    }
}

/// The floor of a cluster that is created at the Unix time `now_ms`, without a backup. A wrong clock does no harm: if it is
/// behind, the lead is greater than needed, and if it is ahead, a restore finds that the numbers have outrun the clock.
pub fn creation_floor(operator_floor: u64, now_ms: u64) -> TokenFloor {
    TokenFloor {
        floor: operator_floor,
        clock_lead: operator_floor.saturating_sub(token_clock(now_ms)),
    }
}

/// The floor of a cluster that is restored at the Unix time `now_ms`. An operator's floor can only raise it.
///
/// # Errors
/// If the clock is evidently wrong and there is no operator's floor, or if too few tokens would be left.
pub fn restore_floor(
    backup: UsedNumbers,
    now_ms: u64,
    operator_floor: Option<u64>,
) -> Result<TokenFloor, FloorError> {
    const MS_PER_YEAR: u64 = 31_556_952_000;
    let lead = backup.next_lead();
    let floor_at = |unix_ms| token_clock(unix_ms).saturating_add(lead);
    // The numbers of a cluster that was never restored are far below those of any clock.
    let is_close = floor_at(now_ms) < backup.greatest.saturating_add(NUMBERS_SKIPPED);
    let clock_error = if CLOCK_RANGE_MS.contains(&now_ms) {
        (now_ms < backup.unix_ms && is_close).then_some(FloorError::ClockBehind)
    } else {
        let year = 1970 + now_ms / MS_PER_YEAR;
        Some(FloorError::WrongYear { year })
    };
    let now_ms = match (clock_error, operator_floor) {
        (None, _) => now_ms,
        (Some(_), Some(_)) => backup.unix_ms,
        (Some(error), None) => return Err(error),
    };
    let floor = floor_at(now_ms).max(backup.greatest);
    let floor = match operator_floor.unwrap_or(0) {
        // Far ahead of the clock, it rises with the age of the backup, so that the same command can be used twice.
        given if given.saturating_sub(floor) > NUMBERS_SKIPPED => {
            given.saturating_add(token_clock(now_ms).saturating_sub(token_clock(backup.unix_ms)))
        }
        given => given.max(floor),
    };
    if floor > FLOOR_MAX {
        return Err(FloorError::Exhausted);
    }
    let clock_lead = floor - token_clock(now_ms);
    Ok(TokenFloor { floor, clock_lead })
}

/// The floor with which a restored cluster opens its slots again. Tokens move with slots, so the lost cluster may have been
/// as far ahead of the token clock as any other.
pub fn rejoin_floor(restored: UsedNumbers, others: &[UsedNumbers]) -> u64 {
    let leads = others.iter().map(|other| other.clock_lead);
    let clock_lead = leads.fold(restored.clock_lead, u64::max);
    let floors = others.iter().map(|other| {
        let other = UsedNumbers {
            clock_lead,
            ..*other
        };
        match other.have_outrun_clock() {
            true => other.greatest.saturating_add(NUMBERS_SKIPPED),
            false => other.greatest,
        }
    });
    let missing_lead = clock_lead - restored.clock_lead;
    let floor = floors.fold(restored.greatest.saturating_add(missing_lead), u64::max);
    // Far below the token clock, the restored cluster's own floor proves nothing: an earlier release has chosen it.
    let skipped = floor.saturating_add(NUMBERS_SKIPPED);
    let lag = token_clock(restored.unix_ms).saturating_sub(restored.greatest);
    if lag > NUMBERS_SKIPPED {
        return floor.max(skipped.min(token_clock(restored.unix_ms)));
    }
    floor
}
